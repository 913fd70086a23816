//! Compares addresses of the form `host:port`.

use std::net::IpAddr;

/// Whether two addresses differ in spelling at most. Names are not looked up.
pub fn is_same_address(one: &str, other: &str) -> bool {
    one == other || plain(one).is_some_and(|one| Some(one) == plain(other))
}

/// The host in its usual spelling, and the port.
fn plain(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let host = ip.map_or_else(|_| host.to_ascii_lowercase(), |ip| ip.to_canonical().to_string());
    Some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_the_same_only_if_host_and_port_are() {
        for (one, other, expected) in [
            ("Node-1:7000", "node-1:7000", true),
            ("[::ffff:10.0.0.1]:7000", "10.0.0.1:7000", true),
            ("node-1:7000", "node-1:7001", false),
            ("node-1", "node-1", true),
            ("node-1", "node-2", false),
        ] {
            assert_eq!(is_same_address(one, other), expected, "{one}, {other}");
        }
    }
}
