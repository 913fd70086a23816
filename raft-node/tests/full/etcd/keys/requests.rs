//! Random requests. Keys and leases are few, so that requests meet, and now and then a request is invalid.

use bytes::Bytes;
use raft_node_etcd_proto::etcdserverpb::compare::TargetUnion;
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::{CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest};
use raft_node_etcd_proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// At most twelve: up to that number, etcd's sort leaves keys that sort alike in their order, as ours always does.
const KEYS: [&[u8]; 12] =
    [b"\0", b"a", b"a\0", b"a\0\0", b"a\0b", b"a/1", b"a/2", b"a\xff", b"b", b"c", b"\xff", b"\xff\xff"];
const LEASES: [i64; 5] = [1, 2, 1 << 40, i64::MAX, -7];

#[derive(Clone, Debug)]
pub(crate) enum Request {
    Op(Op),
    Compact(CompactionRequest),
    Grant(LeaseGrantRequest),
    /// A lease whose id the server chooses. It is revoked at once, so it may be short.
    GrantAny {
        ttl: i64,
    },
    Revoke(i64),
    KeepAlive(i64),
    TimeToLive {
        id: i64,
        keys: bool,
    },
    Leases,
    Watch(WatchCreateRequest),
    Cancel(i64),
    Progress,
}

pub(crate) struct Requests {
    pub(crate) random: StdRng,
    /// The store's revision and compaction mark, near which revisions are chosen.
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
}

impl Requests {
    pub(crate) fn new(seed: u64) -> Requests {
        Requests { random: StdRng::seed_from_u64(seed), revision: 1, compacted: 0 }
    }

    pub(crate) fn next(&mut self) -> Request {
        match self.random.random_range(0..100) {
            0..25 => Request::Op(Op::RequestPut(self.put())),
            25..45 => Request::Op(Op::RequestRange(self.range())),
            45..48 => Request::Op(Op::RequestDeleteRange(self.delete())),
            48..75 => Request::Op(Op::RequestTxn(self.txn(3))),
            75..77 => Request::Compact(CompactionRequest { revision: self.revision(), physical: self.percent(20) }),
            77..82 => {
                let ttl = self.pick(&[100_000, 200_000, 9_000_000_000, 9_000_000_001]);
                Request::Grant(LeaseGrantRequest { id: self.pick(&LEASES), ttl })
            }
            82 => Request::GrantAny { ttl: self.pick(&[-1, 0, 1, 2, 3, i64::MAX]) },
            83..85 => Request::Revoke(self.lease()),
            85..87 => Request::KeepAlive(self.lease()),
            87..90 => Request::TimeToLive { id: self.lease(), keys: self.percent(70) },
            90 => Request::Leases,
            91..96 => Request::Watch(self.watch()),
            96..99 => Request::Cancel(self.random.random_range(1..12)),
            _ => Request::Progress,
        }
    }

    fn percent(&mut self, chance: u32) -> bool {
        self.random.random_ratio(chance, 100)
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.random.random_range(0..among.len())]
    }

    /// What `make` gives with this chance in percent, and otherwise the default.
    fn maybe<T: Default>(&mut self, chance: u32, make: impl FnOnce(&mut Self) -> T) -> T {
        if self.percent(chance) { make(self) } else { T::default() }
    }

    fn key(&mut self) -> Bytes {
        self.maybe(99, |this| this.pick(&KEYS).into())
    }

    /// A key and the end of its range. With this chance in percent it has one.
    fn keys(&mut self, chance: u32) -> (Bytes, Bytes) {
        let (key, other) = (self.key(), self.key());
        match self.maybe(chance, |this| this.random.random_range(1..10)) {
            0 => (key, Bytes::new()),
            1..4 => ("\0".into(), "\0".into()),
            4 => (key, "\0".into()),
            5 => (key, other),
            _ => (key.clone().min(other.clone()), key.max(other)),
        }
    }

    fn value(&mut self) -> Bytes {
        // The store keeps large values apart.
        let length = self.pick(&[0, 1, 1, 1, 1, 1, 1, 2, 2, 2, 2, 30, 30, 30, 30, 5000]);
        vec![self.pick(b"\0xy\xff"); length].into()
    }

    fn lease(&mut self) -> i64 {
        self.maybe(95, |this| this.pick(&LEASES))
    }

    fn revision(&mut self) -> i64 {
        match self.random.random_range(0..20) {
            0 => self.pick(&[-2, -1, 0, 1, i64::MAX]),
            1..4 => self.compacted + self.random.random_range(-1..=1),
            4..10 => self.revision + self.random.random_range(-3..=2),
            _ => self.random.random_range(self.compacted..=self.revision),
        }
    }

    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.keys(80);
        RangeRequest {
            key,
            range_end,
            limit: self.maybe(50, |this| this.pick(&[-1, 1, 1, 2, 3, 5, 100])),
            revision: self.maybe(30, Self::revision),
            sort_order: self.maybe(60, |this| this.random.random_range(0..3)),
            sort_target: self.maybe(60, |this| this.random.random_range(0..5)),
            serializable: self.percent(20),
            keys_only: self.percent(20),
            count_only: self.percent(10),
            min_mod_revision: self.maybe(10, Self::revision),
            max_mod_revision: self.maybe(10, Self::revision),
            min_create_revision: self.maybe(10, Self::revision),
            max_create_revision: self.maybe(10, Self::revision),
        }
    }

    fn put(&mut self) -> PutRequest {
        let (ignore_value, ignore_lease) = (self.percent(8), self.percent(8));
        PutRequest {
            key: self.key(),
            value: self.maybe(if ignore_value { 15 } else { 100 }, Self::value),
            lease: self.maybe(25, Self::lease),
            prev_kv: self.percent(50),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.keys(30);
        DeleteRangeRequest { key, range_end, prev_kv: self.percent(50) }
    }

    fn compare(&mut self) -> Compare {
        let ((key, range_end), target) = (self.keys(25), self.random.random_range(0..5));
        // Now and then the operand is not that of the target, or there is none.
        let target_union = match if self.percent(90) { target } else { self.random.random_range(0..6) } {
            0 => Some(TargetUnion::Version(self.random.random_range(-1..4))),
            1 => Some(TargetUnion::CreateRevision(self.maybe(70, Self::revision))),
            2 => Some(TargetUnion::ModRevision(self.maybe(70, Self::revision))),
            3 => Some(TargetUnion::Value(self.value())),
            4 => Some(TargetUnion::Lease(self.maybe(50, Self::lease))),
            _ => None,
        };
        Compare { result: self.random.random_range(0..4), target, key, range_end, target_union }
    }

    fn txn(&mut self, depth: u32) -> TxnRequest {
        let compare = (0..self.pick(&[0, 1, 1, 2])).map(|_| self.compare()).collect();
        let [mut success, failure] = [4, 3].map(|most| {
            let ops = (0..self.random.random_range(0..most)).map(|_| RequestOp { request: self.op(depth) });
            ops.collect::<Vec<_>>()
        });
        if self.percent(2) {
            let read = RangeRequest { key: "a".into(), count_only: true, ..Default::default() };
            success.resize(self.random.random_range(124..131), RequestOp { request: Some(Op::RequestRange(read)) });
        }
        TxnRequest { compare, success, failure }
    }

    fn op(&mut self, depth: u32) -> Option<Op> {
        Some(match self.random.random_range(0..200) {
            0 => return None,
            1..40 if depth > 1 => Op::RequestTxn(self.txn(depth - 1)),
            1..100 => Op::RequestRange(self.range()),
            100..175 => Op::RequestPut(self.put()),
            _ => Op::RequestDeleteRange(self.delete()),
        })
    }

    fn watch(&mut self) -> WatchCreateRequest {
        let (key, range_end) = self.keys(70);
        WatchCreateRequest {
            key,
            range_end,
            start_revision: self.maybe(60, Self::revision).clamp(0, self.revision + 3),
            progress_notify: self.percent(10),
            filters: (0..self.pick(&[0, 0, 0, 1, 1, 2])).map(|_| self.random.random_range(0..2)).collect(),
            prev_kv: self.percent(50),
            watch_id: self.maybe(60, |this| this.random.random_range(1..12)),
            fragment: self.percent(20),
        }
    }
}
