//! The members of an etcd cluster, and the changes that its log makes to them.
//!
//! etcd checks a change only when it applies the entry. So the log also has the changes that etcd has rejected, and they
//! must be rejected here by the same rules.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

use super::error::Error;

/// The kinds of change.
pub(super) const ADD: i32 = 0;
pub(super) const REMOVE: i32 = 1;
pub(super) const UPDATE: i32 = 2;
pub(super) const ADD_LEARNER: i32 = 3;

/// The data of an entry that changes the members.
#[derive(Clone, Message)]
pub(super) struct ConfChange {
    #[prost(int32, tag = "2")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(super) id: u64,
    /// A [`Member`] in JSON, unless this is a removal.
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) context: Bytes,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Member {
    /// `null` in a promotion.
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(default)]
    is_learner: bool,
    /// Marks a change that adds nobody, but makes a voter of a learner.
    #[serde(default)]
    is_promote: bool,
}

impl Member {
    /// `None` if the JSON is malformed, or has no peer URL where one is needed.
    pub(super) fn parse(json: &[u8]) -> Option<Member> {
        serde_json::from_slice(json).ok().filter(|member: &Member| member.is_promote || !member.urls().is_empty())
    }

    pub(super) fn urls(&self) -> &[String] {
        self.peer_urls.as_deref().unwrap_or_default()
    }
}

#[derive(Debug, Default)]
pub(super) struct Members {
    /// Voters and learners, by their ids. Each has a peer URL.
    pub(super) present: BTreeMap<u64, Member>,
    /// These ids can never be added again.
    pub(super) removed: BTreeSet<u64>,
}

impl Members {
    /// Makes the change, unless etcd has rejected it. `in_bucket` has the ids of the members in the database, which has
    /// applied the whole log.
    pub(super) fn apply(&mut self, change: &ConfChange, in_bucket: &BTreeSet<u64>) -> Result<(), Error> {
        let id = change.id;
        if change.kind == REMOVE {
            if self.present.remove(&id).is_some() {
                self.removed.insert(id);
            }
            return Ok(());
        }
        let malformed = || Error::UnknownMembers(format!("its log has a malformed change of member {id:x}"));
        let member = Member::parse(&change.context).ok_or_else(malformed)?;
        match change.kind {
            ADD | ADD_LEARNER if member.is_promote => {
                self.present.entry(id).and_modify(|promoted| promoted.is_learner = false);
            }
            ADD | ADD_LEARNER => {
                let is_known = self.present.contains_key(&id) || self.removed.contains(&id);
                // One learner is always allowed. The limit beyond that is a flag of etcd, so only the database can tell
                // whether a further learner was accepted.
                let is_further_learner = member.is_learner && self.present.values().any(|other| other.is_learner);
                let is_beyond_limit = is_further_learner && !in_bucket.contains(&id);
                if !is_known && !is_beyond_limit && !self.is_url_taken(id, &member) {
                    self.present.insert(id, member);
                }
            }
            UPDATE if !member.is_promote => {
                if !self.is_url_taken(id, &member) {
                    self.present.entry(id).and_modify(|updated| *updated = member);
                }
            }
            _ => return Err(malformed()),
        }
        Ok(())
    }

    /// Whether a member other than `id` has one of the peer URLs of `member`.
    fn is_url_taken(&self, id: u64, member: &Member) -> bool {
        let others = self.present.iter().filter(|(other, _)| **other != id);
        others.flat_map(|(_, other)| other.urls()).any(|url| member.urls().contains(url))
    }

    /// The first peer URL of each member, by its id.
    pub(super) fn into_first_urls(self) -> BTreeMap<u64, String> {
        self.present.into_iter().filter_map(|(id, member)| Some((id, member.urls().first()?.clone()))).collect()
    }
}
