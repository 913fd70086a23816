//! What a node tells any client of its shards: where their copies are, and which problems it sees. No I/O.
//!
//! ```text
//! query    QUERY, as a read in the home group. A linearizable read gets a map with every acknowledged change
//! answer   postcard: an option of `Report`, which is `None` from a `Replica`. Fields may be appended
//! ```
//!
//! A node of version 0.4.0 refuses the query as a bad request.

use raft_core::{GroupId, NodeId};
use raft_net::harmless;
use raft_node_api::ShardId;
use raft_node_api::protocol::Request;
use raft_node_api::trouble::Trouble;
use serde::{Deserialize, Serialize};

pub const QUERY: &[u8] = b"\xf5sr1";
/// Most problems that a report names. The others are only counted.
pub const MAX_PROBLEMS: usize = 100;
/// Most characters in the text of one problem.
const MAX_TEXT: usize = 400;

/// Whether the request asks for a [`Report`].
pub fn is_query(request: &Request) -> bool {
    matches!(request, Request::Read { query, .. } if query == QUERY)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The present generation of each shard in the map, and the groups that nodes keep although the map lacks them.
    pub groups: Vec<ShardGroup>,
    /// The worst first.
    pub problems: Vec<Problem>,
    /// How many further problems the node sees.
    pub omitted: usize,
}

/// The Raft group of a shard, as the map knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardGroup {
    pub shard: ShardId,
    pub generation: u32,
    /// Where the copies should be.
    pub wanted: Vec<NodeId>,
    pub voters: Vec<NodeId>,
    /// The nodes that have a copy or should have one.
    pub holders: Vec<NodeId>,
}

/// A [`Trouble`] in words, so that a client can show kinds that are newer than itself. In a node's [`Report`] it never quotes
/// the application's data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    pub shard: ShardId,
    pub kind: String,
    /// Completes a sentence that begins with the name of the shard.
    pub text: String,
    pub remedy: String,
    /// Whether the shard takes no commands, as far as the node can tell.
    pub is_outage: bool,
}

/// An answer that is no [`Report`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its report cannot be decoded")]
pub struct Malformed;

/// Why no client may remove or demote a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {node} has a copy of shard {shard}, or should have one; use `raft-node shards remove-node` or \
     `raft-node shards replace-node`, or for a lost disk `raft-node member replace {node}`"
)]
pub struct HasCopy {
    pub node: NodeId,
    pub shard: ShardId,
}

impl Problem {
    pub fn of(shard: ShardId, trouble: &Trouble) -> Self {
        let text = trouble.to_string().chars().take(MAX_TEXT).collect();
        let (kind, remedy) = (trouble.kind().to_owned(), trouble.remedy().to_owned());
        Problem { shard, kind, text, remedy, is_outage: trouble.is_outage() }
    }
}

impl ShardGroup {
    pub fn id(&self) -> GroupId {
        self.shard.group(self.generation)
    }
}

impl Report {
    /// Reads an answer, and makes its texts safe to print.
    ///
    /// # Errors
    /// The answer is malformed.
    pub fn decode(answer: &[u8]) -> Result<Option<Report>, Malformed> {
        let mut report: Option<Report> = postcard::from_bytes(answer).map_err(|_| Malformed)?;
        for problem in report.iter_mut().flat_map(|report| &mut report.problems) {
            for text in [&mut problem.kind, &mut problem.text, &mut problem.remedy] {
                *text = harmless(text);
            }
        }
        Ok(report)
    }

    /// Checks that none of the `nodes` has a copy, or should have one.
    ///
    /// # Errors
    /// Names one that does.
    pub fn check_without_copies(&self, nodes: &[NodeId]) -> Result<(), HasCopy> {
        let found = self.groups.iter().find_map(|group| {
            let node = *group.holders.iter().find(|holder| nodes.contains(holder))?;
            Some(HasCopy { node, shard: group.shard })
        });
        found.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients and nodes of different versions exchange these bytes.
    #[test]
    fn the_answer_is_fixed_and_its_texts_are_harmless() {
        let nodes = |id| vec![NodeId(id)];
        let group =
            ShardGroup { shard: ShardId(7), generation: 2, wanted: nodes(3), voters: nodes(4), holders: nodes(5) };
        let problem =
            Problem { shard: ShardId(7), kind: "k".into(), text: "\x1b".into(), remedy: "r".into(), is_outage: true };
        let report = Report { groups: vec![group], problems: vec![problem], omitted: 9 };
        let bytes = postcard::to_vec(&Some(&report)).unwrap();
        assert_eq!(bytes, b"\x01\x01\x07\x02\x01\x03\x01\x04\x01\x05\x01\x07\x01k\x01\x1b\x01r\x01\x09");

        let decoded = Report::decode(&[&bytes[..], b"a later field"].concat()).unwrap().unwrap();
        assert_eq!(decoded.groups, report.groups);
        assert!(!decoded.problems[0].text.contains('\x1b'));
        assert_eq!(Report::decode(b"\0").unwrap(), None);
        assert!(Report::decode(&bytes[..5]).is_err());
    }
}
