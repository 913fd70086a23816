//! What the log holds of each member besides its id: address, name, and a founder's identity.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_core::{Membership, MembershipChange, NodeId};
use raft_net::harmless;
use serde::{Deserialize, Serialize};

#[cfg(doc)]
use crate::doorkeeper::identity_of;

/// Address and name of a member, as they travel in the log ([`Membership::info`]), encoded with postcard.
///
/// Fields are only ever appended. Older versions skip fields that they do not know; fields that an older version has
/// not written are empty.
///
/// Each node tells its peers its own address and name, and the leader writes them into the log.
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
        let bytes = if name.is_empty() { postcard::to_stdvec(address) } else { postcard::to_stdvec(self) };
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

    /// This information, with escapes for the characters that would act on a terminal.
    pub(crate) fn printable(&self) -> Self {
        MemberInfo { address: harmless(&self.address), name: harmless(&self.name) }
    }

    /// This information, with empty fields filled in from `known`.
    fn over(&self, known: &Self) -> Self {
        let newer = |own: &String, known: &String| if own.is_empty() { known.clone() } else { own.clone() };
        MemberInfo { address: newer(&self.address, &known.address), name: newer(&self.name, &known.name) }
    }
}

/// What [`Membership::info`] holds of a member: the fields of [`MemberInfo`], then `founder`.
///
/// So a new field of [`MemberInfo`] must come after `founder` in the encoding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Entry {
    info: MemberInfo,
    /// For a founder, the [identity](identity_of) of its data directory; 0 until a leader has written it, and for
    /// members that were added with their identity. One that was added without is treated as a founder. Once set, it never changes.
    founder: u64,
}

impl Entry {
    fn encode(&self) -> Bytes {
        let Entry { info: MemberInfo { address, name }, founder } = self;
        if *founder == 0 {
            return self.info.encode();
        }
        // Writing to memory does not fail.
        postcard::to_stdvec(&(address, name, founder)).unwrap_or_default().into()
    }

    /// `None` for an unknown format: programs with a transport of their own store what they like.
    fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Entry::default());
        }
        let founder = postcard::from_bytes::<(String, String, u64)>(bytes).map_or(0, |(_, _, founder)| founder);
        Some(Entry { info: MemberInfo::decode(bytes)?, founder })
    }
}

/// Identity of the data directory that the member has ([`identity_of`]); 0 for a founder until the log has it.
///
/// A node with the member's id and another data directory is not the member: it may have forgotten what that one
/// promised.
///
/// The core gives all founders the [identity](Membership::identity) 0, since nobody had met them when the group began.
/// The first leader that has met a founder writes the identity of its directory into the log. Without that, a node that
/// was added later, and has never met the founder, would accept any node with the founder's id.
pub(crate) fn identity(membership: &Membership, id: NodeId) -> u64 {
    match membership.identity(id) {
        0 => Entry::decode(&membership.info(id)).map_or(0, |entry| entry.founder),
        identity => identity,
    }
}

/// Writes the identities of learners that were added without one into the change that gives them the vote. So they can
/// stand for election from then on, also after a restart without a leader.
///
/// `met` returns the identity of a peer's data directory. Any leader may vouch for a learner, on whose promises nothing
/// depends.
pub(crate) fn name_promoted(
    membership: &Membership,
    change: &mut MembershipChange,
    met: impl Fn(NodeId) -> Option<u64>,
) {
    for &id in change.voters.iter().filter(|id| membership.learners().contains(id) && identity(membership, **id) == 0) {
        let given = change.info.iter().position(|(named, _)| *named == id);
        let info = given.map_or_else(|| membership.info(id), |at| change.info[at].1.clone());
        if let (Some(entry), Some(founder)) = (Entry::decode(&info), met(id)) {
            let named = Entry { founder, ..entry }.encode();
            match given {
                Some(at) => change.info[at].1 = named,
                None => change.info.push((id, named)),
            }
        }
    }
}

/// Makes the new information `info` fit for the log: it gets the founders' identities from `membership`, and escapes for
/// control characters.
pub(crate) fn keep_founders(membership: &Membership, info: &mut [(NodeId, Bytes)]) {
    for (id, new) in info {
        let Some(given) = Entry::decode(new) else { continue };
        let known = if membership.identity(*id) == 0 { identity(membership, *id) } else { 0 };
        let kept = Entry { info: given.info.printable(), founder: if known == 0 { given.founder } else { known } };
        if kept != given {
            *new = kept.encode();
        }
    }
}

/// New information about the members of whom the log has outdated or incomplete information.
///
/// `told` is what nodes say of themselves. `met` returns the identity of a founder's data directory, if this node has
/// met the founder.
pub(crate) fn corrections(
    membership: &Membership,
    told: &BTreeMap<NodeId, MemberInfo>,
    met: impl Fn(NodeId) -> Option<u64>,
) -> Vec<(NodeId, Bytes)> {
    let correction = |id: NodeId| {
        let known = Entry::decode(&membership.info(id))?;
        let info = told.get(&id).map_or_else(|| known.info.clone(), |own| own.over(&known.info));
        let founder = if identity(membership, id) == 0 { met(id).unwrap_or(0) } else { known.founder };
        let corrected = Entry { info, founder };
        (corrected != known).then(|| (id, corrected.encode()))
    };
    membership.members().into_iter().filter_map(correction).collect()
}

/// The members' addresses, from the log or else from the configuration. Members without either are left out.
pub(crate) fn addresses(membership: &Membership, configured: &BTreeMap<NodeId, String>) -> BTreeMap<NodeId, String> {
    let address = |id: NodeId| {
        let known = MemberInfo::decode(&membership.info(id)).map(|info| info.address).filter(|a| !a.is_empty());
        known.or_else(|| configured.get(&id).cloned().filter(|address| !address.is_empty()))
    };
    membership.members().into_iter().filter_map(|id| Some((id, address(id)?))).collect()
}

/// The membership with which a cluster begins: `ids` as voters, with their configured addresses.
pub(crate) fn founders(ids: &[NodeId], configured: &BTreeMap<NodeId, String>) -> Membership {
    ids.iter().fold(Membership::of_voters(ids.iter().copied()), |membership, id| {
        let info = configured.get(id).filter(|a| !a.is_empty()).map(|address| MemberInfo::at(address).encode());
        membership.with_info(*id, info.unwrap_or_default())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_knows_better_than_the_configuration() {
        let configured: BTreeMap<_, _> = [(NodeId(1), "a:1".to_owned()), (NodeId(2), "b:1".to_owned())].into();
        let membership = founders(&[NodeId(1), NodeId(2), NodeId(3)], &configured);
        assert_eq!(addresses(&membership, &BTreeMap::new()), configured);
        let moved = membership.with_info(NodeId(2), MemberInfo::at("c:1").encode());
        let known = addresses(&moved.with_info(NodeId(1), Bytes::from_static(b"\xff")), &configured);
        assert_eq!(known, [(NodeId(1), "a:1".to_owned()), (NodeId(2), "c:1".to_owned())].into());
    }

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
    fn a_node_knows_best_what_there_is_to_know_of_it() {
        let info = |address: &str, name: &str| MemberInfo { address: address.into(), name: name.into() };
        let membership = [(1, info("a:1", "")), (2, info("b:1", "b")), (3, info("c:1", "c"))].into_iter().fold(
            Membership::of_voters([1, 2, 3, 4, 5].map(NodeId)).with_info(NodeId(4), Bytes::from_static(b"\xff")),
            |membership, (id, info)| membership.with_info(NodeId(id), info.encode()),
        );
        let told = [
            (1, info("a:1", "")),
            (2, info("b:2", "")),
            (3, info("", "charlie")),
            (4, info("d:1", "")),
            (5, info("e:1", "")),
            (6, info("f:1", "")),
        ];
        let told = told.into_iter().map(|(id, info)| (NodeId(id), info)).collect();
        let expected = [(2, info("b:2", "b")), (3, info("c:1", "charlie")), (5, info("e:1", ""))];
        let nobody = |_| None;
        assert_eq!(corrections(&membership, &told, nobody), expected.map(|(id, info)| (NodeId(id), info.encode())));
    }

    #[test]
    fn the_log_learns_once_who_the_founders_are() {
        let configured = [(NodeId(1), "a:1".to_owned())].into();
        let begin = founders(&[1, 2, 3].map(NodeId), &configured);
        let met = |ids: &'static [u64]| move |id: NodeId| ids.contains(&id.0).then_some(id.0 * 11);
        let told = BTreeMap::new();
        let write = |membership: &Membership, changes: Vec<(NodeId, Bytes)>| {
            changes.into_iter().fold(membership.clone(), |membership, (id, info)| membership.with_info(id, info))
        };
        let first = write(&begin, corrections(&begin, &told, met(&[1, 2])));
        assert_eq!([1, 2, 3].map(|id| identity(&first, NodeId(id))), [11, 22, 0]);
        assert_eq!(addresses(&first, &BTreeMap::new()), configured, "the rest is as it was");
        assert_eq!(
            corrections(&first, &told, |id| Some(id.0 * 7)),
            [(NodeId(3), Entry { founder: 21, ..Entry::default() }.encode())]
        );
        let moved = [(NodeId(1), MemberInfo::at("b:1"))].into();
        assert_eq!(identity(&write(&first, corrections(&first, &moved, met(&[]))), NodeId(1)), 11);
        let mut moved = vec![(NodeId(1), MemberInfo::at("c:1").encode()), (NodeId(3), MemberInfo::at("d:1").encode())];
        keep_founders(&first, &mut moved);
        let moved = write(&first, moved);
        assert_eq!([1, 2, 3].map(|id| identity(&moved, NodeId(id))), [11, 22, 0], "whoever moves them need not know");
        assert_eq!(addresses(&moved, &BTreeMap::new())[&NodeId(1)], "c:1");
        let joined = begin.with_identity(NodeId(2), 5);
        assert_eq!(corrections(&joined, &told, met(&[2])), [], "of others the core knows");
        assert_eq!(identity(&joined, NodeId(2)), 5);
    }

    /// A client need not be this library's, which refuses them.
    #[test]
    fn no_control_character_gets_into_the_log() {
        let info = |text: &str| MemberInfo { address: format!("a:1{text}"), name: format!("a{text}") }.encode();
        let mut new = [(NodeId(1), info("\x1b[2J\n")), (NodeId(2), Bytes::from_static(b"\xff\n"))];
        keep_founders(&Membership::of_voters([NodeId(1)]), &mut new);
        assert_eq!(new.map(|(_, info)| info), [info(r"\u{1b}[2J\n"), Bytes::from_static(b"\xff\n")]);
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
