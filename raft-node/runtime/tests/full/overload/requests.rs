//! Floods of requests through a node's handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use raft_core::{Entries, EntryKind, LogIndex};
use raft_node_runtime::{
    Consistency, Outcome, Proposal, ReadRequest, Replies, ReplySink, RequestError, Responder, StateMachine, Work,
};
use testkit::machines::{Counter, Gated};
use testkit::nodes::{Nodes, ONE, elected};
use testkit::{eventually, soon};

/// Counts outcomes.
#[derive(Default)]
struct Answered(AtomicU64);

impl ReplySink for Answered {
    fn reply(&self, _token: u64, _outcome: Outcome<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn flush(&self) {}
}

/// These reads wait for entries that the state machine has not even been handed. They piled up without limit.
#[tokio::test]
async fn reads_are_refused_when_too_many_wait_for_a_machine_that_is_far_behind() {
    // More than the entry in which the node records itself, which may or may not be applied before the gate closes.
    const ROOM: usize = 1000;
    let (nodes, machine) = (Nodes::quic([]), Gated::counter());
    let probe = machine.probe();
    let builder = nodes.raft_builder(ONE, machine).tune(|config| config.max_unapplied_bytes = ROOM);
    let raft = nodes.start_raft_from(ONE, builder).await;
    elected(&raft).await;
    probe.applying.close();
    let answered = Arc::new(Answered::default());
    let responder = || Responder::new(answered.clone(), 0);
    raft.propose_batch((0..2).map(|_| Proposal { command: vec![0; ROOM].into(), responder: responder() }).collect());
    eventually("both are committed", async || raft.status().await.expect("it runs").unapplied_bytes >= 2 * ROOM).await;
    let read = |consistency| ReadRequest { query: Bytes::new(), consistency, responder: responder() };
    for consistency in [Consistency::Linearizable, Consistency::Stale] {
        // The stale reads are taken although the others have reached the limit.
        raft.read_batch((0..1 << 17).map(|_| read(consistency)).collect());
        let one_more = || soon("the refusal", raft.read("", consistency));
        let at_once = if consistency == Consistency::Stale { None } else { Some(one_more().await) };
        // Unlike a status, this is answered only at the end of a turn: by then the reads are confirmed, or queued.
        let command = soon("the refusal", raft.propose("x")).await;
        assert!(matches!(command, Err(RequestError::Busy { .. })), "{command:?}");
        for refused in at_once.into_iter().chain([one_more().await]) {
            assert!(matches!(refused, Err(RequestError::Busy { .. })), "{consistency:?}: {refused:?}");
        }
        assert_eq!(answered.0.load(Ordering::Relaxed), 0, "{consistency:?}");
    }
    let by_lease = soon("the refusal", raft.read("", Consistency::Lease)).await;
    assert!(matches!(by_lease, Err(RequestError::Busy { .. })), "{by_lease:?}");
    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Stale] {
        raft.read_batch(vec![read(consistency), read(consistency)]);
    }
    raft.status().await.expect("it runs");
    assert_eq!(answered.0.swap(0, Ordering::Relaxed), 6, "whole batches are refused, too");
    probe.applying.open();
    eventually("all are answered", async || answered.0.load(Ordering::Relaxed) >= (2 << 17) + 2).await;
    soon("a read", raft.read("", Consistency::Linearizable)).await.expect("it is served");
}

#[tokio::test]
async fn a_flood_of_requests_does_not_stop_the_clock() {
    let nodes = Nodes::quic([]);
    let raft = nodes.start_raft(ONE, Counter::default()).await;
    let flooding = Arc::new(Answered::default());
    let flood = std::thread::spawn({
        let (raft, answered) = (raft.clone(), flooding.clone());
        move || {
            let (start, mut sent) = (Instant::now(), 0_u64);
            while start.elapsed() < Duration::from_secs(4) {
                // Enough that the loop finds something whenever it looks, and not so much that memory runs out.
                if sent - answered.0.load(Ordering::Relaxed) < 100_000 {
                    for _ in 0..100 {
                        let responder = Responder::new(answered.clone(), 0);
                        raft.propose_batch(vec![Proposal { command: Bytes::new(), responder }]);
                    }
                    sent += 100;
                }
            }
        }
    });
    let elected = tokio::time::timeout(Duration::from_secs(3), raft.leader().wait_for(Option::is_some)).await.is_ok();
    flood.join().expect("no panic");
    assert!(elected, "no leader during the flood");
    nodes.stop(ONE).await;
    assert_eq!(raft.propose("late").await, Err(RequestError::ShuttingDown));
}

/// Fails at the command `fail`, and counts the queries that it gets after that.
struct Failing {
    applied: LogIndex,
    failed: bool,
    asked: Arc<AtomicU64>,
}

impl StateMachine for Failing {
    type Error = std::io::Error;

    fn applied(&self) -> LogIndex {
        self.applied
    }

    fn is_prompt(&self, _work: Work<'_>) -> bool {
        true
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Self::Error> {
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Command) {
            if entry.payload == b"fail" {
                self.failed = true;
                return Err(std::io::Error::other("as asked"));
            }
            replies.push(b"");
        }
        self.applied = entries.last_index().unwrap_or(self.applied);
        Ok(())
    }

    fn query(&mut self, _query: &[u8], _answer: &mut BytesMut) -> Result<(), Self::Error> {
        self.asked.fetch_add(u64::from(self.failed), Ordering::Relaxed);
        Ok(())
    }
}

#[tokio::test]
async fn a_state_machine_that_failed_is_not_asked_again() {
    for _ in 0..5 {
        let asked = Arc::new(AtomicU64::new(0));
        let machine = Failing { applied: LogIndex::ZERO, failed: false, asked: asked.clone() };
        let nodes = Nodes::quic([]);
        let raft = nodes.start_raft(ONE, machine).await;
        elected(&raft).await;
        let write = tokio::spawn({
            let raft = raft.clone();
            async move { raft.propose("fail").await }
        });
        let answered = Arc::new(Answered::default());
        let mut sent = 0;
        while !write.is_finished() {
            // One of the reads arrives in the very turn of the loop in which the command is applied.
            if sent - answered.0.load(Ordering::Relaxed) < 100 {
                let responder = Responder::new(answered.clone(), 0);
                let consistency = Consistency::Linearizable;
                raft.read_batch(vec![ReadRequest { query: Bytes::new(), consistency, responder }]);
                sent += 1;
            }
            tokio::task::yield_now().await;
        }
        assert!(write.await.expect("no panic").is_err());
        let error = raft.stopped().await.expect_err("it failed").to_string();
        assert!(error.contains("as asked"), "{error}");
        assert_eq!(asked.load(Ordering::Relaxed), 0, "asked after it had failed");
    }
}
