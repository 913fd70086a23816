//! The URLs of etcd's settings and members, and the ids that follow from them.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use raft_core::NodeId;
use raft_node_runtime::cluster::address::{parse_listen_address, parse_peer_address};

/// Most bytes of a URL. Its address must fit into a membership.
const MAX_BYTES: usize = 270;

/// `http://` or `https://`, a host and a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Url<'a> {
    pub has_tls: bool,
    authority: &'a str,
}

/// An error is the rest of the sentence "it is so and so, but ...".
impl<'a> Url<'a> {
    /// A member with our own certificates is listed with `quic://`, and so that is taken, too.
    pub fn parse(text: &'a str) -> Result<Self, String> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let has_tls = match &*scheme.to_ascii_lowercase() {
            _ if text.len() > MAX_BYTES => return Err(format!("may have at most {MAX_BYTES} bytes")),
            "http" => false,
            "https" | "quic" => true,
            "unix" | "unixs" => return Err("peers cannot use Unix sockets".to_owned()),
            _ => return Err("must be a URL like https://HOST:2380".to_owned()),
        };
        Ok(Url { has_tls, authority: rest.strip_suffix('/').unwrap_or(rest) })
    }

    /// `host:port`, for a URL at which a member is reached.
    pub fn address(self) -> Result<String, String> {
        parse_peer_address(self.authority)
    }

    pub fn listen_address(self) -> Result<SocketAddr, String> {
        parse_listen_address(self.authority)
    }
}

/// `unix://` or `unixs://`, and a path. To etcd, `unix://localhost:2379` names the file `localhost:2379`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SocketUrl<'a> {
    pub has_tls: bool,
    pub path: &'a Path,
}

impl<'a> SocketUrl<'a> {
    /// `None` for a URL with another scheme. An error is the rest of the sentence "it is so and so, but ...".
    pub fn parse(text: &'a str) -> Result<Option<Self>, String> {
        let (scheme, path) = text.trim().split_once("://").unwrap_or_default();
        let has_tls = match &*scheme.to_ascii_lowercase() {
            "unix" => false,
            "unixs" => true,
            _ => return Ok(None),
        };
        if path.is_empty() || text.len() > MAX_BYTES || path.contains(char::is_control) {
            return Err(format!("must be like unix:///run/etcd.sock, with at most {MAX_BYTES} bytes"));
        }
        Ok(Some(SocketUrl { has_tls, path: Path::new(path) }))
    }
}

/// The address of a peer URL.
pub fn address_of(url: &str) -> Result<String, String> {
    Url::parse(url)?.address()
}

/// Whether a peer URL asks for certificates.
pub fn has_https(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| url.has_tls)
}

/// 64 bits of the SHA-256 of a text.
pub fn hash(text: &str) -> u64 {
    digest(&SHA256, text.as_bytes()).as_ref().first_chunk().map_or(1, |first| u64::from_be_bytes(*first))
}

/// The id of the first member with this address, however that is spelled. It has 53 bits, so tools that read JSON
/// into floating-point numbers do not round it.
pub fn member_id(address: &str) -> NodeId {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let host = ip.map_or_else(|_| host.to_ascii_lowercase(), |ip| ip.to_canonical().to_string());
    NodeId((hash(&format!("{host} {}", port.parse::<u16>().unwrap_or(0))) >> 11).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_follows_from_host_and_port_alone() {
        let id = |url| member_id(&address_of(url).unwrap());
        // Founders compute each other's ids, so these must never change.
        assert_eq!(id("http://localhost:2380"), NodeId(5_200_463_868_343_537));
        assert_eq!(id("https://DB-1.example:2380/"), id("http://db-1.example:2380"));
        assert_eq!(id("https://[2001:db8:0::1]:2380"), id("https://[2001:DB8::1]:2380"));
        assert_ne!(id("https://db-1.example:2380"), id("https://db-1.example:2381"));
        for wrong in ["db:2380", "unix://db:2380", "https://db", "https://db:2380/path", "https://a:b@db:2380", ""] {
            assert!(address_of(wrong).is_err(), "{wrong}");
        }
    }
}
