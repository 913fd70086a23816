//! Each call has the same result at a node with a copy, at a node without one, and from a `Remote`.

use std::io::Read;
use std::path::Path;

use raft_core::LogIndex;
use raft_node_replica::{
    AppError, DiskApp, Queries, Record, Remote, RemoteChanges, RemoteOptions, SnapshotWriter, VerifyError,
};
use serde::{Deserialize, Serialize};

use crate::Shard;
use crate::tests::*;

const MISSING: ShardId = ShardId(8);
const DELETED: ShardId = ShardId(9);
const MIB: usize = 1 << 20;

/// Answers with what it is told to. It keeps no state, so the order of the cases does not matter.
#[derive(Default, Serialize, Deserialize)]
struct Echo;

/// A command or a query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Ask {
    /// For a result of so many bytes.
    Bytes(usize),
    /// For one byte from `query`, and for two from `background_query`.
    Slow,
    Panic,
    SlowPanic,
    Padded(String),
    Nested(Box<Ask>),
    Needs(u32),
    Unencodable(#[serde(serialize_with = "fail_to_encode")] ()),
    Undecodable(#[serde(deserialize_with = "fail_to_decode")] ()),
    PanicsInDecoder(#[serde(deserialize_with = "panic_in_decoder")] ()),
    UnencodableResult,
    UndecodableResult,
}

/// A reply or an answer.
#[derive(Serialize, Deserialize)]
enum Told {
    Text(String),
    Unencodable(#[serde(serialize_with = "fail_to_encode")] ()),
    Undecodable(#[serde(deserialize_with = "fail_to_decode")] ()),
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn fail_to_encode<S: serde::Serializer>((): &(), _: S) -> Result<S::Ok, S::Error> {
    Err(serde::ser::Error::custom("on purpose"))
}

fn fail_to_decode<'a, D: serde::Deserializer<'a>>(_: D) -> Result<(), D::Error> {
    Err(serde::de::Error::custom("on purpose"))
}

fn panic_in_decoder<'a, D: serde::Deserializer<'a>>(_: D) -> Result<(), D::Error> {
    panic!("on purpose")
}

fn text(bytes: usize) -> Told {
    Told::Text("x".repeat(bytes))
}

fn padded(bytes: usize) -> Ask {
    Ask::Padded("x".repeat(bytes))
}

fn nested(depth: usize) -> Ask {
    (0..depth).fold(Ask::Slow, |inner, _| Ask::Nested(Box::new(inner)))
}

fn echo(ask: &Ask) -> Told {
    match ask {
        Ask::Bytes(bytes) => text(*bytes),
        Ask::Panic => panic!("on purpose"),
        Ask::UnencodableResult => Told::Unencodable(()),
        Ask::UndecodableResult => Told::Undecodable(()),
        _ => text(1),
    }
}

fn echo_in_background(ask: &Ask) -> Option<Box<dyn FnOnce() -> Told + Send>> {
    match ask {
        Ask::Slow => Some(Box::new(|| text(2))),
        Ask::SlowPanic => Some(Box::new(|| panic!("on purpose"))),
        _ => None,
    }
}

fn needs(ask: &Ask) -> u32 {
    if let Ask::Needs(version) = ask { *version } else { 0 }
}

impl App for Echo {
    type Command = Ask;
    type Reply = Told;

    fn needs(command: &Ask) -> u32 {
        needs(command)
    }

    fn apply(&mut self, command: Ask) -> Told {
        echo(&command)
    }

    fn checksum(&self) -> Option<u64> {
        Some(0)
    }
}

impl Queries for Echo {
    type Query = Ask;
    type Answer = Told;

    fn query(&self, query: Ask) -> Told {
        echo(&query)
    }

    fn background_query(&self, query: &Ask) -> Option<Box<dyn FnOnce() -> Told + Send>> {
        echo_in_background(query)
    }
}

/// The same on a disk. It has no checksum.
struct DiskEcho(DiskCounter);

impl DiskApp for DiskEcho {
    type Command = Ask;
    type Reply = Told;

    fn needs(command: &Ask) -> u32 {
        needs(command)
    }

    fn begin(&mut self) -> Result<(), AppError> {
        self.0.begin()
    }

    fn apply(&mut self, _: LogIndex, command: Ask) -> Result<Told, AppError> {
        Ok(echo(&command))
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        self.0.commit(records)
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        self.0.records()
    }

    fn sync(&mut self) -> Result<(), AppError> {
        self.0.sync()
    }

    fn snapshot(&self) -> Result<SnapshotWriter, AppError> {
        self.0.snapshot()
    }

    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError> {
        self.0.restore(data)
    }
}

impl Queries for DiskEcho {
    type Query = Ask;
    type Answer = Told;

    fn query(&self, query: Ask) -> Told {
        echo(&query)
    }

    fn background_query(&self, query: &Ask) -> Option<Box<dyn FnOnce() -> Told + Send>> {
        echo_in_background(query)
    }
}

trait Echoing: Replicated<Command = Ask, Reply = Told, State: Queries<Query = Ask, Answer = Told>> {}

impl<A: Replicated<Command = Ask, Reply = Told, State: Queries<Query = Ask, Answer = Told>>> Echoing for A {}

#[derive(Clone, Debug)]
enum Call {
    Submit(Ask),
    SubmitWithIndex(Ask),
    Query(Ask),
    QueryWithIndex(Ask),
    /// Reads the change of a command that follows the call.
    Changes,
    /// Reads the first change after the index of the shard's last command.
    ChangesAfter,
    /// Reads after an index that the shard has not reached.
    ChangesBeyondTheEnd,
    Verify,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Bytes(usize),
    Verified,
    NotCompared,
    Refused,
    ReplyLost,
    Missed,
    /// No case expects one of the other errors.
    Other,
}

impl From<ReplicaError> for Outcome {
    fn from(error: ReplicaError) -> Self {
        match error {
            ReplicaError::Refused(_) => Outcome::Refused,
            ReplicaError::ReplyLost(_) => Outcome::ReplyLost,
            ReplicaError::Missed { .. } => Outcome::Missed,
            error => {
                eprintln!("{error}");
                Outcome::Other
            }
        }
    }
}

impl From<Told> for Outcome {
    fn from(told: Told) -> Self {
        if let Told::Text(text) = told { Outcome::Bytes(text.len()) } else { Outcome::Other }
    }
}

async fn next_reply<Q, T>(mut changes: RemoteChanges<Ask, Told, Q, T>) -> Result<Outcome, ReplicaError> {
    Ok(changes.next().await?.reply.map_or(Outcome::Other, Outcome::from))
}

/// Makes a `$call` of a `$shard`, which is a [`Shard`] or a [`Remote`]. The two have no common trait.
macro_rules! make {
    ($shard:expr, $call:expr) => {
        match $call {
            Call::Submit(ask) => $shard.submit(ask).await?.into(),
            Call::SubmitWithIndex(ask) => $shard.submit_with_index(ask).await?.1.into(),
            Call::Query(ask) => $shard.query(ask).await?.into(),
            Call::QueryWithIndex(ask) => $shard.query_with_index(ask).await?.1.into(),
            Call::Changes => {
                let changes = $shard.changes().await?;
                $shard.submit(Ask::Bytes(3)).await?;
                next_reply(changes).await?
            }
            Call::ChangesAfter => {
                let (submitted, _) = $shard.submit_with_index(Ask::Bytes(4)).await?;
                let (read, _) = $shard.query_with_index(Ask::Bytes(0)).await?;
                assert!(read >= submitted);
                $shard.submit(Ask::Bytes(5)).await?;
                next_reply($shard.changes_after(read)).await?
            }
            Call::ChangesBeyondTheEnd => next_reply($shard.changes_after(LogIndex::MAX)).await?,
            Call::Verify => unreachable!("only a node verifies"),
        }
    };
}

async fn at_node<A: Echoing>(shard: Shard<A>, call: Call) -> Result<Outcome, ReplicaError> {
    if !matches!(call, Call::Verify) {
        return Ok(make!(shard, call));
    }
    match shard.verify().await {
        Ok(_) => Ok(Outcome::Verified),
        Err(VerifyError::NotCompared { .. }) => Ok(Outcome::NotCompared),
        Err(VerifyError::Replica(error)) => Err(error),
        Err(_) => Ok(Outcome::Other),
    }
}

async fn at_remote(shard: Remote<Ask, Told, Ask, Told>, call: Call) -> Result<Outcome, ReplicaError> {
    Ok(make!(shard, call))
}

/// Makes a `call`, up to three times: a change of the leader rightly leaves the outcome of a command in transit unknown.
async fn despite_elections<F>(call: impl Fn() -> F) -> Result<Outcome, ReplicaError>
where
    F: Future<Output = Result<Outcome, ReplicaError>>,
{
    for _ in 0..2 {
        match call().await {
            Err(ReplicaError::OutcomeUnknown(why)) => eprintln!("{why}"),
            outcome => return outcome,
        }
    }
    call().await
}

/// Each case has a name, since its call may be too long to be printed.
type Case = (&'static str, ShardId, Call, Outcome);

fn cases(verified: Outcome) -> Vec<Case> {
    use Outcome::{Bytes, Missed, Refused, ReplyLost};
    let commands = [
        ("a command", Ask::Bytes(7), Bytes(7)),
        ("a command of 1 MiB", padded(MIB), Bytes(1)),
        ("a command of 8 MiB", padded(8 * MIB), Refused),
        ("a command of 100 levels", nested(100), Bytes(1)),
        ("a command of 101 levels", nested(101), Refused),
        ("a command that needs a newer version", Ask::Needs(1), Refused),
        ("an unencodable command", Ask::Unencodable(()), Refused),
        ("an undecodable command", Ask::Undecodable(()), Refused),
        ("a command whose decoder panics", Ask::PanicsInDecoder(()), Refused),
        ("an unencodable reply", Ask::UnencodableResult, ReplyLost),
        ("an undecodable reply", Ask::UndecodableResult, ReplyLost),
    ];
    let queries = [
        ("a query", Ask::Bytes(7), Bytes(7)),
        ("a slow query", Ask::Slow, Bytes(2)),
        ("a query that panics", Ask::Panic, Refused),
        ("a slow query that panics", Ask::SlowPanic, Refused),
        ("a query of 63 KiB", padded(63 << 10), Bytes(1)),
        ("a query of 64 KiB", padded(64 << 10), Refused),
        ("a query of 100 levels", nested(100), Bytes(1)),
        ("a query of 101 levels", nested(101), Refused),
        ("an unencodable query", Ask::Unencodable(()), Refused),
        ("an undecodable query", Ask::Undecodable(()), Refused),
        ("a query whose decoder panics", Ask::PanicsInDecoder(()), Refused),
        ("an answer of 1 MiB", Ask::Bytes(MIB), Bytes(MIB)),
        ("an answer of 32 MiB", Ask::Bytes(32 * MIB), Refused),
        ("an unencodable answer", Ask::UnencodableResult, Refused),
        ("an undecodable answer", Ask::UndecodableResult, Refused),
    ];
    let mut cases = vec![
        ("the changes", SHARD, Call::Changes, Bytes(3)),
        ("the changes after an index", SHARD, Call::ChangesAfter, Bytes(5)),
        ("the changes beyond the end", SHARD, Call::ChangesBeyondTheEnd, Missed),
        ("a verification", SHARD, Call::Verify, verified),
    ];
    for (name, ask, outcome) in commands {
        cases.extend([Call::Submit, Call::SubmitWithIndex].map(|call| (name, SHARD, call(ask.clone()), outcome)));
    }
    for (name, ask, outcome) in queries {
        cases.extend([Call::Query, Call::QueryWithIndex].map(|call| (name, SHARD, call(ask.clone()), outcome)));
    }
    for (name, shard) in [("a missing shard", MISSING), ("a deleted shard", DELETED)] {
        let asking =
            [Call::Submit, Call::SubmitWithIndex, Call::Query, Call::QueryWithIndex].map(|call| call(Ask::Slow));
        let calls = asking.into_iter().chain([Call::Changes, Call::ChangesBeyondTheEnd, Call::Verify]);
        cases.extend(calls.map(|call| (name, shard, call, Refused)));
    }
    cases
}

/// Makes each call at the two nodes with a copy, one of which leads, at the node without one, and from a `Remote`.
async fn check<A: Echoing>(builder: fn() -> ShardsBuilder<A>, cases: Vec<Case>) {
    let serving = move |_| builder().timeout(TIMEOUT).keep_changes(MIB).serve_clients(|_, _, _| true);
    let cluster = start_with(3, serving).await;
    let first = node(&cluster, NodeId(1));
    let (holders, others) = create(&first, SHARD, 2).await;
    first.create(DELETED, 3).await.unwrap();
    first.delete(DELETED).await.unwrap();
    settled(&cluster).await;
    all_have_copies(&cluster, &holders).await;
    let remote = cluster.remote_with("web", RemoteOptions::default().timeout(TIMEOUT)).await.unwrap();

    let mut wrong = Vec::new();
    for (name, shard, call, expected) in cases {
        let mut outcomes = Vec::new();
        for (way, id) in [("with a copy", holders[0]), ("with a copy", holders[1]), ("without a copy", others[0])] {
            outcomes.push((way, despite_elections(|| at_node(node(&cluster, id).shard(shard), call.clone())).await));
        }
        if !matches!(call, Call::Verify) {
            outcomes
                .push(("from a `Remote`", despite_elections(|| at_remote(remote.shard(shard), call.clone())).await));
        }
        for (way, outcome) in outcomes {
            let outcome = outcome.unwrap_or_else(Outcome::from);
            if outcome != expected {
                wrong.push(format!("{name}, {way}: {outcome:?}, and not {expected:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

fn in_memory() -> ShardsBuilder<Echo> {
    Shards::builder(|_| Echo)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_call_of_an_app_has_the_same_result_for_all_callers() {
    check(in_memory, cases(Outcome::Verified)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_call_of_a_disk_app_has_the_same_result_for_all_callers() {
    let builder = || Shards::on_disk(|_, dir: &Path| DiskCounter::open(dir).map(DiskEcho));
    check(builder, cases(Outcome::NotCompared)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_that_is_too_long_to_be_sent_is_lost_everywhere() {
    check(in_memory, vec![("a reply of 70 MiB", SHARD, Call::Submit(Ask::Bytes(70 * MIB)), Outcome::ReplyLost)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_answer_each_others_queries_without_admitting_a_client() {
    for (answers, expected) in [(true, Outcome::Bytes(2)), (false, Outcome::Refused)] {
        let builder = move |_| {
            let builder = in_memory().timeout(TIMEOUT).keep_changes(MIB);
            if answers { builder.answer_queries() } else { builder }
        };
        let cluster = start_with(2, builder).await;
        create(&node(&cluster, NodeId(1)), SHARD, 1).await;
        for id in [1, 2].map(NodeId) {
            let outcome = at_node(node(&cluster, id).shard(SHARD), Call::Query(Ask::Slow)).await;
            assert_eq!(outcome.unwrap_or_else(Outcome::from), expected);
        }
        let admin = cluster.remote("admin").await.unwrap();
        for call in [Call::Query(Ask::Slow), Call::Submit(Ask::Slow), Call::Changes] {
            assert_eq!(at_remote(admin.shard(SHARD), call).await.unwrap_or_else(Outcome::from), Outcome::Refused);
        }
        eventually("the admin gets a snapshot", async || admin.client().snapshot(NodeId(1), TIMEOUT).await).await;
    }
}
