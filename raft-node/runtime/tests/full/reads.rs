//! Reads that reach a node in batches.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::Lease;
use raft_node_runtime::{Consistency, Outcome, Raft, ReadRequest, ReplySink, Responder};
use testkit::eventually;
use testkit::machines::Gated;
use testkit::nodes::{IDS, Nodes};
use tokio::sync::mpsc;

/// A read's token is its position here.
const KINDS: [Consistency; 3] = [Consistency::Linearizable, Consistency::Lease, Consistency::Stale];

/// Reports the token of each read, and whether it was answered.
struct Reports(mpsc::UnboundedSender<(u64, bool)>);

impl ReplySink for Reports {
    fn reply(&self, token: u64, outcome: Outcome<'_>) {
        self.0.send((token, matches!(outcome, Outcome::Answered { .. }))).expect("the test listens");
    }

    fn flush(&self) {}
}

/// Asks for nine batches of two reads, one for each pair of kinds. Returns how many of each kind are answered.
async fn answered(raft: &Raft) -> [usize; 3] {
    let (reports, mut outcomes) = mpsc::unbounded_channel();
    let sink = Arc::new(Reports(reports));
    for pair in (0..3).flat_map(|first| [0, 1, 2].map(|second| [first, second])) {
        let read = |kind: usize| {
            let responder = Responder::new(sink.clone(), kind as u64);
            ReadRequest { query: Bytes::new(), consistency: KINDS[kind], responder }
        };
        raft.read_batch(pair.map(read).into());
    }
    let mut answered = [0; 3];
    for _ in 0..18 {
        let (kind, is_answered) = outcomes.recv().await.expect("the sink is still there");
        answered[kind as usize] += usize::from(is_answered);
    }
    answered
}

/// A batch of one kind is passed on as a whole. No read may be less fresh for the company that it keeps.
#[tokio::test]
async fn a_leader_that_is_cut_off_answers_each_read_of_a_batch_by_its_own_consistency() {
    let nodes = Nodes::here(IDS);
    for id in IDS {
        let builder = nodes.raft_builder(id, Gated::counter().prompt());
        nodes.start_raft_from(id, builder.tune(|config| config.lease = Some(Lease { drift_per_mille: 100 }))).await;
    }
    eventually("reads are answered by the lease", async || {
        nodes.network().heal_all();
        let leader = nodes.rafts().leader().await;
        // A leader that has just had a read confirmed has a lease.
        if leader.read("", Consistency::Linearizable).await.is_err() {
            return false;
        }
        nodes.network().isolate(leader.id());
        let [by_majority, by_lease, stale] = answered(&leader).await;
        assert_eq!((by_majority, stale), (0, 6));
        // The linearizable reads have failed, so it has stepped down.
        assert_eq!(answered(&leader).await, [0, 0, 6]);
        // Otherwise the machine has paused for as long as a lease lasts.
        by_lease == 6
    })
    .await;
    nodes.stop_all().await;
}
