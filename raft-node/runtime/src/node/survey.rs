//! Asks the other nodes before a recovery or a restore, until their answers give a [verdict].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

use raft_core::{Config, Membership, NodeId, Status};
use raft_net::founding::FoundingId;
use raft_node_client::{Dialler, Probed};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::settings::NodeSettings;
use crate::base::advice::Advice;
use crate::base::error::{Conflict, StartError};
use crate::peers::address::is_same_address;
use crate::startup::survey::{ASK_TIMEOUT, Asker, Intent, Obstacle, Target, Verdict, verdict};

/// The time between two rounds of questions.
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

impl NodeSettings {
    /// Who asks the other nodes before a recovery or a restore. `None` if that is forced.
    pub(super) fn surveyor(&mut self) -> Result<Option<Surveyor>, StartError> {
        if self.is_forced {
            return Ok(None);
        }
        let Config { id, election_timeout, .. } = self.home_config()?;
        Ok(Some(Surveyor {
            id,
            peers: self.peers.clone(),
            listen: self.listen,
            election_timeout,
            dialler: self.dialler().map_err(|_| "the builder has no certificate".to_owned()),
            assumes_lost: false,
            advice: self.advice,
        }))
    }
}

impl Surveyor {
    /// For a survivor with the status `own` and this cluster UUID.
    ///
    /// # Errors
    /// A leader of its cluster answers, a member that has been recovered already, or a better survivor. Or a node that
    /// may be one of these cannot be asked.
    pub fn check_recovery(&self, own: &Status, cluster_id: Option<FoundingId>) -> Result<(), Conflict> {
        let membership = &own.membership;
        self.check(Intent::Recovery { last_log: own.last_log, term: own.current_term, membership, cluster_id })?;
        if cluster_id.is_none() && membership.members().len() > 1 {
            tracing::warn!(
                "this node has no cluster UUID yet, so the former members will not stop for it; keep them stopped"
            );
        }
        Ok(())
    }

    /// For a backup that has this `membership`.
    ///
    /// # Errors
    /// A node has data of a cluster that has or had a member at this node's address, or may have and cannot be asked.
    pub fn check_restore(&self, membership: &Membership) -> Result<(), Conflict> {
        self.check(Intent::Restore { membership })
    }

    fn check(&self, intent: Intent<'_>) -> Result<(), Conflict> {
        let asker = Asker {
            id: self.id,
            intent,
            listed: &self.peers,
            assumes_lost: self.assumes_lost,
            election_timeout: self.election_timeout,
            is_own_address: &|address| self.is_own_address(address),
        };
        let targets = asker.targets();
        let surveyed = match &self.dialler {
            Ok(_) if targets.is_empty() => Ok(Verdict::Allowed),
            Ok(dialler) => on_own_runtime(ask_until_decided(dialler, &asker, targets)),
            Err(why) => Err(why.clone()),
        };
        match surveyed.unwrap_or_else(|why| without_asking(&asker, &why)) {
            Verdict::Conflict(Obstacle { kind, node, address, why }) => {
                Err(Conflict::new(kind, (node, &address), &why, self.id, self.advice))
            }
            Verdict::Allowed | Verdict::AskAgain(_) => Ok(()),
        }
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
}

/// The final verdict for a node that can call nobody, for the reason `why`.
fn without_asking(asker: &Asker<'_>, why: &str) -> Verdict {
    // A transport of the user's reaches members without an address.
    let members = asker.membership().members().into_iter().filter(|id| *id != asker.id).map(|id| (id, String::new()));
    let found = asker.targets().into_iter().chain(members).map(|target| (target, Probed::NotAsked(why.to_owned())));
    verdict(asker, &found.collect(), Duration::MAX)
}

/// Returns the final verdict.
async fn ask_until_decided(
    dialler: &Dialler,
    asker: &Asker<'_>,
    mut targets: BTreeSet<Target>,
) -> Result<Verdict, String> {
    let start = Instant::now();
    loop {
        let found = probe_all(dialler, &targets).await?;
        match verdict(asker, &found, start.elapsed()) {
            Verdict::AskAgain(further) => targets.extend(further),
            decided => return Ok(decided),
        }
        sleep(PAUSE).await;
    }
}

async fn probe_all(dialler: &Dialler, targets: &BTreeSet<Target>) -> Result<BTreeMap<Target, Probed>, String> {
    let mut probing = JoinSet::new();
    for (id, address) in targets.iter().cloned() {
        let dialler = dialler.clone();
        probing
            .spawn(async move { dialler.probe(id, &address, ASK_TIMEOUT).await.map(|found| ((id, address), found)) });
    }
    let probed: Result<_, _> = probing.join_all().await.into_iter().collect();
    probed.map_err(|error| error.to_string())
}

/// Waits for `survey`, which gets a thread and a runtime of its own: a thread that runs async code cannot enter a second
/// runtime.
fn on_own_runtime(survey: impl Future<Output = Result<Verdict, String>> + Send) -> Result<Verdict, String> {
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
