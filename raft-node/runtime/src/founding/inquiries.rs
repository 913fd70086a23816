//! Asks who is at the addresses of the members that are not connected.
//!
//! A refusal does not tell whether the other node's cluster has data, or was recovered from this node's. And a node
//! with another id or name does not even complete the handshake of a peer.
//!
//! A member that is connected is asked too, until it has [answered at its address](super::rules::admitted).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_core::NodeId;
use raft_net::Reports;
use raft_net::founding::{Claim, Question, Stated};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::judge::Judge;
use super::seniority::Seniority;
use crate::base::disk_id::DiskId;
use crate::base::error::Fatal;
use crate::peers::roster::Addresses;
use crate::peers::status::Standing;
use crate::workers::inbox::{Inbox, News};

/// Longest time between two rounds of inquiries. A refusal begins a round sooner.
const INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two rounds.
const PAUSE: Duration = Duration::from_millis(100);
/// Topic of the [`FoundingReport`]s.
const TOPIC: u8 = b'f';
/// How long a restored node that stops tells its peers so. They look once in each round.
const ANNOUNCED_FOR: Duration = Duration::from_millis(1500);

/// What a node tells its peers in each round.
#[derive(Debug, Serialize, Deserialize)]
struct FoundingReport {
    served_millis: u64,
    /// See [`Judge::original`].
    original: Option<NodeId>,
}

/// The task of a node that sends the answers to its loop.
pub(crate) struct Inquiries {
    pub(crate) id: NodeId,
    pub(crate) disk: DiskId,
    pub(crate) judge: Arc<Judge>,
    pub(crate) reports: Reports,
    pub(crate) addresses: watch::Receiver<Addresses>,
    pub(crate) standing: watch::Receiver<Standing>,
    pub(crate) inbox: Inbox,
}

impl Inquiries {
    /// Runs until the node's loop has ended.
    pub(crate) async fn run(mut self) {
        let transport = self.reports.foundings();
        let own = transport.own();
        let mut running = BTreeMap::<NodeId, JoinHandle<()>>::new();
        let mut seniority = Seniority::new(Instant::now());
        // A founder asks at once. A member first gives its peers time to connect.
        if *own.borrow() == Stated::Founder {
            self.standing.mark_changed();
        }
        while !matches!(timeout(INTERVAL, self.standing.changed()).await, Ok(Err(_))) {
            self.exchange_reports(&mut seniority);
            if let Some(&node) = self.judge.original.get() {
                self.announce(&mut seniority).await;
                return self.inbox.send(News::Fatal(Fatal::OriginalGoesOn { node }));
            }
            running.retain(|_, inquiry| !inquiry.is_finished());
            let stated = *own.borrow();
            let addresses = self.addresses.borrow().clone();
            for (peer, address) in addresses.into_iter().filter(|(peer, _)| *peer != self.id) {
                let is_admitted = self.judge.is_admitted(peer, &address);
                let is_missing = transport.stated_by(peer).is_none();
                if is_missing && stated != Stated::Nothing || !is_admitted && stated.id().is_some() {
                    let claim = self.claim(&seniority).filter(|_| is_admitted);
                    let question = Question { data_dir: self.disk.0, founding: stated.id(), claim };
                    running.entry(peer).or_insert_with(|| self.ask(peer, address, question));
                }
            }
            sleep(PAUSE).await;
        }
    }

    fn claim(&self, seniority: &Seniority) -> Option<Claim> {
        // A node that is behind may have missed the removal of the member.
        if self.judge.has_leader() && !self.judge.has_caught_up.load(Ordering::Relaxed) {
            return None;
        }
        let age_millis = self.judge.beginning.lock().map(|beginning| beginning.age().as_millis() as u64);
        Some(Claim { served_millis: seniority.stated(Instant::now())?.as_millis() as u64, age_millis })
    }

    /// Sends this node's report, and takes in those of its peers. Returns whether a peer is connected.
    fn exchange_reports(&self, seniority: &mut Seniority) -> bool {
        let own = FoundingReport {
            served_millis: seniority.served().as_millis() as u64,
            original: self.judge.original.get().copied(),
        };
        // Writing to memory does not fail.
        let peers = self.reports.on_topic(TOPIC).exchange(&postcard::to_vec(&own).unwrap_or_default().into());
        let reports: Vec<FoundingReport> =
            peers.values().flatten().filter_map(|bytes| postcard::from_bytes(bytes).ok()).collect();
        let longest = reports.iter().map(|report| report.served_millis).max().unwrap_or(0);
        seniority.observe(Instant::now(), *self.judge.led_since.lock(), Duration::from_millis(longest));
        let original = reports.iter().find_map(|report| report.original);
        if let Some(original) = original.filter(|_| self.judge.restore().is_some()) {
            self.judge.original.get_or_init(|| original);
        }
        !peers.is_empty()
    }

    /// Tells the peers that this restored cluster stops. The original may not know their addresses.
    async fn announce(&self, seniority: &mut Seniority) {
        let end = Instant::now() + ANNOUNCED_FOR;
        while self.exchange_reports(seniority) && Instant::now() < end {
            sleep(PAUSE).await;
        }
    }

    fn ask(&self, peer: NodeId, address: String, question: Question) -> JoinHandle<()> {
        let (transport, inbox) = (self.reports.foundings(), self.inbox.clone());
        let judge = self.judge.clone();
        let claims_no_service = question.claim.is_some_and(|claim| claim.served_millis == 0);
        tokio::spawn(async move {
            let Some(answer) = transport.ask(peer, &address, question).await else { return };
            // The node has found a leader meanwhile, whose cluster may have been serving all the time.
            let is_outdated = claims_no_service && judge.has_leader();
            if !is_outdated {
                inbox.send(News::Answered { peer, address, answer });
            }
        })
    }
}
