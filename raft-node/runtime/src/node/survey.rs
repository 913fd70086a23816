//! Keeps a node from being recovered or restored beside a cluster that works, or that has better data.
//!
//! The other nodes are asked for their status, and the [rules] decide by the answers.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

use raft_core::{GroupId, LogIndex, Membership, NodeId, Status};
use raft_net::founding::FoundingId;
use raft_node_api::protocol::{FOUNDING_ID, NodeStatus, Request, Response};
use raft_node_client::{Dialler, Forwarder};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::base::advice::Advice;
use crate::base::error::{Conflict, ConflictKind};
use crate::founding::rules::{self, Recovery};
use crate::peers::address::is_same_address;
use crate::peers::member;
use crate::peers::roster::Addresses;

const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// How many election timeouts the other members get to elect a leader, if they are enough for that.
const ELECTIONS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(200);

/// A stopped node that asks the others. Its checks block the calling thread, which may belong to a Tokio runtime.
#[derive(Debug)]
pub struct Surveyor {
    /// The node's id.
    pub id: NodeId,
    /// The addresses in the node's settings.
    pub peers: BTreeMap<NodeId, String>,
    /// Where the node listens when it runs.
    pub listen: Option<SocketAddr>,
    /// That of the cluster.
    pub election_timeout: Duration,
    /// How the node calls others, or why it cannot. It must state no founding id, so that a recovered member answers, too.
    pub dialler: Result<Dialler, String>,
    /// For the messages of conflicts.
    pub advice: &'static dyn Advice,
}

/// What the other nodes have answered last.
#[derive(Default)]
struct Survey {
    addresses: Addresses,
    answers: Vec<NodeStatus>,
    /// The answers of nodes with another founding id than the survivor's.
    foreign: Vec<NodeStatus>,
}

/// Who asks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asker {
    /// A node that is to be recovered, with its founding id.
    Survivor(Option<FoundingId>),
    /// A node that is to be restored. Any cluster that answers may be the original.
    Restored,
}

impl Asker {
    fn is_foreign(self, answer: &NodeStatus) -> bool {
        let Asker::Survivor(Some(own)) = self else { return false };
        answer.metrics.get(FOUNDING_ID).is_some_and(|id| *id != own.0.get())
    }
}

impl Survey {
    fn leader(&self) -> Option<&NodeStatus> {
        self.answers.iter().find(|answer| answer.is_leader())
    }
}

impl Surveyor {
    /// For a survivor with the status `own` and this `founding` id.
    ///
    /// # Errors
    /// A leader of its cluster answers, a member that has been recovered already, or a node that knows of committed
    /// entries which the survivor lacks.
    pub fn check_recovery(&self, own: &Status, founding: Option<FoundingId>) -> Result<(), Conflict> {
        let survey = self.survey(&own.membership, Asker::Survivor(founding));
        if let Some(leader) = survey.leader() {
            return Err(self.conflict(ConflictKind::Leads, leader, &survey));
        }
        if let Some(successor) = rules::successor(own, &survey.foreign) {
            return Err(self.conflict(ConflictKind::GoesOn, successor, &survey));
        }
        if let Some(newer) = rules::newer_survivor(own.last_log, &survey.answers) {
            return Err(self.conflict(ConflictKind::HasMore(LogIndex(newer.last_index)), newer, &survey));
        }
        if founding.is_none() && own.membership.members().len() > 1 {
            tracing::warn!(
                "this node has no founding id yet, so the former members will not stop for it: keep them stopped"
            );
        }
        Ok(())
    }

    /// For a backup that names the members `in_backup`.
    ///
    /// # Errors
    /// A cluster has a leader, and has or had a member at this node's address.
    pub fn check_restore(&self, in_backup: &Membership) -> Result<(), Conflict> {
        let survey = self.survey(in_backup, Asker::Restored);
        let Some(leader) = survey.leader() else { return Ok(()) };
        let former = member::addresses(in_backup, &BTreeMap::new());
        let mut addresses = former.values().chain(leader.members.values().map(|member| &member.address));
        if addresses.any(|address| self.is_own_address(address)) {
            return Err(self.conflict(ConflictKind::LeadsOriginal, leader, &survey));
        }
        Ok(())
    }

    fn conflict(&self, kind: ConflictKind, other: &NodeStatus, survey: &Survey) -> Conflict {
        let told = other.members.get(&other.node).map(|member| &member.address).filter(|at| !at.is_empty());
        let address = told.or(survey.addresses.get(&other.node)).map_or("", String::as_str);
        Conflict::new(kind, other.node, address, self.id, self.advice)
    }

    /// Whether this node would be reached at `address`. A node that was added may not have its own address in its settings.
    fn is_own_address(&self, address: &str) -> bool {
        if self.peers.get(&self.id).is_some_and(|own| is_same_address(own, address)) {
            return true;
        }
        let Some(listen) = self.listen else { return false };
        let is_local = |at: &SocketAddr| UdpSocket::bind((at.ip(), 0)).is_ok();
        let is_listened_at = |at: SocketAddr| {
            at.port() == listen.port() && (at.ip() == listen.ip() || listen.ip().is_unspecified() && is_local(&at))
        };
        address.to_socket_addrs().is_ok_and(|mut found| found.any(is_listened_at))
    }

    /// A node may be restored under the id of a member that runs elsewhere.
    fn is_other(&self, asker: Asker, id: NodeId, address: &str) -> bool {
        id != self.id || asker == Asker::Restored && !self.is_own_address(address)
    }

    /// Asks the listed peers and the members of `membership`.
    fn survey(&self, membership: &Membership, asker: Asker) -> Survey {
        let mut addresses = self.peers.clone();
        addresses.extend(member::addresses(membership, &BTreeMap::new()));
        addresses.retain(|id, address| self.is_other(asker, *id, address));
        if addresses.is_empty() {
            return Survey::default();
        }
        on_own_runtime(self.ask_until_decided(addresses, asker)).unwrap_or_else(|error| {
            // Certificates that have expired are no reason to keep an operator from the data.
            tracing::warn!(error, "cannot ask the other members whether they have a leader");
            Survey::default()
        })
    }

    /// Asks until a leader answers, or none is to be expected. Members that the answers name are asked, too.
    async fn ask_until_decided(&self, mut addresses: Addresses, asker: Asker) -> Result<Survey, String> {
        let forwarder = self.dialler.clone()?.forwarder().map_err(|error| error.to_string())?;
        // Where the settings have another address than the membership, both are tried.
        self.peers.iter().for_each(|(id, address)| forwarder.locate(*id, address.clone()));
        let end = Instant::now() + ASK_TIMEOUT + self.election_timeout * ELECTIONS;
        loop {
            let all = ask_all(&forwarder, &addresses).await;
            let (foreign, answers): (Vec<_>, Vec<_>) = all.into_iter().partition(|answer| asker.is_foreign(answer));
            let newest = answers.iter().max_by_key(|answer| answer.membership_index);
            let named = newest.into_iter().flat_map(|newest| &newest.members).filter(|(id, member)| {
                let is_new = !member.address.is_empty() && addresses.get(id) != Some(&member.address);
                is_new && self.is_other(asker, **id, &member.address)
            });
            let unasked: Vec<_> = named.map(|(id, member)| (*id, member.address.clone())).collect();
            let is_decided = match rules::recovery(self.id, &answers) {
                Recovery::Refused(_) => true,
                Recovery::Undecided => false,
                Recovery::Allowed => unasked.is_empty(),
            };
            if is_decided || Instant::now() >= end {
                return Ok(Survey { addresses, answers, foreign });
            }
            addresses.extend(unasked);
            sleep(PAUSE).await;
        }
    }
}

/// The statuses of the nodes that answer in time, in the order of their ids.
async fn ask_all(forwarder: &Forwarder, addresses: &Addresses) -> Vec<NodeStatus> {
    let deadline = Instant::now() + ASK_TIMEOUT;
    let mut asking = JoinSet::new();
    for (&id, address) in addresses {
        forwarder.locate(id, address.clone());
        let forwarder = forwarder.clone();
        asking.spawn(async move {
            let response = forwarder.ask(id, &Request::Status { group: GroupId::FIRST }, deadline).await;
            let Ok(Response::Done(body)) = response else { return None };
            postcard::from_bytes::<NodeStatus>(&body).ok()
        });
    }
    let mut answers: Vec<_> = asking.join_all().await.into_iter().flatten().collect();
    answers.sort_unstable_by_key(|answer| answer.node);
    answers
}

/// Waits for `survey`, which gets a thread and a runtime of its own: a thread that runs async code cannot enter a second
/// runtime.
fn on_own_runtime(survey: impl Future<Output = Result<Survey, String>> + Send) -> Result<Survey, String> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let survey = runtime.block_on(survey);
        // A name server that does not answer must not hold up the caller.
        runtime.shutdown_background();
        survey
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("raft-survey".into()).spawn_scoped(scope, run);
        thread.map_err(|error| error.to_string())?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
