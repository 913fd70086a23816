//! The store beside a model that keeps a copy of all keys for each revision.

mod full;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use raft_core::{EntryKind, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Term};
use raft_node_api::{Replies, StateMachine as _, Work};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use testkit::eventually_blocking;

use crate::backend::{Reach, Tag, deleted_keys_passed};
use crate::base::feed::Detail;
use crate::base::identity::{HISTORY, NEW};
use crate::base::readers::{Halt, LongRead};
use crate::commands::{
    Alarm, Change, ChangeId, ChangeSlice, Changes, Command, Compare, Cost, Failure, Field, KeyRange, KeyValue, Lease,
    MAX_OPERATIONS, Op, OpReply, Phase, Put, Query, Range, RangeReply, Reading, Relation, Response, State, Txn,
    TxnReply, change_bytes, decode, encode,
};
use crate::store::testing::open;
use crate::{Answer, Command as NativeCommand, Import, KvStore, Query as NativeQuery, Reply};

/// A store with its log.
pub(super) struct Node {
    pub(super) store: KvStore,
    dir: TempDir,
    pub(super) log: Vec<Bytes>,
}

impl Node {
    pub(super) fn new() -> Node {
        let dir = tempfile::tempdir().unwrap();
        Node { store: open(dir.path()), dir, log: Vec::new() }
    }

    pub(super) fn with_history() -> Node {
        let mut node = Node::new();
        node.write::<()>(&Command::Enable { is_new: true }).unwrap();
        node
    }

    pub(super) fn replay(&mut self, is_wanted: bool) -> Bytes {
        let (first, mut replies) = (self.store.applied().next(), Replies::new(is_wanted));
        if let Some(entries) = Segment::pack(first, Term(1), EntryKind::Command, &self.log[first.0 as usize - 1..]) {
            self.store.apply(&entries.into(), &mut replies).unwrap();
        }
        Bytes::copy_from_slice(replies.get(0).unwrap_or_default())
    }

    pub(super) fn apply(&mut self, command: Bytes) -> Bytes {
        self.log.push(command);
        self.replay(true)
    }

    pub(super) fn write<T: DeserializeOwned>(&mut self, command: &Command) -> Result<T, Failure> {
        decode::<Response<T>>(&self.apply(encode(command))).unwrap().result
    }

    pub(super) fn put(&mut self, key: &'static str, lease: i64) {
        self.write::<TxnReply>(&Command::Put(Put { lease, ..Put::new(key, "value") })).unwrap();
    }

    /// As the node asks: first on its loop, and then on the applier's thread.
    pub(super) fn ask<T: DeserializeOwned>(&mut self, query: &Query) -> Result<T, Failure> {
        let (query, mut answer) = (encode(query), BytesMut::new());
        if !self.store.query_promptly(&query, &mut answer).unwrap() {
            self.store.query(&query, &mut answer).unwrap();
        }
        decode::<Response<T>>(&answer).unwrap().result
    }

    fn is_prompt(&self, command: &Command) -> bool {
        let entries = Segment::pack(self.store.applied().next(), Term(1), EntryKind::Command, &[encode(command)]);
        self.store.is_prompt(Work::Apply(&entries.unwrap().into()))
    }

    fn answers_promptly(&mut self, query: &Query) -> bool {
        self.store.query_promptly(&encode(query), &mut BytesMut::new()).unwrap()
    }

    pub(super) fn cost(&mut self, txn: &Txn) -> Result<Cost, Failure> {
        self.ask(&Query::Cost { txn: txn.clone(), is_brief: false })
    }

    /// Puts the keys `prefix` and a number, a hundred at a time.
    pub(super) fn fill(&mut self, prefix: u8, count: u16, value: &[u8]) {
        for numbers in (0..count).collect::<Vec<_>>().chunks(100) {
            let put = |number: &u16| Op::Put(Put::new(numbered(prefix, *number), value.to_vec()));
            self.write::<TxnReply>(&Command::Txn(all(numbers.iter().map(put).collect()))).unwrap();
        }
    }

    pub(super) fn state(&mut self) -> State {
        self.ask(&Query::State).unwrap()
    }

    pub(super) fn read(&mut self, range: &Range) -> Result<RangeReply, Failure> {
        let (mut reading, mut continues) = (Reading::new(range.clone()), false);
        while let Some(range) = reading.rest().cloned() {
            reading.add(self.ask(&Query::Slice { range, continues })?);
            continues = true;
        }
        Ok(reading.finish())
    }

    /// Has the store hand a transaction over, as to another thread. The store cannot be closed until that is dropped.
    pub(super) fn hand_over(&mut self, txn: &Txn) -> Result<Box<dyn LongRead>, Failure> {
        let (sender, read) = std::sync::mpsc::channel();
        let monitor = self.store.monitor();
        let ticket = monitor.readers().enter(Box::new(move |read| sender.send(read).unwrap()));
        self.ask::<()>(&Query::View { txn: txn.clone(), wants_counts: true, ticket: ticket.number })?;
        Ok(read.try_recv().unwrap())
    }

    /// Reads a transaction from a view of the present revision. It calls `between` before the read, and between its steps.
    pub(super) fn long_txn(&mut self, txn: &Txn, mut between: impl FnMut(&mut Node)) -> Result<TxnReply, Failure> {
        let read = self.hand_over(txn)?;
        between(self);
        let outcome = read.txn(&mut |_, _| {
            between(self);
            true
        });
        outcome.map_err(refusal)
    }

    /// The same for a range.
    pub(super) fn long_range(
        &mut self,
        range: &Range,
        mut between: impl FnMut(&mut Node),
    ) -> Result<RangeReply, Failure> {
        let read = self.hand_over(&Txn::of(Op::Range(range.clone())))?;
        between(self);
        let mut items = Vec::new();
        let outcome = read.range(&mut items, &mut |_, _| {
            between(self);
            true
        });
        outcome.map(|reply| RangeReply { items, ..reply }).map_err(refusal)
    }

    pub(super) fn keys(&mut self) -> Vec<Bytes> {
        self.read(&Range::of(KeyRange::ALL)).unwrap().items.into_iter().map(|item| item.key).collect()
    }

    pub(super) fn changes(&mut self, keys: &KeyRange, from: i64) -> Result<Vec<Change>, Failure> {
        let (mut all, mut from) = (Vec::new(), ChangeId::first_of(from));
        while from.revision <= self.state().revision {
            let query = Query::ChangeSlice { ranges: vec![keys.clone()], from, with_previous: true };
            let ChangeSlice { changes, next } = self.ask(&query)?;
            assert!(next > from && (next.number == 0 || next.revision == from.revision), "{from:?} to {next:?}");
            all.extend(changes);
            from = next;
        }
        Ok(all)
    }

    /// As clients of the native port read them.
    pub(super) fn whole_revisions(&mut self, keys: &KeyRange, mut from: i64) -> Vec<KeyValue> {
        let mut all = Vec::new();
        while from <= self.state().revision {
            let Changes { changes, next } = self.ask(&Query::Changes { keys: keys.clone(), from }).unwrap();
            assert!(next > from && changes.iter().all(|change| (from..next).contains(&change.current.mod_revision)));
            all.extend(changes.into_iter().map(|change| change.current));
            from = next;
        }
        all
    }

    pub(super) fn upgrade(&mut self) {
        self.write::<()>(&Command::Upgrade { cluster_id: 7 }).unwrap();
    }

    pub(super) fn sweep(&mut self, frees_space: bool) {
        while self.store.sweep(i64::MAX, frees_space).unwrap() {}
    }

    /// Has the store count one block of keys. Returns whether there was one.
    pub(super) fn count_block(&mut self) -> bool {
        self.store.count_block().unwrap()
    }

    /// Loses what is not flushed, and replays it without replies.
    pub(super) fn crash(mut self) -> Node {
        self.store.forget_buffer();
        let Node { store, dir, log } = self;
        drop(store);
        let mut node = Node { store: open(dir.path()), dir, log };
        node.replay(false);
        node
    }

    pub(super) fn snapshot(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.store.cut().unwrap().unwrap().write_to(&mut bytes).unwrap();
        bytes
    }

    pub(super) fn restored(log: Vec<Bytes>, snapshot: &[u8]) -> Node {
        let mut node = Node { log, ..Node::new() };
        node.restore(snapshot);
        node
    }

    /// Replaces the state by a snapshot that ends with the log.
    pub(super) fn restore(&mut self, snapshot: &[u8]) {
        let last = raft_core::LogId::new(Term(1), LogIndex(self.log.len() as u64));
        let meta = SnapshotMeta { last, membership: Membership::of_voters([NodeId(1)]) };
        self.store.restore(&meta, &mut &snapshot[..]).unwrap();
    }
}

fn refusal(halt: Halt) -> Failure {
    match halt {
        Halt::Refused(failure) => failure,
        halt => panic!("{halt:?}"),
    }
}

pub(super) fn numbered(prefix: u8, number: u16) -> Bytes {
    [&[prefix][..], &number.to_be_bytes()].concat().into()
}

pub(super) fn all(success: Vec<Op>) -> Txn {
    Txn { success, ..Txn::default() }
}

pub(super) fn delete(keys: KeyRange) -> Op {
    Op::Delete { keys, with_previous: false }
}

type Keys = BTreeMap<Bytes, KeyValue>;

/// `revisions[r]` are the keys at revision r.
struct Model {
    revisions: Vec<Keys>,
    changes: Vec<Change>,
    leases: Vec<i64>,
    compacted: i64,
}

fn read(keys: &Keys, range: &Range) -> RangeReply {
    let all: Vec<_> = keys.values().filter(|item| range.keys.contains(&item.key)).cloned().collect();
    let within = |revision, [least, most]: [i64; 2]| revision >= least && (most == 0 || revision <= most);
    let mut items: Vec<_> = all.iter().filter(|_| !range.count_only).cloned().collect();
    items.retain(|it| {
        within(it.mod_revision, range.mod_revisions) && within(it.create_revision, range.create_revisions)
    });
    items.sort_by(|a, b| if range.descending { range.sort_by.compare(b, a) } else { range.sort_by.compare(a, b) });
    let more = range.limit > 0 && items.len() > range.limit as usize;
    items.truncate(if more { range.limit as usize } else { usize::MAX });
    items.iter_mut().filter(|_| range.keys_only).for_each(|item| item.value.clear());
    RangeReply { items, more, count: all.len() as u64 }
}

fn holds(keys: &Keys, compare: &Compare) -> bool {
    let (number, value) = (compare.number, compare.bytes.clone());
    let operand = KeyValue {
        key: Bytes::new(),
        value,
        create_revision: number,
        mod_revision: number,
        version: number,
        lease: number,
    };
    let mut items = read(keys, &Range::of(compare.keys.clone())).items;
    let is_absent = items.is_empty();
    items.extend(is_absent.then(KeyValue::default));
    let mut orders = items.iter().map(|item| compare.field.compare(item, &operand));
    !(is_absent && compare.field == Field::Value)
        && orders.all(|order| match compare.relation {
            Relation::Equal => order.is_eq(),
            Relation::Greater => order.is_gt(),
            Relation::Less => order.is_lt(),
            Relation::NotEqual => order.is_ne(),
        })
}

impl Model {
    fn revision(&self) -> i64 {
        self.revisions.len().cast_signed() as i64 - 1
    }

    fn at(&self, revision: i64) -> Result<&Keys, Failure> {
        let revision = if revision == 0 { self.revision() } else { revision };
        let keys = self.revisions.get(revision as usize).ok_or(Failure::FutureRevision)?;
        if revision < self.compacted { Err(Failure::Compacted) } else { Ok(keys) }
    }

    fn txn(&mut self, txn: &Txn) -> Result<TxnReply, Failure> {
        let (mut keys, mut changes) = (self.at(0)?.clone(), Vec::new());
        let reply = self.run(txn, &mut keys, &mut changes)?;
        self.revisions.extend((!changes.is_empty()).then_some(keys));
        self.changes.extend(changes);
        Ok(reply)
    }

    fn run(&self, txn: &Txn, keys: &mut Keys, changes: &mut Vec<Change>) -> Result<TxnReply, Failure> {
        let (succeeded, next) =
            (txn.compare.iter().all(|compare| holds(self.at(0).unwrap(), compare)), self.revision() + 1);
        let mut replies = Vec::new();
        for op in txn.branch(succeeded) {
            let reply = match op {
                Op::Range(range) => {
                    OpReply::Range(read(if range.revision == 0 { keys } else { self.at(range.revision)? }, range))
                }
                Op::Txn(nested) => OpReply::Txn(self.run(nested, keys, changes)?),
                Op::Put(put) => {
                    let previous = keys.get(&put.key).cloned();
                    let old = || previous.clone().ok_or(Failure::KeyNotFound);
                    let current = KeyValue {
                        key: put.key.clone(),
                        value: if put.keeps_value { old()?.value } else { put.value.clone() },
                        create_revision: old().map_or(next, |old| old.create_revision),
                        mod_revision: next,
                        version: old().map_or(1, |old| old.version + 1),
                        lease: if put.keeps_lease { old()?.lease } else { put.lease },
                    };
                    (put.lease == 0 || self.leases.contains(&put.lease)).then_some(()).ok_or(Failure::LeaseNotFound)?;
                    keys.insert(put.key.clone(), current.clone());
                    changes.push(Change { current, previous: previous.clone() });
                    OpReply::Put { previous: previous.filter(|_| put.with_previous) }
                }
                Op::Delete { keys: range, with_previous } => {
                    let mut previous: Vec<_> =
                        keys.extract_if(.., |key, _| range.contains(key)).map(|(_, item)| item).collect();
                    let deleted = previous.len() as u64;
                    changes.extend(previous.iter().map(|item| Change {
                        current: KeyValue { key: item.key.clone(), mod_revision: next, ..KeyValue::default() },
                        previous: Some(item.clone()),
                    }));
                    previous.retain(|_| *with_previous);
                    OpReply::Delete { deleted, previous }
                }
            };
            replies.push((next - i64::from(changes.is_empty()), reply));
        }
        Ok(TxnReply { succeeded, replies })
    }

    fn revoke(&mut self, lease: i64) -> Result<(), Failure> {
        self.leases.remove(self.leases.iter().position(|it| *it == lease).ok_or(Failure::LeaseNotFound)?);
        let keys = self.at(0)?.values().filter(|item| item.lease == lease);
        let success =
            keys.map(|item| Op::Delete { keys: KeyRange::one(item.key.clone()), with_previous: false }).collect();
        self.txn(&Txn { success, ..Txn::default() }).map(drop)
    }
}

/// Makes requests whose revisions are near the current one.
struct Dice(SmallRng, i64);

impl Dice {
    fn one_in(&mut self, n: u32) -> bool {
        self.0.random_ratio(1, n)
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        *all.choose(&mut self.0).unwrap()
    }

    fn key(&mut self) -> Bytes {
        (0..self.pick(&[1, 1, 2, 2, 3])).map(|_| self.pick(&[0, 1, b'a', 0xff])).collect()
    }

    fn keys(&mut self) -> KeyRange {
        let end = [Bytes::new(), Bytes::from_static(&[0]), self.key()][self.pick(&[0, 0, 1, 2])].clone();
        KeyRange { start: self.key(), end }
    }

    fn revision(&mut self) -> i64 {
        (self.1 + 1 - self.0.random_range(0..60)).max(1)
    }

    fn field(&mut self) -> Field {
        self.pick(&[Field::Version, Field::CreateRevision, Field::ModRevision, Field::Value, Field::Lease])
    }

    fn lease(&mut self) -> i64 {
        self.pick(&[1, 2, -1, i64::MAX])
    }

    fn range(&mut self) -> Range {
        let mut seldom = |n| if self.one_in(n) { self.revision() } else { 0 };
        let (revision, mod_revisions, create_revisions) = (seldom(2), [seldom(9), seldom(9)], [seldom(9), seldom(9)]);
        let (limit, sort_by) = (self.pick(&[0, 0, 1, 3, 9]), if self.one_in(3) { self.field() } else { Field::Key });
        let (descending, keys_only, count_only) = (self.one_in(4), self.one_in(4), self.one_in(9));
        Range {
            keys: self.keys(),
            revision,
            limit,
            sort_by,
            descending,
            keys_only,
            count_only,
            mod_revisions,
            create_revisions,
        }
    }

    fn op(&mut self, depth: u32) -> Op {
        match self.0.random_range(0..16) {
            0 => Op::Delete {
                keys: if self.one_in(3) { self.keys() } else { KeyRange::one(self.key()) },
                with_previous: self.one_in(2),
            },
            1..4 if depth > 0 => Op::Range(self.range()),
            4..7 if depth < 3 => Op::Txn(self.txn(depth + 1)),
            _ => {
                let (keeps_value, keeps_lease, with_previous) = (self.one_in(12), self.one_in(12), self.one_in(2));
                let value =
                    vec![self.pick(&[1, 2, 3]); if keeps_value { 0 } else { self.pick(&[0, 1, 1, 1, 9, 9, 5000]) }]
                        .into();
                let lease = if !keeps_lease && self.one_in(5) { self.lease() } else { 0 };
                Op::Put(Put { key: self.key(), value, lease, with_previous, keeps_value, keeps_lease })
            }
        }
    }

    fn txn(&mut self, depth: u32) -> Txn {
        let mut compare = Vec::new();
        while self.one_in(2) {
            let relation = self.pick(&[Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual]);
            let number = if self.one_in(2) { self.revision() } else { self.pick(&[0, 1, 2]) };
            compare.push(Compare { keys: self.keys(), field: self.field(), relation, number, bytes: vec![2].into() });
        }
        let [success, failure] = [(); 2].map(|()| (0..self.pick(&[0, 1, 2, 3])).map(|_| self.op(depth)).collect());
        Txn { compare, success, failure }
    }

    /// Deletes, which may overlap, and up to two dozen puts of other keys.
    fn many_writes(&mut self) -> Txn {
        let deleted: Vec<_> = (0..self.pick(&[0, 0, 2, 3])).map(|_| self.keys()).collect();
        let mut keys: BTreeSet<_> = (0..self.pick(&[3, 50])).map(|_| self.key()).collect();
        keys.retain(|key| !deleted.iter().any(|range| range.contains(key)));
        let puts = keys.into_iter().take(24).map(|key| Op::Put(Put { with_previous: true, ..Put::new(key, "many") }));
        let deletes = deleted.into_iter().map(|keys| Op::Delete { keys, with_previous: true });
        let mut ops: Vec<_> = puts.chain(deletes).collect();
        ops.shuffle(&mut self.0);
        all(ops)
    }

    /// A transaction whose writes are replaced by reads.
    fn reading(&mut self, txn: Txn) -> Txn {
        let [success, failure] = [txn.success, txn.failure].map(|ops| {
            let read = |op| if let Op::Txn(txn) = op { Op::Txn(self.reading(txn)) } else { Op::Range(self.range()) };
            ops.into_iter().map(read).collect()
        });
        Txn { compare: txn.compare, success, failure }
    }
}

/// Reads a transaction at once. Then it reads that and two ranges from views, while the store changes.
fn read_something(node: &mut Node, model: &mut Model, dice: &mut Dice) {
    let txn = dice.txn(1);
    let txn = dice.reading(txn);
    let expected = model.txn(&txn);
    for query in [Query::Txn(txn.clone()), Query::ShortTxn(txn.clone())] {
        let reply = node.ask(&query);
        assert!(
            reply == expected || matches!(query, Query::ShortTxn(_)) && reply == Err(Failure::TooMuchWork),
            "{txn:?}"
        );
    }
    assert_eq!(node.long_txn(&txn, |node| disturb(node, model, dice)), expected, "{txn:?}");
    let page = Range { revision: dice.revision(), limit: dice.pick(&[0, 1, 2, 5]), ..Range::of(dice.keys()) };
    for range in [dice.range(), page] {
        let expected = model.at(range.revision).map(|keys| read(keys, &range));
        assert_eq!(node.long_range(&range, |node| disturb(node, model, dice)), expected, "{range:?}");
    }
}

/// Now and then does what must not concern a read from a view.
fn disturb(node: &mut Node, model: &mut Model, dice: &mut Dice) {
    match dice.0.random_range(0..1000) {
        0..40 => write_something(node, model, dice),
        40..100 => _ = node.count_block(),
        100..106 => {
            write_something(node, model, dice);
            node.store.flush().unwrap();
        }
        106 => {
            write_something(node, model, dice);
            let revision = model.revision();
            if node.write::<()>(&Command::Compact { revision }).is_ok() {
                model.compacted = revision;
            }
            node.sweep(true);
        }
        107 => {
            let snapshot = node.snapshot();
            node.restore(&snapshot);
        }
        _ => {}
    }
}

fn write_something(node: &mut Node, model: &mut Model, dice: &mut Dice) {
    match dice.0.random_range(0..40) {
        0 => {
            let revision = dice.revision() - 10;
            let is_taken = node.write::<()>(&Command::Compact { revision }).is_ok();
            assert_eq!(is_taken, revision > model.compacted);
            model.compacted = model.compacted.max(revision);
        }
        1 => {
            let lease = dice.lease();
            assert_eq!(node.write(&Command::Revoke { lease }), model.revoke(lease));
        }
        2..6 => {
            let lease = dice.lease();
            let expected = if model.leases.contains(&lease) { Err(Failure::LeaseExists) } else { Ok(2i64) };
            assert_eq!(node.write(&Command::Grant { lease, ttl: 1 }), expected);
            model.leases.extend(expected.map(|_| lease));
        }
        6..9 => {
            let key = dice.key();
            let reply = node.apply(NativeCommand::Put { key: &key, value: b"native" }.encode());
            model.txn(&Txn::of(Op::Put(Put::new(key, "native")))).unwrap();
            assert_eq!(Reply::decode(&reply), Ok(Reply::Written { revision: model.revision() as u64 }));
        }
        _ => {
            let txn = if dice.one_in(10) { dice.many_writes() } else { Txn::of(dice.op(0)) };
            // Which of several faults is named, the comparison with etcd shows.
            let expected = txn.check(MAX_OPERATIONS).and_then(|()| model.txn(&txn)).ok();
            let (cost, before) = (node.cost(&txn), node.store.monitor().last_progress().written);
            assert_eq!(node.write(&Command::Txn(txn.clone())).ok(), expected, "{txn:?}");
            let written = node.store.monitor().last_progress().written - before;
            assert!(written <= cost.map_or(0, |cost| cost.written), "{written}, {cost:?}: {txn:?}");
        }
    }
}

#[test]
fn keys_from_before_the_switch_stay_and_revisions_go_on_above_them() {
    let mut node = Node::new();
    node.apply(NativeCommand::Put { key: b"old", value: b"value" }.encode());
    assert_eq!(node.write::<TxnReply>(&Command::Put(Put::new("new", ""))), Err(Failure::Off));
    assert_eq!(node.store.backend.format().unwrap(), NEW);
    node.write::<()>(&Command::Prepare).unwrap();
    // The format counts even if the entry has not been replayed yet.
    node.log.pop();
    let mut node = node.crash();
    assert!(node.store.backend.format().unwrap() == HISTORY && node.state().phase == Phase::Prepared);
    for is_new in [true, false] {
        node.write::<()>(&Command::Enable { is_new }).unwrap();
        assert_eq!(node.state(), State { phase: Phase::On, revision: 3, compacted: 3, ..State::default() });
    }
    let reply = node.apply(NativeCommand::Cas { key: b"old", expected: 1, value: b"2" }.encode());
    assert_eq!(Reply::decode(&reply), Ok(Reply::Written { revision: 4 }));
    let [Change { current, previous: Some(previous) }] = &node.changes(&KeyRange::ALL, 3).unwrap()[..] else {
        panic!()
    };
    assert_eq!([previous, current].map(|it| (it.create_revision, it.mod_revision, it.version)), [(1, 1, 1), (1, 4, 2)]);
    let mut answer = BytesMut::new();
    node.store.query(&NativeQuery::Get { key: b"old" }.encode(), &mut answer).unwrap();
    assert_eq!(Answer::decode(&answer), Ok(Answer::Value { revision: 4, value: b"2" }));
    assert_eq!(Node::restored(node.log.clone(), &node.snapshot()).store.backend.format().unwrap(), HISTORY);
}

#[test]
fn a_lease_that_was_renewed_meanwhile_does_not_expire() {
    let mut node = Node::with_history();
    node.write::<i64>(&Command::Grant { lease: 7, ttl: 100 }).unwrap();
    node.put("leased", 7);
    assert_eq!(node.write(&Command::Renew { leases: vec![7, 8] }), Ok(vec![100i64, 0]));
    node.write::<()>(&Command::Expire { leases: vec![(7, 2)] }).unwrap();
    node.store.flush().unwrap();
    let mut node = node.crash();
    let lease = node.ask::<Option<Lease>>(&Query::Lease { lease: 7, with_keys: true }).unwrap().unwrap();
    assert_eq!((lease.ttl, lease.keys), (100, node.keys()));
    assert_eq!(node.store.monitor().leases().expired(1, Instant::now()).count(), 0);
    node.write::<()>(&Command::Expire { leases: vec![(7, 4)] }).unwrap();
    assert!(node.keys().is_empty() && node.ask(&Query::Leases) == Ok(Vec::<i64>::new()));
}

#[test]
fn compacted_changes_can_be_read_until_they_are_removed_and_a_bump_ends_every_watch() {
    let mut node = Node::with_history();
    (0..20).for_each(|_| node.put("key", 0));
    node.store.flush().unwrap();
    node.write::<()>(&Command::Compact { revision: 21 }).unwrap();
    assert_eq!(node.changes(&KeyRange::ALL, 2).unwrap().len(), 20);
    node.sweep(true);
    assert_eq!(node.changes(&KeyRange::ALL, 20), Err(Failure::Compacted));
    assert!(node.changes(&KeyRange::ALL, 21).unwrap()[0].previous.is_some());
    let mut node = node.crash();
    for tag in [Tag::Change, Tag::ByKey] {
        let mut left = 0;
        let count = |_: &[u8], _: &[u8]| {
            left += 1;
            Ok(std::ops::ControlFlow::<()>::Continue(()))
        };
        node.store.backend.walk_tag(tag, (&[], None), Reach::Disk, count).unwrap();
        assert_eq!(left, 1);
    }
    node.write::<()>(&Command::Bump { by: 100 }).unwrap();
    assert_eq!((node.changes(&KeyRange::ALL, 22), node.state().revision), (Err(Failure::Compacted), 121));
}

#[test]
fn a_transaction_that_touches_too_much_changes_nothing_and_one_with_too_long_a_reply_says_so() {
    let mut node = Node::with_history();
    node.write::<TxnReply>(&Command::Put(Put::new("large", vec![7; 4 << 20]))).unwrap();
    let (put, read) = (Op::Put(Put::new("new", "")), Op::Range(Range::of(KeyRange::one("large"))));
    let compare = vec![Compare::new(KeyRange::ALL, Field::Version, Relation::Equal, 1); 64];
    assert_eq!(
        node.write::<TxnReply>(&Command::Txn(Txn { compare, ..Txn::of(put.clone()) })),
        Err(Failure::RangeTooLarge)
    );
    assert_eq!(node.keys(), ["large"]);
    assert_eq!(node.long_txn(&all(vec![read.clone(); 15]), |_| {}), Err(Failure::ReplyTooLarge));
    let success = [vec![read; 15], vec![put]].concat();
    assert_eq!(node.write::<TxnReply>(&Command::Txn(Txn { success, ..Txn::default() })), Err(Failure::ReplyTooLarge));
    assert_eq!(node.keys(), ["large", "new"]);
}

#[test]
fn a_query_cannot_write() {
    let mut node = Node::with_history();
    let nested = Txn { failure: vec![Op::Txn(Txn::of(Op::Put(Put::new("key", ""))))], ..Txn::default() };
    assert_eq!(node.ask::<TxnReply>(&Query::Txn(nested)), Err(Failure::Malformed));
    assert_eq!(node.long_txn(&Txn::of(delete(KeyRange::ALL)), |_| {}), Err(Failure::Malformed));
}

#[test]
fn imported_keys_keep_their_revisions_and_their_leases() {
    let item = |key: &'static str, lease| KeyValue {
        key: key.into(),
        value: "v".into(),
        create_revision: 3,
        mod_revision: 8,
        version: 2,
        lease,
    };
    let (items, mut state) = ([item("a", -5), item("b", 0), item("c", 6)], Vec::new());
    let mut import = Import::new(&mut state);
    items.iter().for_each(|item| import.add(item).unwrap());
    assert_eq!(import.finish(10, &[(-5, 60), (1, 30)].into()).unwrap(), 3);
    let mut node = Node::restored(vec![Bytes::new()], &state);
    assert_eq!(node.read(&Range::of(KeyRange::ALL)).unwrap().items, items);
    assert_eq!(node.read(&Range { revision: 9, ..Range::of(KeyRange::ALL) }), Err(Failure::Compacted));
    assert_eq!(node.write(&Command::Renew { leases: vec![-5, 1, 6] }), Ok(vec![60i64, 30, 2]));
    node.write::<()>(&Command::Revoke { lease: -5 }).unwrap();
    assert_eq!((node.keys(), node.state().revision), (vec!["b".into(), "c".into()], 11));
}

#[test]
fn a_short_batch_that_replaces_large_values_does_not_fill_the_memory() {
    let mut node = Node::with_history();
    let value = vec![7; 1 << 20];
    node.write::<TxnReply>(&Command::Put(Put::new("large", value.clone()))).unwrap();
    node.log.extend(vec![encode(&Command::Put(Put { keeps_value: true, ..Put::new("large", "") })); 30]);
    node.replay(false);
    assert!(node.store.backend.buffer_sizes().all(|bytes| bytes < 7 << 20));
    let mut node = node.crash();
    assert_eq!(node.read(&Range::of(KeyRange::ALL)).unwrap().items[0].version, 31);
}

#[test]
fn on_full_disks_little_is_deleted_at_a_time_and_a_compaction_frees_the_last_delete() {
    let mut node = Node::with_history();
    for key in 0..17 {
        node.write::<TxnReply>(&Command::Put(Put::new(vec![1, key], vec![7; 1 << 20]))).unwrap();
    }
    node.write::<bool>(&Command::Alarm { node: 1, alarm: Some(Alarm::Automatic) }).unwrap();
    let puts = (0..17).map(|key| Op::Put(Put::new(vec![1, key], ""))).collect();
    let delete = |keys| Command::Txn(Txn::of(delete(keys)));
    for command in [delete(KeyRange::ALL), Command::Txn(Txn { success: puts, ..Txn::default() })] {
        assert_eq!(node.write::<TxnReply>(&command), Err(Failure::RangeTooLarge));
    }
    for key in 0..17 {
        node.write::<TxnReply>(&delete(KeyRange::one(vec![1, key]))).unwrap();
    }
    node.write::<()>(&Command::Compact { revision: 35 }).unwrap();
    assert!(node.snapshot().len() < 1000);
}

#[test]
fn a_transaction_passes_deleted_keys_once_however_many_of_its_ranges_cover_them() {
    const KEYS: u16 = 2000;
    let queue = || KeyRange::prefix(b"q");
    let is_empty = |keys| Compare::new(keys, Field::Version, Relation::Equal, 0);
    let part = |from, to| KeyRange { start: numbered(b'q', from), end: numbered(b'q', to) };
    let compares = Txn { compare: vec![is_empty(queue()); 60], ..Txn::default() };
    let narrow = (0..50).map(|at| is_empty(part(40 * at, 40 * at + 39)));
    let narrow_first = Txn { compare: narrow.chain(vec![is_empty(queue()); 50]).collect(), ..Txn::default() };
    let put_and_read = |at: u16| [Op::Put(Put::new(numbered(b'q', 30 * at), "")), Op::Range(Range::of(queue()))];
    let transactions = [
        all([vec![Op::Txn(compares); 60], vec![Op::Put(Put::new("flag", ""))]].concat()),
        narrow_first,
        all(vec![delete(queue()); 100]),
        all((0..60).flat_map(put_and_read).collect()),
        // Each of these ends at the first key, which is in a buffer.
        all(vec![Op::Txn(Txn { compare: vec![is_empty(queue())], ..Txn::default() }); 100]),
    ];
    for is_flushed in [false, true] {
        let mut node = Node::with_history();
        node.fill(b'q', KEYS, b"");
        node.store.flush().unwrap();
        node.write::<TxnReply>(&Command::Txn(Txn::of(delete(queue())))).unwrap();
        if is_flushed {
            node.store.flush().unwrap();
        }
        let at_first = deleted_keys_passed();
        for txn in &transactions {
            let before = deleted_keys_passed();
            assert!(node.write::<TxnReply>(&Command::Txn(txn.clone())).unwrap().succeeded);
            let passed = deleted_keys_passed() - before;
            // Each search passes a few, too. One pass for each range would be at least 50.
            assert!(passed <= 6 * u64::from(KEYS), "{passed}");
        }
        assert!(deleted_keys_passed() - at_first >= u64::from(KEYS), "they are counted");
        assert_eq!(node.read(&Range::of(queue())).unwrap().count, 60);
    }
}

#[test]
fn a_long_read_passes_the_deleted_keys_at_the_start_of_its_ranges_once() {
    const KEYS: u16 = 2000;
    let mut node = Node::with_history();
    node.fill(b'q', KEYS, b"");
    node.write::<TxnReply>(&Command::Txn(Txn::of(delete(KeyRange::ALL)))).unwrap();
    node.put("r", 0);
    let is_empty = Compare::new(KeyRange::prefix(b"q"), Field::Version, Relation::Equal, 0);
    let first = Op::Range(Range { limit: 1, ..Range::of(KeyRange::ALL) });
    let before = deleted_keys_passed();
    let reply = node.long_txn(&Txn { compare: vec![is_empty; 100], ..all(vec![first; 100]) }, |_| {}).unwrap();
    assert_eq!(reply.found(99).unwrap().key, "r");
    assert_eq!(deleted_keys_passed() - before, 2 * u64::from(KEYS));
}

#[test]
fn a_gap_is_only_where_the_revision_of_a_long_read_has_no_key() {
    let mut node = Node::with_history();
    for key in ["a", "b", "c"] {
        node.put(key, 0);
    }
    node.write::<TxnReply>(&Command::Txn(Txn::of(delete(KeyRange::one("a"))))).unwrap();
    let present = Range::of(KeyRange::ALL);
    let newest = Range { mod_revisions: [4, 0], ..present.clone() };
    let older = Range { revision: 4, ..present.clone() };
    let reply = node.long_txn(&all([newest, present, older].map(Op::Range).into()), |_| {}).unwrap();
    assert_eq!([0, 1, 2].map(|at| reply.found(at).unwrap().key.clone()), ["c", "b", "a"]);
}

#[test]
fn a_transaction_reads_the_keys_that_it_has_put_among_deleted_ones() {
    let mut node = Node::with_history();
    node.fill(b'q', 100, b"");
    node.write::<TxnReply>(&Command::Txn(Txn::of(delete(KeyRange::ALL)))).unwrap();
    let read = Op::Range(Range::of(KeyRange::ALL));
    let txn = all(vec![read.clone(), Op::Put(Put::new(numbered(b'q', 50), "")), read]);
    let reply = node.write::<TxnReply>(&Command::Txn(txn)).unwrap();
    assert_eq!([0, 2].map(|at| reply.found(at).is_some()), [false, true]);
}

#[test]
fn too_much_work_is_refused_in_a_query_and_never_in_an_entry() {
    let mut node = Node::with_history();
    node.fill(b'k', 3, &vec![7; 3 << 20]);
    let count = Op::Range(Range { count_only: true, ..Range::of(KeyRange::ALL) });
    let (some, many) = (all(vec![count.clone()]), all(vec![count.clone(); 120]));
    assert_eq!(node.ask::<TxnReply>(&Query::Txn(some.clone())), Err(Failure::TooMuchWork));
    assert_eq!(node.ask::<Cost>(&Query::Cost { txn: some.clone(), is_brief: true }), Err(Failure::TooMuchWork));
    assert!(node.long_txn(&some, |_| {}).is_ok() && node.cost(&some).is_ok());
    assert_eq!(node.long_txn(&many, |_| {}), Err(Failure::TooMuchWork));
    assert_eq!(node.cost(&many), Err(Failure::TooMuchWork));
    let then_delete = all([many.success, vec![delete(KeyRange::ALL)]].concat());
    assert_eq!(node.write::<TxnReply>(&Command::Txn(then_delete)), Err(Failure::ReplyTooLarge));
    assert_eq!(node.keys().len(), 0);
}

#[test]
fn the_cost_counts_old_values_and_the_branch_that_is_not_taken() {
    let mut node = Node::with_history();
    node.write::<i64>(&Command::Grant { lease: 7, ttl: 100 }).unwrap();
    node.fill(b'k', 2, &vec![7; 100_000]);
    let one = change_bytes(3, 100_000);
    let attach = |number| Txn::of(Op::Put(Put { lease: 7, keeps_value: true, ..Put::new(numbered(b'k', number), "") }));
    node.write::<TxnReply>(&Command::Txn(attach(0))).unwrap();
    assert_eq!(node.cost(&attach(0)), Ok(Cost { written: one + 100_000, leased: 0, largest_lease: 0 }));
    assert_eq!(node.cost(&attach(1)), Ok(Cost { written: one + 100_000, leased: one, largest_lease: 2 * one }));
    let never = Txn { failure: vec![delete(KeyRange::ALL)], ..Txn::default() };
    assert_eq!(node.cost(&never).unwrap().written, 2 * one);
    assert!(node.store.monitor().needed_bytes() - node.store.monitor().needed_without_leases() >= one);
}

#[test]
fn a_short_command_on_a_long_value_is_not_applied_on_the_loop() {
    let mut node = Node::with_history();
    node.fill(b'l', 1, &vec![7; 100_000]);
    node.fill(b's', 1, b"short");
    for (prefix, is_prompt) in [(b'l', false), (b's', true)] {
        let key = numbered(prefix, 0);
        let read = Txn::of(Op::Range(Range::of(KeyRange::one(key.clone()))));
        let native = NativeCommand::Delete { key: &key }.encode();
        for command in [encode(&Command::Put(Put::new(key.clone(), ""))), encode(&Command::Txn(read)), native] {
            let entries = Segment::pack(node.store.applied().next(), Term(1), EntryKind::Command, &[command]).unwrap();
            assert_eq!(node.store.is_prompt(Work::Apply(&entries.into())), is_prompt);
        }
    }
}

#[test]
fn the_steps_of_a_lock_are_carried_out_on_the_loop() {
    let mut node = Node::with_history();
    node.upgrade();
    let owner = Op::Range(Range { sort_by: Field::CreateRevision, limit: 1, ..Range::of(KeyRange::prefix(b"lock/")) });
    let lock = all(vec![Op::Put(Put { lease: 7, ..Put::new("lock/7", "") }), owner.clone()]);
    let grant = Command::Grant { lease: 7, ttl: 100 };
    assert!(node.is_prompt(&grant));
    node.write::<i64>(&grant).unwrap();
    assert!(node.answers_promptly(&Query::Cost { txn: lock.clone(), is_brief: true }));
    assert!(node.is_prompt(&Command::Txn(lock.clone())));
    node.write::<TxnReply>(&Command::Txn(lock)).unwrap();
    assert!(node.answers_promptly(&Query::ShortTxn(Txn::of(owner))));
    assert!(node.answers_promptly(&Query::Lease { lease: 7, with_keys: false }));
    let unlock = Command::Txn(Txn::of(delete(KeyRange::one("lock/7"))));
    for command in [Command::Renew { leases: vec![7] }, unlock, Command::Revoke { lease: 7 }] {
        assert!(node.is_prompt(&command), "{command:?}");
    }
}

#[test]
fn a_range_or_a_lease_with_many_keys_or_deleted_keys_or_on_the_disk_is_left_to_the_applier() {
    fn prompt(node: &mut Node) -> [bool; 3] {
        let keys = KeyRange::prefix(b"k");
        [
            node.answers_promptly(&Query::Txn(Txn::of(Op::Range(Range::of(keys.clone()))))),
            node.is_prompt(&Command::Txn(Txn::of(delete(keys)))),
            node.is_prompt(&Command::Revoke { lease: 7 }),
        ]
    }
    let with_keys = |count| {
        let mut node = Node::with_history();
        node.upgrade();
        node.write::<i64>(&Command::Grant { lease: 7, ttl: 100 }).unwrap();
        let put = |number| Op::Put(Put { lease: 7, ..Put::new(numbered(b'k', number), "value") });
        node.write::<TxnReply>(&Command::Txn(all((0..count).map(put).collect()))).unwrap();
        node
    };
    let mut few = with_keys(3);
    assert_eq!(prompt(&mut few), [true; 3]);
    // RocksDB caches the first and the last block of a new file.
    few.fill(b'a', 1000, b"");
    few.store.flush().unwrap();
    assert_eq!(prompt(&mut few), [false; 3]);

    let mut many = with_keys(100);
    assert_eq!(prompt(&mut many), [false; 3]);
    many.write::<TxnReply>(&Command::Txn(Txn::of(delete(KeyRange::ALL)))).unwrap();
    assert_eq!(prompt(&mut many), [false; 3]);
}

#[test]
fn a_value_that_was_compared_is_at_hand_for_the_next_comparison() {
    let mut node = Node::with_history();
    node.upgrade();
    let guard = Bytes::from_static(b"a short value");
    node.write::<TxnReply>(&Command::Txn(Txn::of(Op::Put(Put::new("guard", guard.clone()))))).unwrap();
    node.store.flush().unwrap();
    let mut node = node.crash();
    let compare = Compare {
        keys: KeyRange::one("guard"),
        field: Field::Value,
        relation: Relation::Equal,
        number: 0,
        bytes: guard,
    };
    let guarded = Command::Txn(Txn { compare: vec![compare], ..Txn::of(Op::Put(Put::new("other", ""))) });
    assert!(!node.is_prompt(&guarded));
    node.write::<TxnReply>(&guarded).unwrap();
    assert!(node.is_prompt(&guarded));
}

#[test]
fn a_read_behind_a_long_put_is_left_to_the_applier() {
    let mut node = Node::with_history();
    node.upgrade();
    for (length, is_prompt) in [(100, true), (100_000, false)] {
        for keys in [KeyRange::one("key"), KeyRange::ALL] {
            let txn = all(vec![Op::Put(Put::new("key", vec![0; length])), Op::Range(Range::of(keys))]);
            assert_eq!(node.is_prompt(&Command::Txn(txn)), is_prompt, "{length}");
        }
    }
}

#[test]
fn the_commands_of_a_batch_share_one_limit_on_their_keys() {
    let node = Node::with_history();
    for (puts, is_prompt) in [(1, true), (10, false)] {
        let txn = all((0..puts).map(|number| Op::Put(Put::new(numbered(b'k', number), ""))).collect());
        let commands = vec![encode(&Command::Txn(txn)); 10];
        let entries = Segment::pack(node.store.applied().next(), Term(1), EntryKind::Command, &commands).unwrap();
        assert_eq!(node.store.is_prompt(Work::Apply(&entries.into())), is_prompt);
    }
}

#[test]
fn a_long_range_goes_from_the_loop_to_the_pool_unless_much_of_it_has_to_be_copied() {
    let mut node = Node::with_history();
    node.upgrade();
    node.fill(b'f', 100, b"value");
    node.fill(b'm', 1000, b"value");
    // Sorts the buffer.
    node.keys();
    let range = |prefix| Txn::of(Op::Range(Range::of(KeyRange::prefix(&[prefix]))));
    assert!(node.answers_promptly(&Query::ShortTxn(range(b'f'))));
    assert_eq!(node.ask::<TxnReply>(&Query::ShortTxn(range(b'f'))), Err(Failure::TooMuchWork));
    let monitor = node.store.monitor();
    for (prefix, is_prompt) in [(b'f', true), (b'm', false)] {
        let ticket = monitor.readers().enter(Box::new(drop));
        let view = Query::View { txn: range(prefix), wants_counts: true, ticket: ticket.number };
        assert_eq!(node.answers_promptly(&view), is_prompt);
        assert_eq!(monitor.readers().take(ticket.number).is_none(), is_prompt);
    }
}

#[test]
fn an_old_get_is_answered_on_the_loop_if_its_key_has_not_changed_since() {
    let mut node = Node::with_history();
    for key in ["same", "changed", "deleted"] {
        node.put(key, 0);
    }
    let revision = node.state().revision;
    node.put("changed", 0);
    node.write::<TxnReply>(&Command::Txn(Txn::of(delete(KeyRange::one("deleted"))))).unwrap();
    for (key, is_prompt, count) in
        [("same", true, 1), ("absent", true, 0), ("changed", false, 1), ("deleted", false, 1)]
    {
        let range = Range { revision, ..Range::of(KeyRange::one(key)) };
        assert_eq!(node.answers_promptly(&Query::Slice { range: range.clone(), continues: false }), is_prompt, "{key}");
        assert_eq!(node.read(&range).unwrap().count, count, "{key}");
    }
}

#[test]
fn the_space_of_compacted_history_comes_back_by_itself() {
    let mut value = vec![0; 100_000];
    rand::fill(&mut value[..]);
    for (is_deleted, is_upgraded) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut node = Node::with_history();
        if is_upgraded {
            node.upgrade();
        }
        if is_deleted {
            node.fill(b'k', 30, &value);
            node.store.flush().unwrap();
            for number in 0..30 {
                node.write::<TxnReply>(&Command::Txn(Txn::of(delete(KeyRange::one(numbered(b'k', number)))))).unwrap();
            }
        } else {
            (0..30).for_each(|_| node.fill(b'k', 1, &value));
        }
        let revision = node.state().revision;
        node.write::<()>(&Command::Compact { revision }).unwrap();
        node.sweep(false);
        eventually_blocking("the store shrinks", || node.store.monitor().size_in_use() < 500_000);
    }
}

#[test]
fn a_delete_does_not_find_the_keys_that_its_transaction_has_deleted() {
    for is_flushed in [false, true] {
        let mut node = Node::with_history();
        node.upgrade();
        node.fill(b'k', 40, b"value");
        if is_flushed {
            node.store.flush().unwrap();
        }
        let before = node.read(&Range::of(KeyRange::ALL)).unwrap().items;
        let part = |from, to| KeyRange { start: numbered(b'k', from), end: numbered(b'k', to) };
        let ranges = [part(10, 30), KeyRange::one(numbered(b'k', 20)), part(0, 40)];
        let txn = all(ranges.map(|keys| Op::Delete { keys, with_previous: true }).into());
        let reply = node.write::<TxnReply>(&Command::Txn(txn)).unwrap();
        let expected = [before[10..30].to_vec(), Vec::new(), [&before[..10], &before[30..]].concat()]
            .map(|previous| OpReply::Delete { deleted: previous.len() as u64, previous });
        assert!(reply.replies.into_iter().map(|(_, reply)| reply).eq(expected));
        assert_eq!(node.changes(&KeyRange::ALL, 3).unwrap().len(), 40);
    }
}
