//! Which requests a node takes at its native port, from clients and from the other members.

use std::path::PathBuf;
use std::sync::Arc;

use raft_core::NodeId;
use raft_net::ClientConnection;
use raft_node::Raft;
use raft_node::client::protocol::{Request, Response};
use raft_node::config::{Access, Right};
use raft_node::kv::{Command, KvMonitor, Refusal};
use raft_node_cluster::monitoring::Disk;
use raft_node_kv::commands::{Progress, Query};
use raft_node_kv::service::{FreeSpace, Room};
use raft_node_kv::{auth, commands};
use tokio::sync::watch;

use super::application::{ALARM, KvApplication};
use super::space::stores_a_value;
use super::users;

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
        let command = match request {
            Request::Write { command, .. } => command,
            Request::Read { query, .. } => return self.admit_query(auth::unwrap(query).1),
            _ => return Ok(()),
        };
        if self.progress.borrow().has_alarm && stores_a_value(command) && !self.disks.is_full() {
            return Err(Response::Refused { later: true, why: ALARM.to_owned() });
        }
        self.disks.application.quota.admit(command, || self.leads())
    }

    fn admit_query(&self, query: &[u8]) -> Result<(), Response> {
        let malformed = || Err(Response::BadRequest(Refusal::Malformed.to_string()));
        if auth::is_marked(query) {
            return malformed();
        }
        // The store tells a client that its query is malformed.
        let Some(Ok(query)) = commands::is_marked(query).then(|| commands::decode(query)) else { return Ok(()) };
        match query {
            // Only the node itself asks these.
            Query::Sweep { .. }
            | Query::Cost { .. }
            | Query::TxnSlice(_)
            | Query::ChangeSlice { .. }
            | Query::CountBlock
            | Query::Members => malformed(),
            // Only the leader hears of all renewals.
            Query::Lease { .. } if !self.leads() => Err(Response::NotLeader { hint: None }),
            Query::Lease { .. }
            | Query::Leases
            | Query::State
            | Query::Upgrade
            | Query::Slice { .. }
            | Query::Txn(_)
            | Query::Changes { .. } => Ok(()),
        }
    }

    fn leads(&self) -> bool {
        *self.leader.borrow() == Some(self.raft.id())
    }

    /// Only the leader's refusal is final: another node may be behind.
    fn refusal(&self, why: String) -> Response {
        if self.leads() { Response::BadRequest(why) } else { Response::NotLeader { hint: None } }
    }

    fn admit_member(&self, node: NodeId, request: &Request) -> Result<(), Response> {
        let is_own_backup = matches!(request, Request::Backup { .. }) && node == self.raft.id();
        let may = is_own_backup
            || matches!(request, Request::Status { .. })
            || self.raft.addresses().borrow().contains_key(&node);
        if may { Ok(()) } else { Err(self.refusal(format!("node {node} is no member"))) }
    }

    fn admit_client(&self, name: &str, request: &Request) -> Result<(), Response> {
        self.access.admit(name, request)?;
        users::admit(&self.disks.store, name, request)?;
        match request {
            // A wrapper could name any user.
            Request::Write { command: message, .. } | Request::Read { query: message, .. }
                if auth::is_marked(message) =>
            {
                Err(Response::BadRequest(Refusal::Malformed.to_string()))
            }
            Request::Write { command, .. } if commands::is_marked(command) => {
                let refusal = |failure: commands::Failure| Response::BadRequest(failure.to_string());
                self.admit_to_history(name, &commands::decode(command).map_err(refusal)?)
            }
            Request::Write { command, .. } => check(command, self.max_value_bytes),
            _ => Ok(()),
        }
    }

    fn admit_to_history(&self, name: &str, command: &commands::Command) -> Result<(), Response> {
        use commands::Command;
        match command {
            Command::Enable { .. }
            | Command::Expire { .. }
            | Command::Publish { .. }
            | Command::Alarm { .. }
            | Command::Upgrade { .. }
            | Command::Member { .. }
            | Command::SetClusterId { .. } => Err(Response::BadRequest("only nodes propose this command".to_owned())),
            Command::Prepare | Command::PrepareUpgrade | Command::Bump { .. } => {
                self.access.require(name, Right::Administer)
            }
            Command::Put(_) | Command::Txn(_) => match command.longest_value() {
                Some(size) if size > self.max_value_bytes => {
                    Err(Response::TooLarge { size: size as u64, limit: self.max_value_bytes as u64 })
                }
                _ => Ok(()),
            },
            Command::Compact { .. } | Command::Grant { .. } | Command::Revoke { .. } | Command::Renew { .. } => Ok(()),
        }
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
    pub(super) application: Arc<KvApplication>,
    pub(super) store: KvMonitor,
    pub(super) data_dir: PathBuf,
}

impl Room for Disks {
    fn admit(&self, command: &[u8]) -> Result<(), Response> {
        self.application.quota.admit(command, || true)
    }

    fn is_full(&self) -> bool {
        self.application.quota.is_full()
    }

    /// With history a delete takes space, until the old value's place is freed. So deletes get half of what is kept free
    /// for the log.
    fn measure(&self) -> std::io::Result<FreeSpace> {
        /// Buffered bytes that hold no old values worth mentioning.
        const LITTLE: u64 = 256 << 10;
        // Before the disk: a buffer that is written out meanwhile counts twice, and not never.
        let needed = self.store.needed_without_leases();
        let is_flushed = self.store.buffered_bytes() <= LITTLE;
        let disk = Disk::of(&self.data_dir)?;
        let spare = disk.free.saturating_sub(needed + disk.reserve(0) / 2);
        Ok(FreeSpace { free: disk.free, spare, is_flushed })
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
