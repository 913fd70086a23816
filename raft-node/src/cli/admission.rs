//! Which requests a node takes at its native port, from clients and from the other members.

use std::path::PathBuf;
use std::sync::Arc;

use raft_core::{GroupId, NodeId};
use raft_net::ClientConnection;
use raft_node::Raft;
use raft_node::client::protocol::{Request, Response};
use raft_node::config::Access;
use raft_node::history::Room;
use raft_node::kv::history::{self, Phase, Progress, Query};
use raft_node::kv::{Command, KvMonitor, Refusal};
use tokio::sync::watch;

use super::monitor::Findings;
use super::space::{Disk, RETRY_AFTER, stores_a_value};

pub(super) struct Admission {
    pub(super) raft: Raft,
    pub(super) leader: watch::Receiver<Option<NodeId>>,
    pub(super) access: Access,
    pub(super) max_value_bytes: usize,
    pub(super) disks: Disks,
    pub(super) progress: watch::Receiver<Progress>,
}

impl Admission {
    /// An error is the response that the request gets instead.
    pub(super) fn admit(&self, name: &str, request: &Request) -> Result<(), Response> {
        match ClientConnection::node_named(name) {
            // The node that a client talks to has checked its rights.
            Some(node) => self.admit_member(node, request)?,
            None => self.admit_client(name, request)?,
        }
        let Request::Write { command, .. } = request else { return Ok(()) };
        if self.progress.borrow().has_alarm && stores_a_value(command) && !self.disks.is_full() {
            let why = "the alarm NOSPACE is raised: `etcdctl alarm disarm` clears it".to_owned();
            return Err(Response::Refused { later: true, why });
        }
        self.disks.admit_at(command, || self.leads())
    }

    fn leads(&self) -> bool {
        *self.leader.borrow() == Some(self.raft.id())
    }

    /// Only the leader's refusal is final: another node may be behind.
    fn refusal(&self, why: String) -> Response {
        if self.leads() { Response::BadRequest(why) } else { Response::NotLeader { hint: None } }
    }

    fn admit_member(&self, node: NodeId, request: &Request) -> Result<(), Response> {
        let may = matches!(request, Request::Status { .. }) || self.raft.addresses().borrow().contains_key(&node);
        if may { Ok(()) } else { Err(self.refusal(format!("node {node} is no member"))) }
    }

    fn admit_client(&self, name: &str, request: &Request) -> Result<(), Response> {
        self.access.admit(name, request)?;
        let malformed = || Response::BadRequest(Refusal::Malformed.to_string());
        match request {
            Request::Write { command, .. } if history::is_marked(command) => {
                self.admit_to_history(name, &history::decode(command).map_err(|_| malformed())?)
            }
            Request::Write { command, .. } => check(command, self.max_value_bytes),
            Request::Read { query, .. } if history::is_marked(query) => match history::decode(query) {
                Ok(Query::Sweep { .. }) => Err(malformed()),
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn admit_to_history(&self, name: &str, command: &history::Command) -> Result<(), Response> {
        use history::Command::{Alarm, Bump, Enable, Expire, Prepare, Publish};
        if matches!(command, Prepare | Bump { .. }) {
            self.access.admit(name, &Request::Snapshot { group: GroupId::FIRST })?;
        }
        match (command, command.longest_value()) {
            (Enable { .. } | Expire { .. } | Publish { .. } | Alarm { .. }, _) => {
                Err(Response::BadRequest("only nodes propose this command".to_owned()))
            }
            (Prepare, _) if self.leads() => {
                let upgraded = self.raft.reports().map(raft_net::Reports::upgraded_peers).unwrap_or_default();
                let members = self.raft.addresses().borrow().clone();
                let Some(node) = members.keys().find(|id| **id != self.raft.id() && !upgraded.contains(id)) else {
                    return Ok(());
                };
                let why = format!(
                    "node {node} is down, or runs a version without history: upgrade and start it, or remove it"
                );
                Err(Response::BadRequest(why))
            }
            (_, Some(size)) if size > self.max_value_bytes => {
                Err(Response::TooLarge { size: size as u64, limit: self.max_value_bytes as u64 })
            }
            _ => Ok(()),
        }
    }
}

fn may_delete(command: &[u8]) -> bool {
    match Command::decode(command) {
        Ok(Command::InSession { command, .. }) => matches!(Command::decode(command), Ok(Command::Delete { .. })),
        Ok(command) => matches!(command, Command::Delete { .. }),
        Err(_) => matches!(history::decode(command), Ok(history::Command::Txn(_))),
    }
}

/// Refuses a command that the store would refuse, before it is replicated.
fn check(command: &[u8], max_value: usize) -> Result<(), Response> {
    let refusal = match Command::decode(command) {
        Ok(command) => command.check(max_value),
        Err(_) => Err(Refusal::Malformed),
    };
    refusal.map_err(|refusal| match refusal {
        Refusal::ValueTooLong { size, limit } => Response::TooLarge { size, limit },
        other => Response::BadRequest(other.to_string()),
    })
}

/// Decides what the disks have room for, at both ports.
#[derive(Clone)]
pub(super) struct Disks {
    pub(super) findings: Arc<Findings>,
    pub(super) store: KvMonitor,
    pub(super) data_dir: PathBuf,
}

impl Disks {
    fn admit_at(&self, command: &[u8], leads: impl Fn() -> bool) -> Result<(), Response> {
        self.findings.quota.admit(command, &leads)?;
        if self.store.is_short_of_space() && may_delete(command) && leads() { self.admit_delete() } else { Ok(()) }
    }

    /// With history a delete takes room, until it is compacted and removed. So deletes get half of what is kept free for
    /// the log. Beyond that they go one by one, or nothing could ever be freed.
    fn admit_delete(&self) -> Result<(), Response> {
        /// Buffered bytes that hold no old values worth mentioning.
        const LITTLE: u64 = 256 << 10;
        let Progress { phase, revision, compacted, .. } = *self.store.progress().borrow();
        let has_room = || {
            Disk::of(&self.data_dir).is_ok_and(|disk| disk.free > self.store.needed_bytes() + disk.reserve(0, 0) / 2)
        };
        if phase != Phase::On || has_room() {
            Ok(())
        } else if revision > compacted {
            let why = "the disk is nearly full, and history keeps what is deleted: run `raft-node history compact`"
                .to_owned();
            Err(Response::Refused { later: true, why })
        } else if self.store.buffered_bytes() > LITTLE {
            Err(Response::Busy { retry_after: RETRY_AFTER })
        } else {
            Ok(())
        }
    }
}

impl Room for Disks {
    fn admit(&self, command: &[u8]) -> Result<(), Response> {
        self.admit_at(command, || true)
    }

    fn is_full(&self) -> bool {
        self.findings.quota.is_full()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_edge_refuses_what_the_store_would() {
        assert_eq!(check(&Command::Put { key: b"k", value: b"12" }.encode(), 2), Ok(()));
        let too_large = Response::TooLarge { size: 3, limit: 2 };
        assert_eq!(check(&Command::Put { key: b"k", value: b"123" }.encode(), 2), Err(too_large));
        let Err(Response::BadRequest(why)) = check(b"garbage", 2) else { panic!("must be refused") };
        assert_eq!(why, "the request cannot be decoded");
        let Err(Response::BadRequest(why)) = check(&Command::Delete { key: b"" }.encode(), 2) else {
            panic!("must be refused")
        };
        assert_eq!(why, "the key is empty");
    }
}
