//! The same random requests go to one etcd and to any of three nodes of ours, and the replies must be equal.
//!
//! The differences that are meant are listed in `docs/etcd/differences.md`. A comment marks each place that allows for one.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node_etcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use raft_node_etcd_proto::etcdserverpb::range_request::SortOrder;
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{CompactionRequest, Compare, RangeRequest, RangeResponse, TxnRequest};
use raft_node_etcd_proto::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest};
use raft_node_etcd_proto::etcdserverpb::{LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, RequestOp};
use raft_node_etcd_proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse};
use raft_node_etcd_proto::mvccpb::Event;
use raft_node_kv::commands::{self, KeyRange, Query, Range, Slice};
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::Value;
use testkit::etcd::{Api, STEADY, Watches, comparable, next, one, put, txn, watch_all};
use testkit::{Cluster, TIMEOUT, eventually, soon};
use tokio::time::timeout;
use tonic::{Code, Response};

use super::lists::fill;
use super::requests::{Request, Requests};
use crate::oracle::{Oracle, outcome, seed};

/// After so many requests the watches begin anew, on any node.
const ROUND: u32 = 250;

/// Keys for some dozen blocks, and more than one slice can walk.
const MANY_KEYS: usize = 9000;

#[tokio::test]
async fn random_requests_get_the_replies_of_etcd() {
    let seed = seed();
    let (oracle, cluster) = (Oracle::start(), Cluster::start_with_etcd(3, STEADY).await);
    let ours: Vec<Api> = cluster.ids().into_iter().map(|id| cluster.api(id)).collect();
    let (mut requests, mut seen) = (Requests::new(seed), BTreeSet::new());
    for round in 0..testkit::rounds(4, 40) as u32 {
        let mut run = Round::begin(oracle.api(), &ours, &mut requests, &mut seen).await;
        for number in round * ROUND..(round + 1) * ROUND {
            let request = run.requests.next();
            run.context = format!("RAFT_TEST_SEED={seed}, request {number}: {request:?}");
            run.step(request).await;
        }
        run.compare_events().await;
        for node in &ours {
            assert_eq!(node.contents().await, oracle.api().contents().await, "RAFT_TEST_SEED={seed}, round {round}");
        }
    }
    for common in ["compacted", "future revision", "lease not found", "already exists", "duplicate key", "not provided"]
    {
        assert!(seen.iter().any(|error| error.contains(common)), "no request has led to {common:?}: {seen:?}");
    }
    assert!(requests.revision > 100 && requests.compacted > 0, "too few requests have had an effect");
}

#[tokio::test]
async fn counts_and_long_reading_transactions_over_many_keys_get_the_replies_of_etcd() {
    let random = &mut Requests::new(seed()).random;
    // The election timeout also lengthens the timeout of a request.
    let (oracle, cluster) =
        (Oracle::start(), Cluster::start_with_etcd(1, "[raft]\nelection_timeout_ms = 20000\n").await);
    let (etcd, ours) = (oracle.api(), cluster.api(NodeId(1)));
    for api in [&etcd, &ours] {
        fill(api, "k", MANY_KEYS / 100, 1).await;
    }
    wait_until_counted(&cluster).await;
    let mut revision = 0;
    for step in 0..200 {
        let op = match step % 20 {
            19 => Op::RequestTxn(long_reading_txn(random, revision)),
            _ if step % 2 == 0 => change_among_many(random),
            _ => Op::RequestRange(page_among_many(random, revision)),
        };
        let expected = send(&etcd, Request::Op(op.clone())).await;
        assert_eq!(send(&ours, Request::Op(op.clone())).await, expected, "request {step}: {op:?}");
        revision = number(&expected["header"]["revision"]);
        assert!(revision > 0, "{expected}");
    }
}

/// A follower is read all the time. It is frozen now and then, until it has had to take a snapshot.
#[tokio::test]
async fn long_reads_beside_writes_flushes_compactions_and_a_restore_get_the_replies_of_etcd() {
    const KEYS: usize = 600;
    // With few appends in flight, a frozen follower soon lacks entries that the leader has compacted. The cache takes
    // only a part of the values.
    const SETTINGS: &str = "max_inflight_appends = 4\n\
        [storage]\nwrite_buffer_bytes = 1048576\nvalue_cache_bytes = 150000\n\
        [snapshot]\nentries = 10\nkeep_entries = 0\nlag_bytes = 0\n";
    let seed = seed();
    let (oracle, mut cluster) = (Oracle::start(), Cluster::start_with_etcd(3, &format!("{STEADY}{SETTINGS}")).await);
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    let (etcd, ours, read_at) = (oracle.api(), cluster.api(leader), cluster.api(follower));
    for api in [&etcd, &ours] {
        fill(api, "k", KEYS / 100, 100).await;
    }
    let compared = Cell::new(0);
    let read = async {
        let random = &mut Requests::new(seed).random;
        loop {
            let mut range = RangeRequest {
                key: format!("k{:05}", random.random_range(0..KEYS / 2)).into(),
                range_end: "l".into(),
                limit: random.random_range(0..2) * 100,
                serializable: true,
                ..Default::default()
            };
            let reply = match read_at.range(range.clone()).await {
                Ok(reply) => reply,
                Err(status) if status.code() == Code::Unavailable => continue,
                Err(status) => panic!("{status}"),
            };
            // etcd has each write first, and keeps all revisions.
            range.revision = reply.header.unwrap().revision;
            let expected = etcd.range(range.clone()).await.unwrap();
            assert!(reply == RangeResponse { header: reply.header, ..expected.clone() }, "{range:?}");
            match read_at.range(range.clone()).await {
                Ok(old) => assert!(old == RangeResponse { header: old.header, ..expected }, "{range:?}"),
                Err(status) => assert!(matches!(status.code(), Code::OutOfRange | Code::Unavailable), "{status}"),
            }
            compared.set(compared.get() + 1);
        }
    };
    let random = &mut Requests::new(!seed).random;
    let mut write = async || {
        let mut revision = 0;
        for _ in 0..15 {
            let first = random.random_range(0..KEYS);
            let [key, range_end] = [first + 20, first + 23].map(|number| format!("k{number:05}").into());
            let puts = (first..first + 20).map(|number| put(&format!("k{number:05}"), vec![random.random(); 3000]));
            let delete = Op::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false });
            let request = txn(puts.map(Op::RequestPut).chain([delete]));
            etcd.kv().txn(request.clone()).await.unwrap();
            revision = ours.kv().txn(request).await.unwrap().get_ref().header.unwrap().revision;
        }
        ours.kv().compact(CompactionRequest { revision: revision - 2, physical: true }).await.unwrap();
    };
    let log_has = |cluster: &Cluster, id, text| cluster.log(id).matches(text).count();
    let disturb = async {
        eventually("the follower restores a snapshot", async || {
            write().await;
            let has_restored = log_has(&cluster, follower, "has installed a snapshot") > 0;
            if !has_restored {
                cluster.pause(follower);
                let compactions = log_has(&cluster, leader, "the log is compacted");
                let postponed = log_has(&cluster, leader, "the log is kept for a follower");
                eventually("the leader compacts its log", async || {
                    write().await;
                    // The leader keeps its log for a follower that was frozen while a snapshot was on its way.
                    let is_held = log_has(&cluster, leader, "sending a snapshot") > 0
                        && log_has(&cluster, leader, "the log is kept for a follower") > postponed;
                    is_held || log_has(&cluster, leader, "the log is compacted") > compactions + 1
                })
                .await;
                cluster.resume(follower);
            }
            has_restored
        })
        .await;
        let before = compared.get();
        eventually("reads go on", async || compared.get() > before + 5).await;
    };
    tokio::select! {
        () = read => {}
        () = disturb => {}
    }
}

/// Waits until one slice has the count of all keys, which only the counts of blocks make possible.
async fn wait_until_counted(cluster: &Cluster) {
    let client = cluster.client().with_timeout(TIMEOUT);
    let range = Range { count_only: true, ..Range::of(KeyRange::prefix(b"k")) };
    let query = commands::encode(&Query::Slice { range, continues: false });
    eventually("the node has counted its keys", async || {
        let answer = client.read(query.clone(), Consistency::Linearizable).await.unwrap();
        let slice = commands::decode::<commands::Response<Slice>>(&answer).unwrap().result.unwrap();
        slice.count == MANY_KEYS as u64
    })
    .await;
}

/// Creates or deletes keys. Every other change is near the same key, so that its block forgets earlier counts.
fn change_among_many(random: &mut StdRng) -> Op {
    let first = if random.random() { random.random_range(4000..4020) } else { random.random_range(0..MANY_KEYS) };
    if random.random_ratio(2, 3) {
        return Op::RequestPut(put(&format!("k{first:05}/{}", random.random_range(0..9)), "new"));
    }
    let end = first + random.random_range(1..if first % 8 == 0 { 300 } else { 3 });
    let [key, range_end] = [first, end].map(|number| format!("k{number:05}").into());
    Op::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

fn page_among_many(random: &mut StdRng, revision: i64) -> RangeRequest {
    let first = random.random_range(0..MANY_KEYS / 2);
    let [key, range_end] = [first, first + random.random_range(1..MANY_KEYS)].map(|at| format!("k{at:05}").into());
    RangeRequest {
        key,
        range_end,
        revision: if random.random() { 0 } else { revision - random.random_range(0..60) },
        limit: random.random_range(1..4),
        count_only: random.random_ratio(1, 4),
        ..Default::default()
    }
}

/// The first three comparisons hold, and are more work than the store does in one piece.
fn long_reading_txn(random: &mut StdRng, revision: i64) -> TxnRequest {
    let all_older_than = |revision| Compare {
        key: "k".into(),
        range_end: "l".into(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Less.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
    };
    let mut pages = || txn([(); 2].map(|()| Op::RequestRange(page_among_many(random, revision))));
    let (success, failure, mut outer) = (pages().success, pages().success, pages());
    let nested = TxnRequest { compare: vec![all_older_than(revision + random.random_range(0..2))], success, failure };
    outer.success.insert(1, RequestOp { request: Some(Op::RequestTxn(nested)) });
    TxnRequest { compare: vec![all_older_than(revision + 1); 3], ..outer }
}

struct Round<'a> {
    etcd: Api,
    ours: &'a [Api],
    /// The node that has got the last request, and the one with the watches.
    last: usize,
    watching: usize,
    /// That of etcd, and ours.
    streams: [Stream; 2],
    watches: BTreeMap<i64, WatchCreateRequest>,
    requests: &'a mut Requests,
    errors: &'a mut BTreeSet<String>,
    context: String,
}

impl<'a> Round<'a> {
    async fn begin(etcd: Api, ours: &'a [Api], requests: &'a mut Requests, errors: &'a mut BTreeSet<String>) -> Self {
        let watching = requests.random.random_range(0..ours.len());
        // Watch 0 stays, since a stream without watches tells no progress.
        let all = WatchCreateRequest { prev_kv: true, ..watch_all(requests.revision + 1) };
        let streams = [etcd.watch(all.clone()).await, ours[watching].watch(all.clone()).await].map(Stream::new);
        ours[watching].range(one("any")).await.unwrap();
        let (watches, context) = ([(0, all)].into(), String::new());
        Round { etcd, ours, last: watching, watching, streams, watches, requests, errors, context }
    }

    async fn step(&mut self, request: Request) {
        match request {
            Request::Watch(create) => self.watch(create).await,
            Request::Cancel(id) => self.cancel(id).await,
            Request::Progress => self.compare_events().await,
            Request::Compact(compact) => {
                // Compaction ends the watches that lag.
                self.compare_events().await;
                if self.call(request).await.get("header").is_some() {
                    self.requests.compacted = compact.revision.max(0);
                }
            }
            _ => drop(self.call(request).await),
        }
    }

    async fn call(&mut self, mut request: Request) -> Value {
        // Another node need not know the last write yet.
        if !matches!(&request, Request::Op(op) if is_serializable(op)) {
            self.last = self.requests.random.random_range(0..self.ours.len());
        }
        let ours = send(&self.ours[self.last], request.clone()).await;
        let mut has_gap = false;
        if let Request::Op(op) = &mut request {
            // Meant: etcd overlooks some transactions that put and delete one key.
            if may_put_and_delete(op) {
                assert_eq!(ours["code"], "InvalidArgument", "{}", self.context);
                if ours["message"] == "etcdserver: duplicate key given in txn request" {
                    return ours;
                }
            }
            name_the_order(op);
            has_gap = has_empty_operation(op);
        }
        let mut etcd = send(&self.etcd, request).await;
        // Meant: of several mistakes in a transaction, we name an empty operation first.
        if has_gap && etcd["code"] == "InvalidArgument" {
            etcd["message"] = "etcdserver: key not found".into();
        }
        // Meant: our leases are sorted.
        if let Some(Value::Array(leases)) = etcd.get_mut("leases") {
            leases.sort_by_key(|lease| number(&lease["ID"]));
        }
        assert!(ours == etcd, "{}\nnode {}: {ours}\n  etcd: {etcd}", self.context, self.last + 1);
        self.requests.revision = self.requests.revision.max(number(&etcd["header"]["revision"]));
        self.errors.extend(etcd["message"].as_str().map(str::to_owned));
        etcd
    }

    async fn watch(&mut self, create: WatchCreateRequest) {
        // "From now on" is the same for both once the node has all writes.
        self.ours[self.watching].range(one("any")).await.unwrap();
        self.send(&RequestUnion::CreateRequest(create.clone()));
        let created = self.compare_notices().await;
        if created.canceled {
            return;
        }
        let (id, start) = (created.watch_id, create.start_revision);
        self.watches.insert(id, create);
        if (1..self.requests.compacted).contains(&start) {
            assert_eq!(self.compare_notices().await.compact_revision, self.requests.compacted, "{}", self.context);
            self.watches.remove(&id);
            // Meant: etcd keeps the id, and tells no progress, until the client has cancelled the watch too.
            self.streams[0].watches.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id }));
            self.streams[0].notice(&self.context).await;
        } else if start > 0 && start == self.requests.compacted {
            // Meant: etcd has lost the deletes and the previous values of this revision.
            self.streams.iter_mut().for_each(|stream| stream.ignored.push((id, start)));
        }
    }

    async fn cancel(&mut self, watch_id: i64) {
        let exists = self.watches.contains_key(&watch_id);
        if exists {
            self.compare_events().await;
        }
        self.send(&RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        if exists {
            self.compare_notices().await;
            self.watches.remove(&watch_id);
        }
    }

    fn send(&self, request: &RequestUnion) {
        self.streams.iter().for_each(|stream| stream.watches.send(request.clone()));
    }

    async fn compare_notices(&mut self) -> WatchResponse {
        let [etcd, ours] = &mut self.streams;
        let (etcd, ours) = (etcd.notice(&self.context).await, ours.notice(&self.context).await);
        assert_eq!(comparable(&ours), comparable(&etcd), "{}", self.context);
        etcd
    }

    /// Compares what the watches have got since the last time.
    async fn compare_events(&mut self) {
        // No earlier progress can name a new revision, and a watch that has not begun tells none.
        let begun = self.watches.values().map(|watch| watch.start_revision).fold(self.requests.revision + 1, i64::max);
        while self.requests.revision < begun {
            self.call(Request::Op(Op::RequestPut(put("c", "progress")))).await;
        }
        let [etcd, ours] = &mut self.streams;
        let (mut etcd, mut ours) = (etcd.events(begun, &self.context).await, ours.events(begun, &self.context).await);
        for (id, watch) in &self.watches {
            assert_eq!(ours.remove(id), etcd.remove(id), "{}\nwatch {id}: {watch:?}", self.context);
        }
        assert_eq!(ours, etcd, "{}\nevents of watches that have ended", self.context);
    }
}

/// A stream of watches. Meant: responses may group events differently, and their headers have other revisions.
struct Stream {
    watches: Watches,
    events: BTreeMap<i64, Vec<Event>>,
    /// Watches, each with a revision whose events are not compared.
    ignored: Vec<(i64, i64)>,
}

impl Stream {
    fn new(watches: Watches) -> Stream {
        Stream { watches, events: BTreeMap::new(), ignored: Vec::new() }
    }

    fn keep_events(&mut self, response: &WatchResponse, context: &str) {
        let revision = |event: &Event| event.kv.as_ref().unwrap().mod_revision;
        let (id, header) = (response.watch_id, response.header.unwrap());
        let before = self.events.get(&id).and_then(|events| events.last()).map_or(0, revision);
        for event in response.events.iter().filter(|event| !self.ignored.contains(&(id, revision(event)))) {
            assert!((before + 1..=header.revision).contains(&revision(event)), "{context}\nmisplaced: {response:?}");
            self.events.entry(id).or_default().push(event.clone());
        }
    }

    /// The next response that creates or cancels a watch.
    async fn notice(&mut self, context: &str) -> WatchResponse {
        let notice = async {
            loop {
                let response = self.watches.responses.message().await.expect(context).expect(context);
                self.keep_events(&response, context);
                if response.created || response.canceled {
                    return response;
                }
            }
        };
        soon(context, notice).await
    }

    /// Takes the events that come before the progress at `revision`.
    async fn events(&mut self, revision: i64, context: &str) -> BTreeMap<i64, Vec<Event>> {
        eventually(&format!("{context}\nprogress at revision {revision}"), async || {
            // etcd drops the request while a watch lags.
            self.watches.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            while let Ok(response) = timeout(Duration::from_millis(20), self.watches.next()).await {
                assert!(!response.created && !response.canceled, "{context}\nunexpected: {response:?}");
                self.keep_events(&response, context);
                if response.watch_id == -1 && response.header.unwrap().revision == revision {
                    self.ignored.clear();
                    return Some(std::mem::take(&mut self.events));
                }
            }
            None
        })
        .await
    }
}

async fn send(api: &Api, request: Request) -> Value {
    match request {
        Request::Op(Op::RequestRange(range)) => outcome(api.kv().range(range).await),
        Request::Op(Op::RequestPut(put)) => outcome(api.kv().put(put).await),
        Request::Op(Op::RequestDeleteRange(delete)) => outcome(api.kv().delete_range(delete).await),
        Request::Op(Op::RequestTxn(txn)) => outcome(api.kv().txn(txn).await),
        Request::Compact(compact) => outcome(api.kv().compact(compact).await),
        Request::Grant(grant) => outcome(api.lease().lease_grant(grant).await),
        Request::GrantAny { ttl } => {
            let mut granted = api.lease().lease_grant(LeaseGrantRequest { id: 0, ttl }).await;
            if let Ok(granted) = granted.as_mut().map(Response::get_mut) {
                // It may have expired already.
                let _ = api.lease().lease_revoke(LeaseRevokeRequest { id: granted.id }).await;
                granted.id = granted.id.signum();
            }
            outcome(granted)
        }
        Request::Revoke(id) => outcome(api.lease().lease_revoke(LeaseRevokeRequest { id }).await),
        Request::KeepAlive(id) => {
            let responses =
                api.lease().lease_keep_alive(futures_util::stream::iter([LeaseKeepAliveRequest { id }])).await;
            comparable(&next(responses.unwrap().get_mut()).await)
        }
        Request::TimeToLive { id, keys } => {
            let mut lease = api.lease().lease_time_to_live(LeaseTimeToLiveRequest { id, keys }).await;
            if let Ok(lease) = lease.as_mut().map(Response::get_mut) {
                lease.keys.sort();
                if lease.ttl > 0 && (0..3600).contains(&(lease.granted_ttl - lease.ttl)) {
                    lease.ttl = lease.granted_ttl;
                }
            }
            outcome(lease)
        }
        Request::Leases => outcome(api.lease().lease_leases(LeaseLeasesRequest {}).await),
        Request::Watch(_) | Request::Cancel(_) | Request::Progress => unreachable!("these go into a stream"),
    }
}

/// A 64-bit number in JSON.
fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

fn ops(branch: &[RequestOp]) -> impl Iterator<Item = &Op> {
    branch.iter().filter_map(|op| op.request.as_ref())
}

/// The reads, puts and deletes in all branches.
fn leaves(op: &Op) -> Vec<&Op> {
    match op {
        Op::RequestTxn(txn) => ops(&txn.success).chain(ops(&txn.failure)).flat_map(leaves).collect(),
        _ => vec![op],
    }
}

fn has_empty_operation(op: &Op) -> bool {
    let Op::RequestTxn(txn) = op else { return false };
    txn.success.iter().chain(&txn.failure).any(|op| op.request.as_ref().is_none_or(has_empty_operation))
}

fn is_serializable(op: &Op) -> bool {
    leaves(op).iter().all(|op| matches!(op, Op::RequestRange(range) if range.serializable))
}

/// Whether, in some branch, one operation may put a key that another one may delete.
fn may_put_and_delete(op: &Op) -> bool {
    let Op::RequestTxn(txn) = op else { return false };
    let clash = |a: &Op, b: &Op| match (a, b) {
        (Op::RequestPut(put), Op::RequestDeleteRange(DeleteRangeRequest { key, range_end, .. })) => {
            match &range_end[..] {
                b"" => put.key == key,
                b"\0" => put.key >= key,
                _ => (key..range_end).contains(&&put.key),
            }
        }
        _ => false,
    };
    [&txn.success, &txn.failure].into_iter().any(|branch| {
        let all: Vec<_> =
            ops(branch).enumerate().flat_map(|(at, op)| leaves(op).into_iter().map(move |op| (at, op))).collect();
        ops(branch).any(may_put_and_delete) || all.iter().any(|a| all.iter().any(|b| a.0 != b.0 && clash(a.1, b.1)))
    })
}

/// Meant: without an order, etcd limits a range before it sorts it. So it is asked for the order that we take.
fn name_the_order(op: &mut Op) {
    match op {
        Op::RequestRange(range) if range.sort_order() == SortOrder::None && range.sort_target != 0 => {
            range.set_sort_order(SortOrder::Ascend);
        }
        Op::RequestTxn(txn) => {
            txn.success
                .iter_mut()
                .chain(&mut txn.failure)
                .filter_map(|op| op.request.as_mut())
                .for_each(name_the_order);
        }
        _ => {}
    }
}
