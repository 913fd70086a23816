//! What a node knows of its founding, for its loop, its inquiries and its transport.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_net::founding::{Answer, Asker, Question, Rules, Stated};
use tokio::time::Instant;

use super::record::Record;
use super::rules::{self, Side};
use crate::base::disk_id::DiskId;
use crate::peers::admission::Doorkeeper;
use crate::peers::beginning::Beginning;

/// Admits peers and answers inquiries, by what the loop has last told it.
#[derive(Debug)]
pub(crate) struct Judge {
    pub(crate) record: Mutex<Record>,
    /// Whether the core has known of a committed entry since the start.
    pub(crate) has_committed: AtomicBool,
    /// Since when the node has had a leader, if it has one.
    pub(crate) led_since: Mutex<Option<Instant>>,
    /// Whether the node leads, or has all that its leader has committed.
    pub(crate) has_caught_up: AtomicBool,
    pub(crate) beginning: Mutex<Option<Beginning>>,
    /// A node of the cluster that goes on in place of this restored one.
    pub(crate) original: OnceLock<NodeId>,
    doorkeeper: Doorkeeper,
    election_timeout: Duration,
}

impl Judge {
    pub(crate) fn new(record: Record, doorkeeper: Doorkeeper, election_timeout: Duration) -> Self {
        Judge {
            record: Mutex::new(record),
            has_committed: false.into(),
            led_since: Mutex::default(),
            has_caught_up: false.into(),
            beginning: Mutex::default(),
            original: OnceLock::new(),
            doorkeeper,
            election_timeout,
        }
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.led_since.lock().is_some()
    }

    /// Whether the cluster has admitted the member `peer` at this address.
    pub(crate) fn is_admitted(&self, peer: NodeId, address: &str) -> bool {
        self.record.lock().admitted.as_ref().and_then(|admitted| admitted.get(&peer)).is_some_and(|at| at == address)
    }

    /// The cluster's beginning, if that is a restore.
    pub(crate) fn restore(&self) -> Option<Beginning> {
        self.beginning.lock().filter(|beginning| beginning.is_restore)
    }

    /// Whether this node's cluster was restored, and goes on in place of the cluster of `asker`.
    fn replaces(&self, asker: NodeId, question: Question) -> bool {
        let own = self.record.lock().id;
        let (Some(own), Some(restore)) = (own, self.restore()) else { return false };
        if !self.has_leader() {
            return false;
        }
        match rules::goes_on(own, restore.age(), self.election_timeout, question) {
            Some(Side::Restored) => self.original.get().is_none(),
            Some(Side::Original) => {
                self.original.get_or_init(|| asker);
                false
            }
            None => false,
        }
    }
}

impl Rules for Judge {
    fn admit(&self, peer: NodeId, stated: Stated) -> Result<(), String> {
        let own = self.record.lock().id.into();
        if rules::refuses_peer(own, stated, self.doorkeeper.is_member(peer)) {
            return Err(format!(
                "node {peer} was started to found a cluster, and is no member of the one that runs here"
            ));
        }
        Ok(())
    }

    fn answer(&self, asker: Asker, question: Question) -> Answer {
        let admits = asker.has_same_name && self.doorkeeper.would_admit((asker.node, DiskId(question.data_dir)));
        let has_committed = self.has_committed.load(Ordering::Relaxed);
        let mut answer = rules::answer(&self.record.lock(), has_committed, admits, question);
        answer.was_recovered |= asker.looks_alike && self.replaces(asker.node, question);
        answer
    }
}
