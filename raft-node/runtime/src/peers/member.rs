//! What the log holds of each member besides its id: address, name, a founder's identity, the founding id, and the
//! founders.
//!
//! The fields after the name follow in that order, as far as they are known. How and when the cluster began comes last.
//! Older versions ignore the bytes that they do not know.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bytes::Bytes;
use raft_core::{Membership, MembershipChange, NodeId};
use raft_net::founding::FoundingId;
use raft_net::harmless;
use raft_node_api::MemberInfo;

use super::beginning::Beginning;

/// The information, with escapes for the characters that would act on a terminal.
pub(crate) fn printable(info: &MemberInfo) -> MemberInfo {
    MemberInfo { address: harmless(&info.address), name: harmless(&info.name) }
}

/// `own`, with empty fields filled in from `known`.
fn over(own: &MemberInfo, known: &MemberInfo) -> MemberInfo {
    let newer = |own: &String, known: &String| if own.is_empty() { known.clone() } else { own.clone() };
    MemberInfo { address: newer(&own.address, &known.address), name: newer(&own.name, &known.name) }
}

/// What [`Membership::info`] holds of a member: the fields of [`MemberInfo`], then `founder`, `founding`, `origin` and
/// `beginning`.
///
/// So a new field of [`MemberInfo`] must come after these four in the encoding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Entry {
    info: MemberInfo,
    /// For a founder, the [identity](crate::base::disk_id::DiskId::identity) of its data directory; 0 until a leader has written it, and for
    /// members that were added with their identity. One that was added without is treated as a founder. Once set, it never changes.
    founder: u64,
    /// The id of the cluster's founding. It is kept here because earlier versions pass over it. One member that has it
    /// is enough.
    founding: Option<FoundingId>,
    /// The voters that have [founded](super::origin) the group. Here, too, one member that has them is enough.
    origin: Vec<NodeId>,
    /// Beside `founding`, unless an earlier version has drawn that.
    beginning: Option<Beginning>,
}

impl Entry {
    fn encode(&self) -> Bytes {
        let Entry { info: MemberInfo { address, name }, founder, founding, origin, beginning } = self;
        let bytes = match (founder, founding) {
            (_, Some(founding)) if beginning.is_some() => {
                postcard::to_vec(&(address, name, founder, founding, origin, beginning))
            }
            _ if !origin.is_empty() => {
                postcard::to_vec(&(address, name, founder, founding.map_or(0, |id| id.0.get()), origin))
            }
            (0, None) => return self.info.encode(),
            (_, None) => postcard::to_vec(&(address, name, founder)),
            (_, Some(founding)) => postcard::to_vec(&(address, name, founder, founding)),
        };
        // Writing to memory does not fail.
        bytes.unwrap_or_default().into()
    }

    /// `None` for an unknown format: programs with a transport of their own store what they like.
    fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Entry::default());
        }
        let ((_, _, founder), rest) = postcard::take_from_bytes::<(&str, &str, u64)>(bytes).unwrap_or_default();
        let (founding, rest) = postcard::take_from_bytes::<u64>(rest).unwrap_or_default();
        let (origin, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
        Some(Entry {
            info: MemberInfo::decode(bytes)?,
            founder,
            founding: NonZeroU64::new(founding).map(FoundingId),
            origin,
            beginning: postcard::from_bytes(rest).unwrap_or_default(),
        })
    }
}

/// Identity of the data directory that the member has; 0 for a founder until the log has it.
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

/// The founding id in a membership.
pub(crate) fn founding(membership: &Membership) -> Option<FoundingId> {
    membership.members().into_iter().find_map(|id| Entry::decode(&membership.info(id))?.founding)
}

/// What a membership says of the beginning of this `founding`.
pub(crate) fn beginning(membership: &Membership, founding: FoundingId) -> Option<Beginning> {
    let entries = membership.members().into_iter().filter_map(|id| Entry::decode(&membership.info(id)));
    entries.filter(|entry| entry.founding == Some(founding)).filter_map(|entry| entry.beginning).max()
}

/// Adds the `founding` id and its `beginning` to the information of all members that stay, unless one of them has both
/// after the `change`.
pub(crate) fn keep_founding(
    membership: &Membership,
    change: &mut MembershipChange,
    founding: FoundingId,
    beginning: Option<Beginning>,
) {
    let staying: Vec<_> =
        staying(membership, change).filter_map(|(id, info)| Some((id, Entry::decode(&info)?))).collect();
    if staying.iter().any(|(_, entry)| entry.founding == Some(founding) && entry.beginning == beginning) {
        return;
    }
    for (id, entry) in staying {
        change.info.retain(|(named, _)| *named != id);
        change.info.push((id, Entry { founding: Some(founding), beginning, ..entry }.encode()));
    }
}

/// The founders in a membership; none if it does not have them.
pub(crate) fn origin(membership: &Membership) -> Vec<NodeId> {
    let entries = membership.members().into_iter().filter_map(|id| Entry::decode(&membership.info(id)));
    entries.map(|entry| entry.origin).find(|origin| !origin.is_empty()).unwrap_or_default()
}

/// Adds the `founders` to the information of all members that stay, unless one of them has them after the `change`.
pub(crate) fn keep_origin(membership: &Membership, change: &mut MembershipChange, founders: &[NodeId]) {
    let staying: Vec<_> = staying(membership, change).filter_map(|(id, info)| Some((id, own_entry(&info)?))).collect();
    if staying.iter().any(|(_, entry)| entry.origin == founders) {
        return;
    }
    for (id, entry) in staying {
        change.info.retain(|(named, _)| *named != id);
        change.info.push((id, Entry { origin: founders.to_vec(), ..entry }.encode()));
    }
}

/// The members that a `change` does not remove, each with the information that it has afterwards.
fn staying(membership: &Membership, change: &MembershipChange) -> impl Iterator<Item = (NodeId, Bytes)> {
    membership.members().into_iter().filter(move |id| !change.removed.contains(id)).map(move |id| {
        let given = change.info.iter().rfind(|(named, _)| *named == id);
        (id, given.map_or_else(|| membership.info(id), |(_, info)| info.clone()))
    })
}

/// Whether a member's information is in this library's format, and not in one of the user's.
pub(crate) fn is_in_own_format(info: &[u8]) -> bool {
    own_entry(info).is_some()
}

/// Decodes information only if encoding it again loses nothing. A format of the user's may begin like an [`Entry`].
fn own_entry(info: &[u8]) -> Option<Entry> {
    Entry::decode(info).filter(|entry| info.is_empty() || entry.encode() == info)
}

/// The information of a node that is recovered: what was `known` of it, with a new `founding` id. `founder` is the
/// identity of its data directory if the core has 0 for it, and otherwise 0.
pub(crate) fn recovered(known: &[u8], founder: u64, founding: FoundingId, beginning: Beginning) -> Bytes {
    Entry { founder, founding: Some(founding), beginning: Some(beginning), ..Entry::decode(known).unwrap_or_default() }
        .encode()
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
        let founder = if known == 0 { given.founder } else { known };
        // A caller may have copied the information from the membership of another cluster.
        let kept = Entry { info: printable(&given.info), founder, ..Entry::default() };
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
        let info = told.get(&id).map_or_else(|| known.info.clone(), |own| over(own, &known.info));
        let founder = if identity(membership, id) == 0 { met(id).unwrap_or(0) } else { known.founder };
        let corrected = Entry { info, founder, ..known.clone() };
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

    #[test]
    fn the_founding_id_stays_in_the_membership_and_earlier_versions_pass_over_it() {
        let (id, configured) = (FoundingId::random(), [(NodeId(1), "a:1".to_owned())].into());
        let changed = |membership: &Membership, mut change: MembershipChange| {
            keep_founders(membership, &mut change.info);
            keep_founding(membership, &mut change, id, None);
            let staying =
                membership.members().into_iter().chain(change.voters).filter(|id| !change.removed.contains(id));
            let staying: Vec<_> = staying.map(|id| (id, membership.info(id))).collect();
            let members = Membership::of_voters(staying.iter().map(|(id, _)| *id));
            staying.into_iter().chain(change.info).fold(members, |members, (id, info)| members.with_info(id, info))
        };
        let begin = founders(&[NodeId(1)], &configured);
        let first = changed(&begin, MembershipChange::new());
        assert_eq!((founding(&begin), founding(&first)), (None, Some(id)));
        assert_eq!(MemberInfo::decode(&first.info(NodeId(1))), Some(MemberInfo::at("a:1")));
        assert_eq!(identity(&first, NodeId(1)), 0);
        assert_eq!(corrections(&first, &BTreeMap::new(), |_| None), []);

        let given = MemberInfo::at("b:1").encode();
        let grown = changed(&first, MembershipChange::new().voter(NodeId(2)).info(NodeId(2), given.clone()));
        assert_eq!(grown.info(NodeId(2)), given, "one member is enough");
        for change in [MembershipChange::new().remove(NodeId(1)), MembershipChange::new().info(NodeId(1), given)] {
            assert_eq!(founding(&changed(&grown, change)), Some(id));
        }
    }

    #[test]
    fn the_beginning_stays_in_the_membership_when_the_restored_node_leaves() {
        let (id, restore) = (FoundingId(7.try_into().unwrap()), Beginning { is_restore: true, at: Some(9) });
        let info = recovered(&MemberInfo::at("a").encode(), 0, id, restore);
        assert_eq!(info[..], [1, b'a', 0, 0, 7, 0, 1, 1, 1, 9]);
        let grown = Membership::of_voters([1, 2].map(NodeId)).with_info(NodeId(1), info);
        assert_eq!((founding(&grown), beginning(&grown, id)), (Some(id), Some(restore)));
        assert_eq!(beginning(&grown, FoundingId::random()), None);
        let mut change = MembershipChange::new().remove(NodeId(1));
        keep_founding(&grown, &mut change, id, Some(restore));
        let left = Membership::of_voters([NodeId(2)]).with_info(NodeId(2), change.info.remove(0).1);
        assert_eq!(beginning(&left, id), Some(restore));
    }

    /// A client need not be this library's, which refuses them.
    #[test]
    fn no_control_character_gets_into_the_log() {
        let info = |text: &str| MemberInfo { address: format!("a:1{text}"), name: format!("a{text}") }.encode();
        let mut new = [(NodeId(1), info("\x1b[2J\n")), (NodeId(2), Bytes::from_static(b"\xff\n"))];
        keep_founders(&Membership::of_voters([NodeId(1)]), &mut new);
        assert_eq!(new.map(|(_, info)| info), [info(r"\u{1b}[2J\n"), Bytes::from_static(b"\xff\n")]);
    }
}
