//! The requests, and what their answers must be.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use raft_node_etcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use raft_node_etcd_proto::etcdserverpb::request_op::Request;
use raft_node_etcd_proto::etcdserverpb::response_op::Response;
use raft_node_etcd_proto::etcdserverpb::{
    Compare, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use raft_node_etcd_proto::mvccpb::KeyValue;
use rand::rngs::SmallRng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;

use crate::meter::{BUSY, Meter};
use crate::peers::grpc::{self, CallError, Channel};

/// Bytes of the values that the keys have at first.
const FIRST_VALUE: usize = 1024;
/// Keys in a page of a list.
const PAGE: usize = 500;
/// Puts in a transaction that fills a cluster, which is etcd's limit, and how many of these are under way.
const FILL: (u32, u32) = (128, 8);
/// Time limit for one of those transactions, with its repetitions.
const FILLED_WITHIN: Duration = Duration::from_mins(2);
/// Random bytes from which values are cut, so that they do not compress.
const POOL: usize = 4 << 20;
/// Pause of a client after a request that did not succeed.
const REST: Duration = Duration::from_millis(10);
/// Error of a request whose answer is not what it must be.
pub(super) const WRONG: &str = "wrong";

/// The key with this number. Keys sort like their numbers.
pub(super) fn key(number: u32) -> Bytes {
    format!("/registry/bench/{number:010}").into()
}

/// What the generator knows of the keys of a cluster.
pub(super) struct Keys {
    /// The revision of each key's last change; 0 while a failed write leaves that in doubt.
    revisions: Vec<Cell<i64>>,
    pool: Bytes,
}

impl Keys {
    pub(super) fn new(count: u32) -> Rc<Keys> {
        let mut pool = vec![0; POOL];
        SmallRng::seed_from_u64(1).fill_bytes(&mut pool);
        Rc::new(Keys { revisions: vec![Cell::new(0); count as usize], pool: pool.into() })
    }

    pub(super) fn count(&self) -> u32 {
        self.revisions.len() as u32
    }

    /// What is known now of the first `count` keys.
    pub(super) fn first(&self, count: u32) -> Rc<Keys> {
        Rc::new(Keys { revisions: self.revisions[..count as usize].to_vec(), pool: self.pool.clone() })
    }

    fn revision(&self, number: u32) -> &Cell<i64> {
        &self.revisions[number as usize]
    }

    /// Checks that `found` are the keys with these numbers, as they were last written. Nobody may write meanwhile.
    fn check(&self, numbers: Range<u32>, found: &[KeyValue]) -> Result<()> {
        ensure!(found.len() == numbers.len(), "{} keys instead of {}", found.len(), numbers.len());
        for (number, found) in numbers.zip(found) {
            let (revision, length) = (self.revision(number).get(), found.value.len());
            ensure!(found.key == key(number), "{:?} instead of key {number}", found.key);
            let is_newest = revision == 0 || found.mod_revision == revision;
            ensure!(is_newest, "key {number} has revision {} instead of {revision}", found.mod_revision);
            ensure!(length == FIRST_VALUE, "key {number} has a value of {length} bytes");
        }
        Ok(())
    }
}

/// Sends each request over the next of its connections, as etcd's own client does. Counts what goes wrong.
pub(super) struct Client {
    pub(super) meter: Meter,
    pub(super) keys: Rc<Keys>,
    addresses: Vec<SocketAddr>,
    channels: Vec<Channel>,
    turn: Cell<usize>,
    rng: RefCell<SmallRng>,
    first_error: RefCell<Option<String>>,
    _connections: JoinSet<()>,
}

impl Client {
    pub(super) async fn connect(addresses: Vec<SocketAddr>, keys: Rc<Keys>, seed: u32) -> Result<Rc<Client>> {
        let (mut channels, mut connections) = (Vec::new(), JoinSet::new());
        for &address in &addresses {
            let (channel, connection) = Channel::connect(address).await?;
            channels.push(channel);
            // The calls fail if it breaks.
            connections.spawn_local(async { drop(connection.await) });
        }
        let (meter, rng) = (Meter::new()?, RefCell::new(SmallRng::seed_from_u64(seed.into())));
        let (turn, first_error) = (Cell::new(0), RefCell::default());
        Ok(Rc::new(Client { meter, keys, addresses, channels, turn, rng, first_error, _connections: connections }))
    }

    /// A client of the same nodes, with connections of its own.
    pub(super) async fn another(&self) -> Result<Rc<Client>> {
        Client::connect(self.addresses.clone(), self.keys.clone(), 0).await
    }

    pub(super) fn connections(&self) -> usize {
        self.channels.len()
    }

    /// The connection whose turn it is.
    pub(super) fn channel(&self) -> &Channel {
        &self.channels[self.turn.replace(self.turn.get() + 1) % self.channels.len()]
    }

    /// A random number below `end`.
    pub(super) fn below(&self, end: u32) -> u32 {
        self.rng.borrow_mut().random_range(0..end)
    }

    /// A random value.
    pub(super) fn value(&self, length: usize) -> Bytes {
        let at = self.below((POOL - length) as u32) as usize;
        self.keys.pool.slice(at..at + length)
    }

    /// Why the first request failed, if one did.
    pub(super) fn first_error(&self) -> Option<String> {
        self.first_error.borrow().clone()
    }

    /// Counts a failure of this kind.
    pub(super) fn fail(&self, kind: &'static str, error: &anyhow::Error) {
        self.meter.error(kind, 1);
        self.first_error.borrow_mut().get_or_insert_with(|| format!("{error:#}"));
    }

    /// Counts an answer that `check` has found wrong.
    fn checked<T>(&self, check: Result<T>) -> Option<T> {
        check.inspect_err(|error| self.fail(WRONG, error)).ok()
    }

    /// Counts a call that did not succeed, and rests after it.
    async fn answered<A>(&self, answer: Result<A, CallError>) -> Option<A> {
        match answer {
            Ok(answer) => return Some(answer),
            Err(CallError::Busy) => self.meter.error(BUSY, 1),
            Err(CallError::Failed(error)) => self.fail("failed", &error),
        }
        tokio::time::sleep(REST).await;
        None
    }

    /// Counts an operation that has succeeded.
    pub(super) fn done(&self, begin: Instant) {
        self.meter.count();
        if self.meter.is_measuring() {
            self.meter.record(begin, Instant::now());
        }
    }

    /// The newest revision of the cluster.
    pub(super) async fn revision(&self) -> Result<i64> {
        let answer: RangeResponse = self.channel().ask(grpc::RANGE, &get(0)).await?;
        revision_in(answer.header.as_ref())
    }

    /// Gives every key its first value.
    pub(super) async fn fill(self: Rc<Self>) -> Result<()> {
        let ((puts, writers), count, mut tasks) = (FILL, self.keys.count(), JoinSet::new());
        let next = Rc::new(Cell::new(0));
        for _ in 0..writers {
            let (client, next) = (self.clone(), next.clone());
            tasks.spawn_local(async move {
                while next.get() < count {
                    let first = next.replace(next.get() + puts);
                    let written =
                        tokio::time::timeout(FILLED_WITHIN, client.write_batch(first..count.min(first + puts)));
                    written.await.with_context(|| client.first_error().unwrap_or_else(|| "no answer".to_owned()))??;
                }
                anyhow::Ok(())
            });
        }
        while let Some(ended) = tasks.join_next().await {
            ended??;
        }
        Ok(())
    }

    /// Gives these keys values like their first ones, in one transaction. It takes effect once, however often it has to
    /// be sent.
    async fn write_batch(&self, numbers: Range<u32>) -> Result<()> {
        let puts = numbers.clone().map(|number| put(number, self.value(FIRST_VALUE)));
        let request = if_unchanged(numbers.start, self.keys.revision(numbers.start).get(), puts);
        loop {
            if let Some(answer) = self.answered(self.channel().ask(grpc::TXN, &request).await).await {
                let revision = revision_after(&answer)?;
                numbers.for_each(|number| self.keys.revision(number).set(revision));
                return Ok(());
            }
        }
    }

    /// Writes the first `count` keys anew.
    pub(super) async fn rewrite(&self, count: u32) -> Result<()> {
        for first in (0..count).step_by(FILL.0 as usize) {
            let written = tokio::time::timeout(FILLED_WITHIN, self.write_batch(first..count.min(first + FILL.0)));
            written.await.context("keys are not rewritten")??;
        }
        Ok(())
    }

    /// A range of keys that were as in `keys` at this revision; 0: now.
    pub(super) async fn range(&self, numbers: Range<u32>, revision: i64, keys: &Keys) -> Option<()> {
        let request = RangeRequest { range_end: key(numbers.end), revision, ..get(numbers.start) };
        let answer: RangeResponse = self.answered(self.channel().ask(grpc::RANGE, &request).await).await?;
        self.checked(keys.check(numbers, &answer.kvs))
    }

    /// A put. Returns its revision.
    pub(super) async fn put(&self, number: u32, value: Bytes) -> Option<i64> {
        let answer = self.channel().ask(grpc::PUT, &put(number, value)).await;
        let known = self.keys.revision(number);
        if matches!(answer, Err(CallError::Failed(_))) {
            known.set(0);
        }
        let answer: PutResponse = self.answered(answer).await?;
        let revision = self.checked(revision_in(answer.header.as_ref()))?;
        known.set(known.get().max(revision));
        Some(revision)
    }

    /// A linearizable get of a key that has its first value.
    pub(super) async fn get(&self, number: u32) -> Option<()> {
        let answer: RangeResponse = self.answered(self.channel().ask(grpc::RANGE, &get(number)).await).await?;
        self.checked(self.keys.check(number..number + 1, &answer.kvs))
    }

    /// Kubernetes' update of a key that nobody else writes.
    pub(super) async fn compare_and_put(&self, number: u32, value: Bytes) -> Option<()> {
        let known = self.keys.revision(number);
        let expected = known.replace(0);
        let request = if_unchanged(number, expected, [put(number, value)]);
        let answer: TxnResponse = self.answered(self.channel().ask(grpc::TXN, &request).await).await?;
        known.set(self.checked(revision_after(&answer))?);
        if !answer.succeeded && expected != 0 {
            self.fail(WRONG, &anyhow!("key {number} has revision {} instead of {expected}", known.get()));
        }
        answer.succeeded.then_some(())
    }

    /// Reads keys that have their first values, in pages at one revision, as Kubernetes does. A page is an operation.
    pub(super) async fn list(&self, mut left: Range<u32>) -> Option<()> {
        let mut request = RangeRequest { range_end: key(left.end), limit: PAGE.try_into().ok()?, ..get(left.start) };
        while !left.is_empty() {
            let begin = Instant::now();
            let page: RangeResponse = self.answered(self.channel().ask(grpc::RANGE, &request).await).await?;
            self.done(begin);
            left.start = self.checked(check_page(&self.keys, left.clone(), &page))?;
            if request.revision == 0 {
                request.revision = self.checked(revision_in(page.header.as_ref()))?;
            }
            request.key = [&key(left.start - 1)[..], b"\0"].concat().into();
        }
        Some(())
    }
}

/// Checks that a page begins the keys that are `left` of a list. Returns the number of the first key behind it.
fn check_page(keys: &Keys, left: Range<u32>, page: &RangeResponse) -> Result<u32> {
    let end = left.start + left.len().min(PAGE) as u32;
    keys.check(left.start..end, &page.kvs)?;
    let (count, more) = (page.count, page.more);
    let is_right = usize::try_from(count) == Ok(left.len()) && more == (end < left.end);
    ensure!(is_right, "{} keys are left, but the page has count {count} and more {more}", left.len());
    Ok(end)
}

fn get(number: u32) -> RangeRequest {
    RangeRequest { key: key(number), ..RangeRequest::default() }
}

fn put(number: u32, value: Bytes) -> PutRequest {
    PutRequest { key: key(number), value, ..PutRequest::default() }
}

/// Makes `puts` if the key was last changed at `revision`, and gets the key otherwise.
fn if_unchanged(number: u32, revision: i64, puts: impl IntoIterator<Item = PutRequest>) -> TxnRequest {
    let (target, target_union) = (CompareTarget::Mod.into(), Some(TargetUnion::ModRevision(revision)));
    TxnRequest {
        compare: vec![Compare { key: key(number), target, target_union, ..Compare::default() }],
        success: puts.into_iter().map(|put| RequestOp { request: Some(Request::RequestPut(put)) }).collect(),
        failure: vec![RequestOp { request: Some(Request::RequestRange(get(number))) }],
    }
}

/// The revision that the key has after [`if_unchanged`].
fn revision_after(answer: &TxnResponse) -> Result<i64> {
    match answer.responses.first().and_then(|first| first.response.as_ref()) {
        Some(Response::ResponsePut(_)) if answer.succeeded => revision_in(answer.header.as_ref()),
        Some(Response::ResponseRange(found)) if !answer.succeeded => {
            Ok(found.kvs.first().context("a key is missing")?.mod_revision)
        }
        _ => Err(anyhow!("the answer is not that of the chosen branch")),
    }
}

fn revision_in(header: Option<&ResponseHeader>) -> Result<i64> {
    header.map(|header| header.revision).filter(|revision| *revision > 0).context("the answer has no revision")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_is_wrong_in_any_way_is_noticed() {
        let keys = Keys::new(1000);
        keys.revisions.iter().for_each(|revision| revision.set(7));
        let value = Bytes::from(vec![0; FIRST_VALUE]);
        let pair = |number| KeyValue { key: key(number), mod_revision: 7, value: value.clone(), ..KeyValue::default() };
        let first = RangeResponse { header: None, kvs: (100..600).map(pair).collect(), more: true, count: 600 };
        assert_eq!(check_page(&keys, 100..700, &first).unwrap(), 600);
        let last = RangeResponse { header: None, kvs: (600..700).map(pair).collect(), more: false, count: 100 };
        assert_eq!(check_page(&keys, 600..700, &last).unwrap(), 700);
        let faults: [fn(&mut RangeResponse); 6] = [
            |page| page.kvs.truncate(499),
            |page| page.kvs.swap(3, 4),
            |page| page.kvs[9].mod_revision = 6,
            |page| page.kvs[9].value.clear(),
            |page| page.more = false,
            |page| page.count = 500,
        ];
        for (number, fault) in faults.into_iter().enumerate() {
            let mut page = first.clone();
            fault(&mut page);
            assert!(check_page(&keys, 100..700, &page).is_err(), "fault {number}");
        }
    }
}
