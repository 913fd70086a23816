//! Addresses at which nodes are reached, and at which they listen.
//!
//! An error is the rest of the sentence "it is so and so, but ...".

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

pub use crate::peers::address::is_same_address as is_same;

pub const PLACEHOLDER: &str = "a placeholder was not filled in, and raft-node expands no variables";
const EXAMPLE: &str = "must be an address like \"127.0.0.1:7401\"";

/// Whether `text` has the form `host:port`, where the host is an IP address or a name in ASCII. It is not looked up.
pub fn is_address(text: &str) -> bool {
    parse_address(text).is_ok_and(|address| address == text)
}

/// Checks the form `host:port`. Returns the address as the resolver takes it.
fn parse_address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let refuse = |cause| format!("{EXAMPLE}: {cause}");
    let (host, port) = split(text).map_err(refuse)?;
    if port == 0 {
        return Err(refuse("nobody can be reached at port 0"));
    }
    check_host(host).map_err(refuse)?;
    // The resolver takes the name of an IPv6 zone only without brackets.
    let has_named_zone = host.starts_with('[') && text.parse::<SocketAddr>().is_err();
    Ok(if has_named_zone { format!("{}:{port}", host.trim_matches(['[', ']'])) } else { text.to_owned() })
}

/// Checks the address at which other nodes or clients reach a node.
///
/// # Errors
/// What is wrong with it.
pub fn parse_peer_address(text: &str) -> Result<String, String> {
    let address = parse_address(text)?;
    let host = address.rsplit_once(':').and_then(|(host, _)| ip(host));
    if host.is_some_and(|ip| ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST) {
        return Err("must be where the others reach this node: the name or the IP address of its machine".to_owned());
    }
    Ok(address)
}

/// Reads an address to listen at. Without a host, or with `*`, it stands for all IPv4 interfaces.
///
/// # Errors
/// What is wrong with it.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    let refuse = |cause| format!("must be an IP address and a port like \"127.0.0.1:7401\": {cause}");
    let (host, port) = split(text).map_err(refuse)?;
    match host {
        "" | "*" => Ok((Ipv4Addr::UNSPECIFIED, port).into()),
        _ if host.eq_ignore_ascii_case("localhost") => Ok((Ipv4Addr::LOCALHOST, port).into()),
        _ => text.parse().map_err(|_| {
            refuse(match check_host(host) {
                Err(cause) => cause,
                Ok(()) if host.contains(':') => "write IPv6 in brackets and a zone as a number, like [fe80::1%2]:7401",
                Ok(()) => "a host name is not looked up here; 0.0.0.0 stands for all interfaces",
            })
        }),
    }
}

/// The beginning of a message about an address. A URL may have a password before its `@`.
pub fn quoted(text: &str) -> String {
    match text.rsplit_once('@') {
        Some((_, rest)) => format!("is `...@{rest}`"),
        None => format!("is `{text}`"),
    }
}

/// Whether `text` has what a shell, a template or systemd should have replaced.
pub fn has_placeholder(text: &str) -> bool {
    let begins_name = |rest: &str| rest.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    let is_name =
        |name: &str| name.len() > 2 && begins_name(name) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    ["${", "$(", "{{", "{%", "<%", "<no value>", "<nil>"].iter().any(|mark| text.contains(mark))
        || text.split('$').skip(1).any(begins_name)
        || text.split_inclusive('%').skip(1).any(|part| part.strip_suffix('%').is_some_and(is_name))
}

fn split(text: &str) -> Result<(&str, u16), &'static str> {
    const NO_PORT: &str = "it needs a host, a colon and a port";
    if text.is_empty() {
        return Err("it is empty, perhaps from a variable that was not set");
    } else if has_placeholder(text) {
        return Err(PLACEHOLDER);
    } else if text.contains(['/', '@']) {
        return Err("write host and port alone, without a URL's scheme, user or path");
    } else if text.contains([',', ';']) {
        return Err("only one address can be given");
    } else if !text.bytes().all(|c| c.is_ascii_graphic()) {
        return Err("it has a blank, a control character or a character outside ASCII (write such a name as xn--...)");
    }
    let (host, port) = text.rsplit_once(':').filter(|_| !text.ends_with([']', ':'])).ok_or(NO_PORT)?;
    Ok((host, port.parse().map_err(|_| "the port must be a number up to 65535")?))
}

fn ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).split('%').next()?.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}

fn check_host(host: &str) -> Result<(), &'static str> {
    let is_word = |word: &str| {
        (1..=63).contains(&word.len()) && word.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c))
    };
    let (is_valid, cause) = if host.is_empty() {
        (false, "the host is missing, perhaps from a variable that was not set")
    } else if host.contains([':', '[', ']']) {
        // The resolver also takes IPv6 without brackets, and then the last group for the port.
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let (ip, zone) = bare.split_once('%').unwrap_or((bare, "0"));
        let is_valid = ip.parse::<Ipv6Addr>().is_ok() && zone.split('.').all(is_word);
        (is_valid, "it has one port, and only IPv6 stands in brackets, like [2001:db8::1]:7401")
    } else if host.bytes().all(|c| c.is_ascii_digit() || c == b'.') {
        // The resolver reads 010 as 8, and 10.1 as 10.0.0.1.
        let is_plain = |part: &str| part.parse::<u8>().is_ok_and(|number| number < 8 || !part.starts_with('0'));
        let parts = host.split('.').count();
        let is_whole = parts == 4 || parts < 4 && host.starts_with("127.");
        (is_whole && host.split('.').all(is_plain), "IPv4 has four numbers up to 255, without leading zeros")
    } else {
        let name = host.strip_suffix('.').unwrap_or(host);
        let is_valid = name.len() <= 253 && !name.starts_with('-') && name.split('.').all(is_word);
        (is_valid, "a host name has 1 to 63 letters, digits, `-` and `_` between its dots")
    };
    if is_valid { Ok(()) } else { Err(cause) }
}
