//! The members that the log of a node in place of etcd calls by name and hexadecimal id.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use raft_core::{Membership, NodeId};
use raft_node::MemberInfo;
use raft_node_cluster::monitoring::names::in_etcds_words;

/// One for the process, as the log is. It keeps former members, of whom the log may still speak.
static NAMES: Mutex<BTreeMap<NodeId, String>> = Mutex::new(BTreeMap::new());

/// Notes a member. An empty `name` leaves the known one.
pub(super) fn note(id: NodeId, name: &str) {
    let mut names = NAMES.lock();
    let known = names.entry(id).or_default();
    if !name.is_empty() {
        name.clone_into(known);
    }
}

pub(super) fn note_all(membership: &Membership) {
    for id in membership.members() {
        note(id, &MemberInfo::decode(&membership.info(id)).unwrap_or_default().name);
    }
}

/// `NAME (HEX)`, or `HEX` if the member's name is not known.
pub(super) fn called(id: NodeId) -> String {
    match NAMES.lock().get(&id).filter(|name| MemberInfo::check_name(name).is_ok()) {
        Some(name) => format!("{name} ({:x})", id.0),
        None => format!("{:x}", id.0),
    }
}

/// A line of the log, as it is to be written.
pub(crate) fn rewrite(line: &str) -> String {
    in_etcds_words(line, &NAMES.lock())
}
