//! Messages, snapshots and stored state as serde reads them, here from postcard. A core gets all that is accepted.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Choices;
use super::hostile::{ME, TargetServer, entries, membership};
use crate::raft::Raft;
use crate::types::{
    Config, Envelope, HardState, Input, Instant, LogIndex, Membership, Message, NodeId, Recovered, RecoveredLog,
    SnapshotId, SnapshotMeta, SnapshotReceived, Term, Write, WriteSeq,
};

/// Deserialises values that `data` holds or damages. Messages and snapshots go to the server of
/// [`hostile`](super::hostile()), which must keep its promises. Writes go to a log, from which another server starts.
///
/// Returns whether a value was accepted.
pub fn serialized(data: &[u8]) -> bool {
    let mut choices = Choices::new(data);
    let mut server = TargetServer::new(&mut choices);
    let mut log = RecoveredLog::default();
    let mut good = false;
    while !choices.is_over() {
        let accepted = match choices.between(0, 7) {
            0..=2 => message(&mut server, &mut choices),
            3 => snapshot(&mut server, &mut choices),
            4 => write(&mut log, &mut choices),
            5 => restart(&log, &mut choices),
            _ => {
                server.act(&mut choices);
                None
            }
        };
        good |= accepted.is_some();
        server.settle();
    }
    good
}

/// Deserialises either raw input, or the bytes of `value` with a few changes. Raw input alone would not get past the
/// checksums of entries.
fn read_near<T>(value: &T, choices: &mut Choices<'_>) -> Option<T>
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let mut bytes = postcard::to_vec(value).expect("every value can be serialised");
    if choices.chance(1, 4) {
        bytes = choices.bytes(255).to_vec();
    }
    for _ in 0..choices.between(0, 3) {
        let at = choices.pick(bytes.len());
        let end = bytes.len().min(at + choices.pick(3));
        bytes.splice(at..end, choices.bytes(10).iter().copied());
    }
    let read: T = postcard::from_bytes(&bytes).ok()?;
    let again = postcard::to_vec(&read).expect("every value can be serialised");
    assert_eq!(postcard::from_bytes(&again).as_ref(), Ok(&read), "what was accepted can be passed on");
    Some(read)
}

fn message(server: &mut TargetServer, choices: &mut Choices<'_>) -> Option<()> {
    let envelope: Envelope = read_near(&server.message(choices), choices)?;
    if let Message::AppendEntries(append) = &envelope.body {
        assert!(append.entries.first_index().is_none_or(|first| first == append.prev_log.index.next()), "{append:?}");
    }
    server.step(Input::Message(envelope));
    Some(())
}

fn snapshot(server: &mut TargetServer, choices: &mut Choices<'_>) -> Option<()> {
    let meta = SnapshotMeta { last: server.log_id(choices), membership: membership(choices) };
    let term = Term(choices.number(meta.last.term.0));
    let received = read_near(&SnapshotReceived { from: NodeId(2), term, epoch: 1, meta, id: SnapshotId(0) }, choices)?;
    let SnapshotMeta { last, membership } = &received.meta;
    assert!(last.term <= received.term && last.index > LogIndex::ZERO, "{received:?}");
    assert_eq!(Membership::decode(&membership.encode()).as_ref(), Ok(membership));
    server.step(Input::SnapshotReceived(received));
    Some(())
}

/// A log that has accepted a write is one from which a server can start.
fn write(log: &mut RecoveredLog, choices: &mut Choices<'_>) -> Option<()> {
    let current_term = Term(choices.number(log.hard_state.current_term.0));
    let write = Write {
        seq: WriteSeq(1),
        hard_state: choices.flip().then_some(HardState { current_term, voted_for: None }),
        log_start: choices.chance(1, 4).then(|| SnapshotMeta { last: log.last(), membership: membership(choices) }),
        truncate_from: choices.chance(1, 4).then(|| LogIndex(choices.number(log.last_index.0))),
        entries: entries(choices, log.last()),
    };
    let mut advanced = log.clone();
    advanced.advance(&read_near(&write, choices)?).ok()?;
    *log = advanced;
    // A store takes terms beyond the limit, because it marks deleted groups with one.
    assert_eq!(start(recovered(log)).is_some(), log.hard_state.current_term <= Term::MAX, "{log:?}");
    Some(())
}

fn restart(log: &RecoveredLog, choices: &mut Choices<'_>) -> Option<()> {
    start(read_near(&recovered(log), choices)?)
}

fn recovered(log: &RecoveredLog) -> Recovered {
    log.clone().into_recovered(Membership::of_voters([ME]), log.log_start.index, None)
}

/// Starts a server, unless it refuses `recovered`, and lets it stand for election.
fn start(recovered: Recovered) -> Option<()> {
    let mut raft = Raft::new(Config::new(ME, 0), recovered, Instant(0)).ok()?;
    for second in 1..=4 {
        let now = Instant::from_millis(second * 1000);
        raft.step(now, Input::Wake);
        if let Some(write) = raft.take_output().write {
            raft.step(now, Input::Persisted(write.seq));
        }
        raft.check_invariants();
    }
    Some(())
}
