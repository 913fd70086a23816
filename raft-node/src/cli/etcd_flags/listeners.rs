//! The URLs at which clients and metrics are served.

use anyhow::Result;
use raft_node_etcd::settings::{Address, Listen};
use raft_node_etcd::url::{SocketUrl, Url};

use super::given::Given;

const CLIENTS: &str = "listen-client-urls";
const HTTP_CLIENTS: &str = "listen-client-http-urls";
const METRICS: &str = "listen-metrics-urls";

pub(super) struct Listeners {
    /// At least one.
    pub(super) clients: Vec<Listen>,
    pub(super) metrics: Vec<Listen>,
}

impl Listeners {
    pub(super) fn read(given: &Given) -> Result<Self> {
        let mut clients = urls(given, &[CLIENTS, HTTP_CLIENTS])?;
        let mut metrics = urls(given, &[METRICS])?;
        if clients.is_empty() {
            return Err(given.invalid(CLIENTS, "has no URL"));
        }
        leave_ipv6(&mut clients, &metrics);
        leave_ipv6(&mut metrics, &clients);
        // The system chooses another port for each socket at port 0.
        for own in metrics.iter().filter(|url| url.address.tcp().is_none_or(|address| address.port() != 0)) {
            if let Some(client) = clients.iter().find(|client| client.covers(own) || own.covers(client)) {
                let problem = format!("that overlaps with {}, where clients are served", client.address);
                return Err(given.invalid(METRICS, problem));
            }
        }
        Ok(Listeners { clients, metrics })
    }
}

fn urls(given: &Given, names: &[&str]) -> Result<Vec<Listen>> {
    let mut urls = Vec::<Listen>::new();
    for name in names {
        for url in given.list(name) {
            let url = parse(url, *name == CLIENTS).map_err(|problem| given.invalid(name, problem))?;
            let contradicts = |other: &Listen| other.address == url.address && other.has_tls != url.has_tls;
            if url.address.tcp().is_none() && urls.iter().any(contradicts) {
                return Err(given.invalid(name, "one Unix socket cannot serve both unix:// and unixs://"));
            }
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
    }
    Ok(urls)
}

fn parse(url: &str, serves_grpc: bool) -> Result<Listen, String> {
    if let Some(SocketUrl { has_tls, path }) = SocketUrl::parse(url)? {
        return Ok(Listen { address: Address::Unix(path.to_owned()), is_dual_stack: false, has_tls, serves_grpc });
    }
    let url = Url::parse(url)?;
    let address = url.listen_address()?;
    // To Go, either wildcard stands for IPv4 and IPv6.
    let is_dual_stack = address.ip().is_unspecified();
    Ok(Listen { address: Address::Tcp(address), is_dual_stack, has_tls: url.has_tls, serves_grpc })
}

/// Keeps `0.0.0.0` to IPv4 at a port where `others` have an IPv6 address. Otherwise one of them could not listen.
fn leave_ipv6(urls: &mut [Listen], others: &[Listen]) {
    for other in others.iter().filter_map(|other| other.address.tcp()).filter(|it| it.is_ipv6() && it.port() != 0) {
        for url in &mut *urls {
            if url.address.tcp().is_some_and(|own| own.is_ipv4() && own.port() == other.port()) {
                url.is_dual_stack = false;
            }
        }
    }
}
