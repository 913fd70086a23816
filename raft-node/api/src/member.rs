//! The address and the name of a member.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Address and name of a member, as they travel in the log ([`Membership::info`](raft_core::Membership::info)), encoded with postcard.
///
/// Fields are only ever appended. Older versions skip fields that they do not know; fields that an older version has
/// not written are empty.
///
/// Each node tells its peers its own address and name, and the leader writes them into the log.
///
/// Behind these fields the leader writes the identities of the initial members, and their list, which `decode` skips.
/// Information in a format of your own stays as it is, but then a node forgets both at a restart, or never learns them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// Where other nodes reach the member, `host:port`.
    pub address: String,
    /// Name for people; may be empty. Nothing depends on it.
    pub name: String,
}

impl MemberInfo {
    /// A member at `address`, without a name.
    pub fn at(address: impl Into<String>) -> Self {
        MemberInfo { address: address.into(), name: String::new() }
    }

    /// Encodes the information for the log.
    pub fn encode(&self) -> Bytes {
        let MemberInfo { address, name } = self;
        // Without a name the address stands alone, as versions without names write it. Serializing to memory does not
        // fail.
        let bytes = if name.is_empty() { postcard::to_vec(address) } else { postcard::to_vec(self) };
        bytes.unwrap_or_default().into()
    }

    /// Decodes what [`encode`](Self::encode) has written; `None` for anything else.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (address, rest) = postcard::take_from_bytes(bytes).ok()?;
        let name = if rest.is_empty() { String::new() } else { postcard::take_from_bytes(rest).ok()?.0 };
        Some(MemberInfo { address, name })
    }

    /// Checks a node's name. Names are like host names, so that they never need quotes.
    ///
    /// # Errors
    /// Says what a name must look like.
    pub fn check_name(name: &str) -> Result<(), &'static str> {
        let is_fit = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        let is_name = (1..=63).contains(&name.len()) && name.chars().all(is_fit);
        if is_name { Ok(()) } else { Err("must be 1 to 63 letters, digits, `-`, `_` or `.`") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_version_may_know_more() {
        let info = MemberInfo { address: "host:7000".into(), name: "berlin-1".into() };
        assert_eq!(&info.encode()[..], b"\x09host:7000\x08berlin-1");
        assert_eq!(MemberInfo::decode(&[&info.encode()[..], b"more"].concat()), Some(info));
        for cut in [&b"\x09host"[..], b"\x09host:7000\x08berlin", b""] {
            assert_eq!(MemberInfo::decode(cut), None);
        }
    }

    /// Versions without names write the address only.
    #[test]
    fn an_earlier_version_knew_less() {
        let info = MemberInfo::at("host:7000");
        assert_eq!(&info.encode()[..], b"\x09host:7000");
        assert_eq!(MemberInfo::decode(b"\x09host:7000"), Some(info));
    }

    #[test]
    fn names_are_plain() {
        for good in ["a", "db-1.berlin", "Node_3"] {
            assert!(MemberInfo::check_name(good).is_ok(), "{good}");
        }
        for bad in ["", "two words", "\u{fc}ber", "a\n", &"x".repeat(64)] {
            assert!(MemberInfo::check_name(bad).is_err(), "{bad}");
        }
    }
}
