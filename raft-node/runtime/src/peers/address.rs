//! Compares addresses of the form `host:port`.

use std::net::IpAddr;

/// Whether two addresses differ in spelling at most. Names are not looked up.
pub fn is_same_address(one: &str, other: &str) -> bool {
    plain(one) == plain(other)
}

/// The host in its usual spelling, and the port.
fn plain(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let host = ip.map_or_else(|_| host.to_ascii_lowercase(), |ip| ip.to_canonical().to_string());
    Some((host, port.parse().ok()?))
}
