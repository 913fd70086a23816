//! The section `[etcd]` of a node's file.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

#[cfg(feature = "program")]
use raft_node_etcd::settings::{PortOptions, PortSettings};
use raft_node_kv::commands::{MAX_OPERATIONS, MAX_TOTAL};
use raft_node_runtime::cluster::address::{parse_listen_address, parse_peer_address};
use serde::Deserialize;

use super::value::{count, millis, size, switch};
use super::{ConfigError, Source, TlsFiles};

/// Most bytes of a request. Its command may be twice as long, and must fit into an entry.
pub const MAX_REQUEST_BYTES: usize = 4 << 20;
/// The default of `etcd.max_connections` in a node's file.
const USUAL_CONNECTIONS: usize = 8192;
/// The highest value of `etcd.max_connections`. It leaves the limit to the open files.
pub const MAX_CONNECTIONS: usize = 1 << 20;

/// Where and how a node serves etcd's v3 API.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EtcdConfig {
    /// TCP address to listen at.
    pub listen: SocketAddr,
    /// The URL at which clients reach the port.
    pub advertise: String,
    /// The port's certificate, and the authority of its clients. `None`: plain TCP.
    pub tls: Option<TlsFiles>,
    /// Whether a client may connect with TLS and no certificate, and then log in with a password.
    pub client_cert_optional: bool,
    /// Whether clients may list the members before they log in.
    pub public_member_list: bool,
    /// Time without use after which a token ends.
    pub token_ttl: Duration,
    /// Longest request, in bytes.
    pub max_request_bytes: usize,
    /// Most comparisons of a transaction, and operations in one of its branches.
    pub max_txn_ops: usize,
    /// Connections at a time.
    pub max_connections: usize,
    /// Bytes of large requests and replies in progress. One connection may have half of them.
    pub max_buffered_bytes: usize,
    /// Time between two notifications of progress, for a watcher that wants them and has had no events.
    pub progress_interval: Duration,
    /// What the port goes by. It includes `listen`, `tls` and `client_cert_optional`.
    #[cfg(feature = "program")]
    #[doc(hidden)]
    pub options: PortOptions,
}

#[cfg(feature = "program")]
impl From<&EtcdConfig> for PortSettings {
    fn from(config: &EtcdConfig) -> Self {
        let is_unlimited = config.max_connections == MAX_CONNECTIONS;
        PortSettings {
            advertise: config.advertise.clone(),
            public_member_list: config.public_member_list,
            token_ttl: config.token_ttl,
            max_request_bytes: config.max_request_bytes,
            max_txn_ops: config.max_txn_ops,
            max_connections: config.max_connections,
            expected_connections: if is_unlimited { USUAL_CONNECTIONS } else { config.max_connections },
            max_buffered_bytes: config.max_buffered_bytes,
            progress_interval: config.progress_interval,
            options: config.options.clone(),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EtcdSection {
    /// The IP address and TCP port.
    listen: Option<String>,
    /// The URL that the member list gives to clients. The default is `listen`, with this node's host from `[peers]` in
    /// place of `0.0.0.0`.
    advertise: Option<String>,
    /// The certificates of the CAs that sign the clients' certificates.
    ca: Option<PathBuf>,
    /// The port's certificate, with any intermediate ones, from any CA. The node does not start if the certificate is
    /// out of date or lacks the usage `serverAuth`. It warns if the certificate does not name the host in `advertise`.
    cert: Option<PathBuf>,
    /// The private key of `cert`.
    key: Option<PathBuf>,
    /// Serve plain TCP, without `ca`, `cert` and `key`. `[access]` then does not apply to this port.
    #[serde(default, deserialize_with = "switch")]
    insecure: bool,
    /// Also accept TLS clients without a certificate, which [log in with a password](../server/users.md).
    #[serde(default, deserialize_with = "switch")]
    client_cert_optional: bool,
    /// With authentication on, let clients list the members, with their names and URLs, before they log in.
    #[serde(default, deserialize_with = "switch")]
    public_member_list: bool,
    /// The time without use after which a token expires, at least 1 s.
    #[serde(default, deserialize_with = "millis")]
    token_ttl_ms: Option<u64>,
    /// The longest request, from 1 KiB to 4 MiB. `limits.max_value_bytes` does not apply to this port.
    #[serde(default, deserialize_with = "size")]
    max_request_bytes: Option<usize>,
    /// The most comparisons in a transaction, and operations in one of its branches, up to 16 384. Only the node that
    /// receives the request checks this limit.
    #[serde(default, deserialize_with = "count")]
    max_txn_ops: Option<usize>,
    /// The connections of all clients, as far as the limit of open files allows. Beyond that, the node evicts idle
    /// connections.
    #[serde(default, deserialize_with = "count")]
    max_connections: Option<usize>,
    /// The memory for large requests and replies in progress, and for the write buffers that long reads copy or keep,
    /// at most 4 GiB. Up to 16 MiB more are reserved for the replies to later range requests. One connection gets at
    /// most half, which also limits the reply to a range request without a `limit`.
    #[serde(default, deserialize_with = "size")]
    max_buffered_bytes: Option<usize>,
    /// The time between two progress notifications, for a watcher that asks for them and has had no events. From 100 ms
    /// to 24 h.
    #[serde(default, deserialize_with = "millis")]
    progress_interval_ms: Option<u64>,
}

impl EtcdSection {
    /// `own` is where the other nodes reach this one, if that is known. `crl` is the list in `[tls]`, which applies to
    /// this port too.
    pub(super) fn validate(
        self,
        source: &Source<'_>,
        own: Option<&str>,
        crl: Option<PathBuf>,
    ) -> Result<EtcdConfig, ConfigError> {
        let listen = self
            .listen
            .ok_or_else(|| source.invalid("etcd.listen", "is missing: a TCP address, like \"0.0.0.0:2379\""))?;
        let listen = source.address("etcd.listen", &listen, parse_listen_address)?;
        let file = |key: &str, path: Option<PathBuf>| match (path, self.insecure) {
            (Some(path), false) => source.file(key, &path).map(Some),
            (None, true) => Ok(None),
            (Some(_), true) => Err(source.invalid(key, "contradicts `etcd.insecure`, which means plain TCP")),
            (None, false) => Err(source.invalid(
                key,
                "is missing: the port needs `ca`, `cert` and `key` (see `raft-node cert etcd`), or `insecure = true`",
            )),
        };
        let (ca, cert, key) = (file("etcd.ca", self.ca)?, file("etcd.cert", self.cert)?, file("etcd.key", self.key)?);
        let tls = ca.zip(cert).zip(key).map(|((ca, cert), key)| TlsFiles { ca, cert, key, crl });
        let scheme = if tls.is_some() { "https" } else { "http" };
        let address = match (self.advertise.as_deref().map(str::trim), own.and_then(|own| own.rsplit_once(':'))) {
            (Some(url), _) => {
                let (given, address) = url.split_once("://").unwrap_or((scheme, url));
                if !given.eq_ignore_ascii_case(scheme) {
                    return Err(source
                        .invalid("etcd.advertise", format!("must begin with {scheme}://, as the port speaks that")));
                }
                source.address("etcd.advertise", address.trim_end_matches('/'), parse_peer_address)?
            }
            _ if !listen.ip().is_unspecified() => listen.to_string(),
            (None, Some((host, _))) => format!("{host}:{}", listen.port()),
            (None, None) => {
                let problem =
                    format!("is missing: where clients reach this node, like \"{scheme}://HOST:{}\"", listen.port());
                return Err(source.invalid("etcd.advertise", problem));
            }
        };
        let within = |key: &str, value: Option<usize>, default, range: std::ops::RangeInclusive<usize>| {
            let (value, least, most) = (value.unwrap_or(default), range.start(), range.end());
            let wrong = || source.invalid(key, format!("is {value}, but must be from {least} to {most}"));
            Some(value).filter(|value| range.contains(value)).ok_or_else(wrong)
        };
        let max_request_bytes =
            within("etcd.max_request_bytes", self.max_request_bytes, 3 << 19, 1 << 10..=MAX_REQUEST_BYTES)?;
        // A reply has at most half of them, and gRPC counts its length in 32 bits.
        let buffered = 4 * max_request_bytes..=usize::try_from(4u64 << 30).unwrap_or(usize::MAX);
        let progress_interval = Duration::from_millis(self.progress_interval_ms.unwrap_or(5000));
        if !(Duration::from_millis(100)..=Duration::from_hours(24)).contains(&progress_interval) {
            let problem = "must be from 100 ms to 24 h; write its unit, like \"5s\"";
            return Err(source.invalid("etcd.progress_interval_ms", problem));
        }
        if self.client_cert_optional && self.insecure {
            return Err(
                source.invalid("etcd.client_cert_optional", "contradicts `etcd.insecure`, which means plain TCP")
            );
        }
        let token_ttl = Duration::from_millis(self.token_ttl_ms.unwrap_or(300_000));
        if token_ttl < Duration::from_secs(1) {
            return Err(source.invalid("etcd.token_ttl_ms", "must be at least 1 s; write its unit, like \"300s\""));
        }
        Ok(EtcdConfig {
            #[cfg(feature = "program")]
            options: PortOptions::new(
                listen,
                tls.clone().map(|TlsFiles { ca, cert, key, crl }| {
                    let mut settings = raft_net::tcp::ServerSettings::new(Some(ca), cert, key);
                    settings.restrictions.revocation_list = crl;
                    settings.is_client_cert_optional = self.client_cert_optional;
                    settings
                }),
            ),
            client_cert_optional: self.client_cert_optional,
            public_member_list: self.public_member_list,
            token_ttl,
            listen,
            advertise: format!("{scheme}://{address}"),
            tls,
            max_request_bytes,
            max_txn_ops: within("etcd.max_txn_ops", self.max_txn_ops, MAX_OPERATIONS, 1..=MAX_TOTAL)?,
            max_connections: within(
                "etcd.max_connections",
                self.max_connections,
                USUAL_CONNECTIONS,
                1..=MAX_CONNECTIONS,
            )?,
            max_buffered_bytes: within("etcd.max_buffered_bytes", self.max_buffered_bytes, 1 << 30, buffered)?,
            progress_interval,
        })
    }
}
