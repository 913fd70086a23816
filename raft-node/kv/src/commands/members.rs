//! What etcd's API says of members, beyond the membership in the log. It needs format 4.
//!
//! Only the log decides who is a member. A record here may outlast its member, and a member may have none.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// With more records than this, those of former members are dropped.
const MAX_RECORDS: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// As they were given.
    pub peer_urls: Vec<String>,
    /// It was added as a voter, and is a learner until it has caught up.
    pub wants_vote: bool,
    /// Empty until the node has started.
    pub name: String,
    pub client_urls: Vec<String>,
}

/// Variants are only ever appended: these bytes lie in logs on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberEdit {
    /// Replaces the record of a node that is about to be added. `present` are the members.
    Add {
        peer_urls: Vec<String>,
        wants_vote: bool,
        present: Vec<u64>,
    },
    Move {
        peer_urls: Vec<String>,
    },
    /// What a node says of itself. Its `peer_urls` count only if it has no record.
    Announce {
        name: String,
        client_urls: Vec<String>,
        peer_urls: Vec<String>,
    },
    /// It has got the vote that it wanted.
    Promoted,
}

/// The records by node id.
pub type Members = BTreeMap<u64, Member>;

impl MemberEdit {
    pub(crate) fn apply(self, node: u64, members: &mut Members) {
        match self {
            MemberEdit::Add { peer_urls, wants_vote, present } => {
                if members.len() >= MAX_RECORDS {
                    members.retain(|id, _| present.contains(id));
                }
                members.insert(node, Member { peer_urls, wants_vote, ..Member::default() });
            }
            MemberEdit::Move { peer_urls } => members.entry(node).or_default().peer_urls = peer_urls,
            MemberEdit::Announce { name, client_urls, peer_urls } => {
                let member = members.entry(node).or_insert(Member { peer_urls, ..Member::default() });
                (member.name, member.client_urls) = (name, client_urls);
            }
            MemberEdit::Promoted => _ = members.entry(node).and_modify(|member| member.wants_vote = false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_former_members_do_not_pile_up() {
        let mut members = Members::new();
        for node in 1..=3 * MAX_RECORDS as u64 {
            MemberEdit::Add { peer_urls: Vec::new(), wants_vote: false, present: vec![1] }.apply(node, &mut members);
            assert!(members.len() <= MAX_RECORDS && members.contains_key(&1) && members.contains_key(&node));
        }
    }
}
