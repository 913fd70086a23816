//! Keeps a node from being recovered or restored beside a cluster that works, or that has better data.
//!
//! The other nodes are asked for their status, and the [rules] decide by the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

use raft_core::{LogIndex, Membership, NodeId, Status};
use raft_net::founding::FoundingId;
use raft_node_api::facts::Facts;
use raft_node_api::protocol::NodeStatus;
use raft_node_client::{Dialler, Probed};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::base::advice::Advice;
use crate::base::error::{Conflict, ConflictKind};
use crate::founding::rules::{self, Intent, Recovery};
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
    /// Whether the operator has said that nodes which cannot be asked are lost. Those that answer still count.
    pub assumes_lost: bool,
    /// For the messages of conflicts.
    pub advice: &'static dyn Advice,
}

/// A node to be asked, and an address at which it may be. The settings and the log may have different ones.
type Target = (NodeId, String);

/// What the other nodes have answered last.
#[derive(Default)]
struct Survey {
    /// Where each answer has come from.
    addresses: Addresses,
    answers: Vec<NodeStatus>,
    /// The answers of nodes with another founding id than the survivor's.
    foreign: Vec<NodeStatus>,
    /// The nodes that have not told their status although they are alive, or may be. Each comes with the reason.
    refusals: BTreeMap<Target, (ConflictKind, String)>,
}

impl Survey {
    /// `founding` is the id of a survivor. To a node that is to be restored, no cluster is foreign.
    fn of(probed: Vec<(Target, Probed)>, founding: Option<FoundingId>) -> Self {
        let mut survey = Survey::default();
        for ((id, address), found) in probed {
            match found {
                Probed::Status(status) => {
                    let ids = founding.zip(Facts::of(&status).founding_id);
                    let is_foreign = ids.is_some_and(|(own, other)| own.0.get() != other);
                    if is_foreign { &mut survey.foreign } else { &mut survey.answers }.push(*status);
                    survey.addresses.insert(id, address);
                }
                Probed::Refusal(why) => drop(survey.refusals.insert((id, address), (ConflictKind::Refuses, why))),
                Probed::NotAsked(why) => drop(survey.refusals.insert((id, address), (ConflictKind::CannotAsk, why))),
                Probed::Silence => {}
            }
        }
        // An address may be out of date: the node has answered at another one, or another node has answered there.
        let answered = &survey.addresses;
        survey.refusals.retain(|(id, address), _| {
            !answered.contains_key(id) && !answered.values().any(|other| is_same_address(other, address))
        });
        survey
    }
}

impl Surveyor {
    /// For a survivor with the status `own` and this `founding` id.
    ///
    /// # Errors
    /// A leader of its cluster answers, a member that has been recovered already, or a better survivor. Or a node that
    /// may be one of these cannot be asked.
    pub fn check_recovery(&self, own: &Status, founding: Option<FoundingId>) -> Result<(), Conflict> {
        let survey = self.survey(&own.membership, Intent::Recovery, founding)?;
        if let Some(leader) = survey.answers.iter().find(|answer| answer.is_leader()) {
            return Err(self.conflict(ConflictKind::Leads, leader, &survey));
        }
        if let Some(successor) = rules::successor(own, &survey.foreign) {
            return Err(self.conflict(ConflictKind::GoesOn, successor, &survey));
        }
        if let Some(newer) = rules::newer_survivor(own.last_log, &survey.answers) {
            return Err(self.conflict(ConflictKind::HasMore(LogIndex(newer.last_index)), newer, &survey));
        }
        self.check_refusals(&survey)?;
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
    /// A node has data of a cluster that has or had a member at this node's address, or may have and cannot be asked.
    pub fn check_restore(&self, in_backup: &Membership) -> Result<(), Conflict> {
        let former = member::addresses(in_backup, &BTreeMap::new());
        let was_member = former.values().any(|address| self.is_own_address(address));
        let survey = self.survey(in_backup, Intent::Restore { was_member }, None)?;
        if let Some(original) = rules::original(&survey.answers, was_member, |address| self.is_own_address(address)) {
            let kind = if original.is_leader() { ConflictKind::LeadsOriginal } else { ConflictKind::HasOriginal };
            return Err(self.conflict(kind, original, &survey));
        }
        self.check_refusals(&survey)
    }

    fn check_refusals(&self, survey: &Survey) -> Result<(), Conflict> {
        let Some(((node, address), (kind, why))) = survey.refusals.first_key_value() else { return Ok(()) };
        Err(Conflict::new(*kind, (*node, address), why, self.id, self.advice))
    }

    fn conflict(&self, kind: ConflictKind, other: &NodeStatus, survey: &Survey) -> Conflict {
        let address = survey.addresses.get(&other.node).map_or("", String::as_str);
        Conflict::new(kind, (other.node, address), "", self.id, self.advice)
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
    fn is_other(&self, intent: Intent, (id, address): &Target) -> bool {
        *id != self.id || intent != Intent::Recovery && !self.is_own_address(address)
    }

    fn must_be_asked(&self, intent: Intent, (id, address): &Target) -> bool {
        !self.assumes_lost && rules::must_be_asked(intent, self.peers.get(id) == Some(address))
    }

    /// Asks the listed peers and the members of `membership`.
    fn survey(
        &self,
        membership: &Membership,
        intent: Intent,
        founding: Option<FoundingId>,
    ) -> Result<Survey, Conflict> {
        let mut targets: BTreeSet<Target> = member::addresses(membership, &BTreeMap::new()).into_iter().collect();
        targets.extend(self.peers.clone());
        targets.retain(|target| self.is_other(intent, target));
        let surveyed = match &self.dialler {
            Ok(_) if targets.is_empty() => Ok(Survey::default()),
            Ok(dialler) => on_own_runtime(self.ask_until_decided(dialler, targets.clone(), intent, founding)),
            Err(why) => Err(why.clone()),
        };
        surveyed.or_else(|why| {
            // A transport of the user's reaches members without an address.
            let members = membership.members().into_iter().filter(|id| *id != self.id).map(|id| (id, String::new()));
            let unasked = targets.into_iter().chain(members).find(|target| self.must_be_asked(intent, target));
            let Some((node, address)) = unasked else { return Ok(Survey::default()) };
            Err(Conflict::new(ConflictKind::CannotAsk, (node, &address), &why, self.id, self.advice))
        })
    }

    /// Asks until a leader answers, or none is to be expected. Members that the answers name are asked, too.
    async fn ask_until_decided(
        &self,
        dialler: &Dialler,
        mut targets: BTreeSet<Target>,
        intent: Intent,
        founding: Option<FoundingId>,
    ) -> Result<Survey, String> {
        let start = Instant::now();
        loop {
            let mut survey = Survey::of(probe_all(dialler, &targets).await?, founding);
            survey.refusals.retain(|target, _| self.must_be_asked(intent, target));
            let newest = survey.answers.iter().max_by_key(|answer| answer.membership_index);
            let named = newest.into_iter().flat_map(|newest| &newest.members);
            let named = named.map(|(id, member)| (*id, member.address.clone()));
            let is_new = |target: &Target| !target.1.is_empty() && !targets.contains(target);
            let unasked: Vec<_> = named.filter(|target| is_new(target) && self.is_other(intent, target)).collect();
            // A node that is starting or stopping refuses only for a moment.
            let may_yet_answer = !survey.refusals.is_empty() && start.elapsed() < ASK_TIMEOUT;
            let is_decided = match rules::recovery(self.id, &survey.answers) {
                Recovery::Refused(_) => true,
                Recovery::Undecided => false,
                Recovery::Allowed => unasked.is_empty() && !may_yet_answer,
            };
            if is_decided || start.elapsed() >= ASK_TIMEOUT + self.election_timeout * ELECTIONS {
                return Ok(survey);
            }
            targets.extend(unasked);
            sleep(PAUSE).await;
        }
    }
}

/// What is found at each of the `targets`, in their order.
async fn probe_all(dialler: &Dialler, targets: &BTreeSet<Target>) -> Result<Vec<(Target, Probed)>, String> {
    let mut probing = JoinSet::new();
    for (id, address) in targets.iter().cloned() {
        let dialler = dialler.clone();
        probing
            .spawn(async move { dialler.probe(id, &address, ASK_TIMEOUT).await.map(|found| ((id, address), found)) });
    }
    let probed: Result<Vec<_>, _> = probing.join_all().await.into_iter().collect();
    let mut probed = probed.map_err(|error| error.to_string())?;
    probed.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
    Ok(probed)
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
