//! All disks fill up with large values of the etcd API, which are then replaced, expire or are deleted. History keeps
//! them once more, and yet no node may stop.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::join_all;
use futures_util::stream;
use raft_core::sim::schedule::Dice;
use raft_node_etcd_proto::etcdserverpb::kv_client::KvClient;
use raft_node_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use raft_node_etcd_proto::etcdserverpb::request_op::Request;
use raft_node_etcd_proto::etcdserverpb::{CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest};
use raft_node_etcd_proto::etcdserverpb::{LeaseKeepAliveRequest, PutRequest, RangeRequest};
use tokio::time::sleep;
use tonic::Response;

use crate::api::{self, Connection, Failure};
use crate::arena::Arena;

/// The size of each disk, and of each value, in bytes.
pub(crate) const DISK_BYTES: u64 = 192 << 20;
const VALUE_BYTES: usize = 400_000;
const PREFIX: &str = "large/";
/// In seconds. The leases are renewed after each put, until the disks are full.
const TTL: i64 = 5;
/// Refusals in a row after which the disks count as full.
const REFUSALS: usize = 8;
/// Time limits of a call, and of each step.
const CALL_WITHIN: Duration = Duration::from_secs(10);
const STEP_WITHIN: Duration = Duration::from_mins(3);
const PAUSE: Duration = Duration::from_millis(200);

struct Run<'a> {
    arena: &'a mut Arena,
    connection: Connection,
    dice: Dice,
    /// What is being done, and since when.
    step: (&'static str, Instant),
}

pub(crate) async fn run(arena: &mut Arena) -> Result<()> {
    let connection = connect(arena, 0);
    let mut run = Run { dice: Dice::new(arena.seed(), 8), arena, connection, step: ("", Instant::now()) };
    for leases in [1, 20] {
        run.fill(leases).await?;
        run.begin("the leases expire");
        while run.count().await != Some(0) {
            run.check().await?;
        }
        run.make_space().await?;
    }
    run.copy().await?;
    run.fill(0).await?;
    run.delete().await?;
    run.make_space().await
}

fn connect(arena: &Arena, number: u64) -> Connection {
    Connection::new(&arena.cluster.etcd_addresses(), Dice::new(arena.seed(), 100 + number), CALL_WITHIN)
}

fn key(number: u64) -> String {
    format!("{PREFIX}{number:04}")
}

impl Run<'_> {
    fn begin(&mut self, step: &'static str) {
        self.arena.journal.say(step);
        self.step = (step, Instant::now());
    }

    /// Fails if a node has stopped, or the step takes too long. Otherwise it pauses.
    async fn check(&mut self) -> Result<()> {
        let (step, since) = self.step;
        if let Some(stopped) = self.arena.cluster.reap()?.pop() {
            bail!("{step}: {stopped}");
        }
        ensure!(since.elapsed() < STEP_WITHIN, "{step}: not done within {STEP_WITHIN:?}");
        sleep(PAUSE).await;
        Ok(())
    }

    /// A value in the format of all others, which cannot be compressed.
    fn value(&mut self) -> Vec<u8> {
        let noise = std::iter::repeat_with(|| self.dice.number().to_le_bytes()).flatten();
        b"1:".iter().copied().chain(noise).take(VALUE_BYTES).collect()
    }

    async fn count(&mut self) -> Option<i64> {
        let count = RangeRequest { count_only: true, ..api::with_prefix(PREFIX) };
        self.connection.range(count).await.ok().map(|range| range.count)
    }

    /// Renews the leases from 1 on, and grants those that do not exist.
    async fn keep(&mut self, leases: i64) -> Result<(), Failure> {
        let requests = stream::iter((1..=leases).map(|id| LeaseKeepAliveRequest { id }));
        let renew = |channel, requests| async {
            let mut responses = LeaseClient::new(channel).lease_keep_alive(requests).await?.into_inner();
            let mut missing = Vec::new();
            while let Some(response) = responses.message().await? {
                missing.extend((response.ttl == 0).then_some(response.id));
            }
            Ok(Response::new(missing))
        };
        for id in self.connection.call(requests, renew).await? {
            let grant = |channel, grant| async { LeaseClient::new(channel).lease_grant(grant).await };
            self.connection.call(LeaseGrantRequest { id, ttl: TTL }, grant).await?;
        }
        Ok(())
    }

    /// Puts values until they are refused. So many leases take turns.
    async fn fill(&mut self, leases: i64) -> Result<()> {
        self.begin("the disks fill up");
        let (mut values, mut refusals) = (0, 0);
        while refusals < REFUSALS {
            let lease = if leases == 0 { 0 } else { values % leases + 1 };
            let put = PutRequest { lease, ..api::put_request(&key(values.cast_unsigned()), &self.value()) };
            // If that fails, the put does too, or the lease still lives.
            let _ = self.keep(leases).await;
            match self.connection.put(put).await {
                Ok(_) => (values, refusals) = (values + 1, 0),
                Err(failure) => {
                    refusals += usize::from(failure == Failure::NotDone && values > 0);
                    self.check().await?;
                }
            }
        }
        self.arena.notes.count("all disks full");
        self.arena.notes.figures.push(format!("{values} values with {leases} leases have filled the disks"));
        Ok(())
    }

    /// Short transactions write more than all disks take: each copies the same values.
    async fn copy(&mut self) -> Result<()> {
        const KEYS: u64 = 40;
        self.begin("values are copied");
        for number in 0..KEYS {
            let put = api::put_request(&key(number), &self.value());
            while self.connection.put(put.clone()).await.is_err() {
                self.check().await?;
            }
        }
        let copy =
            |number| Request::RequestPut(PutRequest { ignore_value: true, ..api::put_request(&key(number), b"") });
        let is_absent = Compare { key: "none".into(), ..Compare::default() };
        let send = async |number| {
            connect(self.arena, number).txn(is_absent.clone(), (0..KEYS).map(copy).collect(), Vec::new()).await
        };
        for outcome in join_all((1..=16).map(send)).await {
            ensure!(!matches!(outcome, Err(Failure::Other(_))), "copying: {outcome:?}");
        }
        self.check().await
    }

    /// Deletes all at once, or else in ever smaller parts.
    async fn delete(&mut self) -> Result<()> {
        self.begin("the values are deleted");
        let (mut next, mut at_once) = (0, 1024);
        while self.count().await != Some(0) {
            let range =
                DeleteRangeRequest { key: key(0).into(), range_end: key(next + at_once).into(), prev_kv: false };
            let delete = |channel, range| async { KvClient::new(channel).delete_range(range).await };
            if self.connection.call(range, delete).await.is_ok() {
                next += at_once;
            } else {
                at_once = (at_once / 2).max(8);
                self.compact().await;
                self.check().await?;
            }
        }
        Ok(())
    }

    async fn compact(&mut self) {
        let Ok(revision) = self.connection.revision().await else { return };
        let compact = |channel, request| async { KvClient::new(channel).compact(request).await };
        // That revision may be compacted already.
        let _ = self.connection.call(CompactionRequest { revision, physical: false }, compact).await;
    }

    /// Compacts history until every disk is mostly free, and the other clients can write again.
    async fn make_space(&mut self) -> Result<()> {
        self.begin("the space comes back");
        let is_free = |arena: &Arena| {
            let disks = arena.small.iter().map(|(_, disk)| disk).chain(&arena.further_disks);
            disks.map(|disk| Ok(disk.used()? < DISK_BYTES / 2)).collect::<Result<Vec<_>>>()
        };
        while is_free(self.arena)?.contains(&false) {
            self.compact().await;
            self.check().await?;
        }
        self.arena.load.next_write(STEP_WITHIN).await.context("after a compaction")?;
        Ok(())
    }
}
