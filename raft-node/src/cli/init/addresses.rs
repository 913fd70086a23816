//! Where the nodes from `init` listen. No I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Context as _, Result};
use raft_node::config::flags::{parse_listen_address, parse_peer_address};

use crate::cli::values::parse_host;

/// How far a node's metrics port is above its own port: from the manual's 7401 to 9464. So nodes that can share a
/// machine get different metrics ports, also if they belong to different clusters.
const TO_METRICS: u16 = 2063;

pub(super) fn parse_node(text: &str) -> Result<(u64, String), String> {
    let (id, address) = text.split_once('=').ok_or("must be an id and an address, like 1=10.0.0.1:7401")?;
    let id = id.trim().parse().ok().filter(|id| *id > 0).ok_or("the id must be a number from 1 on")?;
    Ok((id, parse_peer_address(address).map_err(|problem| format!("the address {problem}"))?))
}

pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Where a node listens that is reached at `address`: on all interfaces, because a machine behind a translated
/// address does not have that itself. Only a loopback address stays as it is.
pub(super) fn listen(address: &str) -> Result<SocketAddr> {
    let (host, port) = address.rsplit_once(':').context("an address has no port")?;
    Ok(match parse_listen_address(address) {
        Ok(own) if own.ip().is_loopback() => own,
        _ if host.contains(':') => (Ipv6Addr::UNSPECIFIED, port.parse()?).into(),
        _ => (Ipv4Addr::UNSPECIFIED, port.parse()?).into(),
    })
}

/// The hosts to give to `cert etcd`, for a node that is reached at `address`.
pub(super) fn certified_hosts(address: &str) -> Result<Vec<String>> {
    Ok(vec![parse_host(host_of(address)).map_err(anyhow::Error::msg)?])
}

/// Where each node serves etcd's API.
pub(super) fn for_etcd(nodes: &BTreeMap<u64, String>, first: u16) -> Result<BTreeMap<u64, String>> {
    let address = |(id, own): (&u64, &String)| {
        let before = nodes.range(..id).filter(|(_, other)| host_of(other) == host_of(own)).count();
        let port =
            u16::try_from(usize::from(first) + before).context("--etcd is too high for the nodes on one host")?;
        Ok((*id, format!("{}:{port}", host_of(own))))
    };
    nodes.iter().map(address).collect()
}

/// Where each node serves its metrics: on loopback, at a port that the cluster has for nothing else.
pub(super) fn for_metrics(
    nodes: &BTreeMap<u64, String>,
    etcd: &BTreeMap<u64, String>,
) -> Result<BTreeMap<u64, SocketAddr>> {
    let mut taken = Vec::new();
    for address in nodes.values().chain(etcd.values()) {
        taken.push((host_of(address), listen(address)?.port()));
    }
    let mut all = BTreeMap::new();
    for (&id, address) in nodes {
        let (host, own) = (host_of(address), listen(address)?);
        let first = own.port().checked_add(TO_METRICS).unwrap_or_else(|| own.port() - TO_METRICS);
        let mut ports = (first..=u16::MAX).chain((1..first).rev());
        let port = ports.find(|port| !taken.contains(&(host, *port))).context("no port is left for metrics")?;
        taken.push((host, port));
        all.insert(id, SocketAddr::new(loopback(own.ip()), port));
    }
    Ok(all)
}

/// The loopback address for a node that listens at `own`.
fn loopback(own: IpAddr) -> IpAddr {
    if own.is_loopback() { own } else { Ipv4Addr::LOCALHOST.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_listens_on_all_interfaces_unless_it_is_reached_by_loopback() {
        for (address, expected) in [
            ("127.0.0.2:1", "127.0.0.2:1"),
            ("localhost:2", "127.0.0.1:2"),
            ("[::1]:3", "[::1]:3"),
            ("192.0.2.1:4", "0.0.0.0:4"),
            ("db.example:5", "0.0.0.0:5"),
            ("[2001:db8::1]:6", "[::]:6"),
        ] {
            assert_eq!(listen(address).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn metrics_are_on_loopback_at_a_port_that_follows_from_the_nodes() {
        for (nodes, etcd, expected) in [
            ("a:7401 b:7401", 2379, "127.0.0.1:9464 127.0.0.1:9464"),
            ("a:7401 a:7402", 2379, "127.0.0.1:9464 127.0.0.1:9465"),
            ("127.0.0.2:7401 [::1]:7401", 2379, "127.0.0.2:9464 [::1]:9464"),
            ("a:7401 a:7402", 9464, "127.0.0.1:9466 127.0.0.1:9467"),
            ("a:65535 a:63472", 2379, "127.0.0.1:63473 127.0.0.1:65534"),
        ] {
            let nodes = (1..).zip(nodes.split(' ').map(str::to_owned)).collect();
            let found = for_metrics(&nodes, &for_etcd(&nodes, etcd).unwrap()).unwrap();
            assert_eq!(found.values().map(ToString::to_string).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
