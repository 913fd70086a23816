//! Consumers that are down most of the time, under rolling restarts, outages and restores that a seed chooses.
//!
//! No two commands are equal, and the test knows those in the state. So it knows exactly what each consumer must get: which
//! changes, or which gap. `STREAM_SEED` runs another seed.

use futures_util::future::join_all;
use raft_core::LogIndex;
use raft_node_client::Consistency;
use raft_node_remote::poll::Found;
use raft_node_replica::{Cursor, GapCause, RemoteOptions};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use testkit::soon;

use super::deployments::{Client, IDS, Node, Stream};
use crate::tests::*;

/// Marks the commands that a reader with older types cannot decode.
const NEWER: u64 = 1 << 16;

#[derive(Clone, Copy, Debug)]
enum Event {
    RollingRestart,
    /// All nodes stop, with all commands in their snapshots.
    Outage,
    Restore,
}

#[derive(Clone, Copy, Debug)]
enum Reader {
    AtNode,
    Remote,
    /// Its commands have only 16 bits.
    OlderTypes,
}

struct Consumer {
    reader: Reader,
    /// As a table would hold it.
    cursor: String,
    /// The commands whose effect it has.
    seen: Vec<u64>,
}

/// A client of version 0.4.0, which stores an index.
struct OldConsumer {
    index: LogIndex,
    seen: usize,
    /// How many restores there had been when it read last.
    restores: usize,
}

struct World<N> {
    random: StdRng,
    site: Site,
    nodes: Vec<N>,
    client: Client,
    restores: usize,
    submitted: u64,
    /// The commands in the state, and how many of the first ones no node keeps as changes.
    commands: Vec<u64>,
    lost: usize,
    backups: Vec<(PathBuf, Vec<u64>)>,
    consumers: Vec<Consumer>,
    old: OldConsumer,
}

fn dir_after(site: &Site, restores: usize) -> PathBuf {
    site.dir().join(format!("cluster-{restores}"))
}

async fn connect<N: Node>(site: &Site) -> Client {
    let options = RemoteOptions::default().timeout(TIMEOUT);
    N::narrow(Client::connect_with(site.peers(IDS).into_values(), site.client_tls("web"), options).await.unwrap())
}

/// Expects exactly these `commands` of a stream, or a gap with this cause. Returns the cursor of the last change.
async fn expect(mut changes: impl Stream, expected: Result<&[u64], GapCause>) -> Option<Cursor> {
    let mut cursor = None;
    match expected {
        Ok(commands) => {
            for command in commands {
                let change = soon("a change", changes.next()).await.unwrap();
                assert_eq!(change.command, Some(*command));
                cursor = Some(change.cursor);
            }
        }
        Err(expected) => {
            assert_matches!(soon("a gap", changes.next()).await, Err(ReplicaError::Missed { cause, .. }) if cause == expected);
        }
    }
    cursor
}

impl<N: Node> World<N> {
    async fn new(seed: u64) -> Self {
        let site = Site::new();
        let nodes = N::bootstrap(&site, &dir_after(&site, 0), None).await;
        let client = connect::<N>(&site).await;
        let (cursor, _) = client.query_with_cursor(()).await.unwrap();
        let readers = [Reader::AtNode, Reader::Remote, Reader::OlderTypes].repeat(3);
        let consumers =
            readers.into_iter().map(|reader| Consumer { reader, cursor: cursor.to_string(), seen: Vec::new() });
        World {
            random: StdRng::seed_from_u64(seed),
            site,
            nodes,
            client,
            restores: 0,
            submitted: 0,
            commands: Vec::new(),
            lost: 0,
            backups: Vec::new(),
            consumers: consumers.collect(),
            old: OldConsumer { index: LogIndex::ZERO, seen: 0, restores: 0 },
        }
    }

    async fn write(&mut self, count: u32) {
        for _ in 0..count {
            self.submitted += 1;
            let command = self.submitted + if self.random.random_bool(0.2) { NEWER } else { 0 };
            self.commands.push(command);
            assert_eq!(self.client.submit(command).await, Ok(self.commands.iter().sum()));
        }
    }

    async fn back_up(&mut self) {
        let path = self.site.dir().join(format!("backup-{}", self.backups.len()));
        self.nodes.choose(&mut self.random).unwrap().back_up(&path).await;
        self.backups.push((path, self.commands.clone()));
    }

    /// So that no node finds a change in its log again.
    async fn snapshot_all(&self) {
        for node in &self.nodes {
            node.group().await.snapshot().await.unwrap();
        }
    }

    async fn stop_all(&mut self) {
        join_all(self.nodes.iter().map(|node| node.stop(false))).await;
    }

    async fn suffer(&mut self, event: Event) {
        match event {
            Event::RollingRestart => {
                self.snapshot_all().await;
                let mut order = [0, 1, 2];
                order.shuffle(&mut self.random);
                for place in order {
                    self.nodes[place].stop(self.random.random()).await;
                    let count = self.random.random_range(0..2);
                    self.write(count).await;
                    self.nodes[place] = N::start(&self.site, &dir_after(&self.site, self.restores), IDS[place]).await;
                    self.nodes[place].ready().await;
                }
            }
            Event::Outage => {
                self.snapshot_all().await;
                self.stop_all().await;
                let dir = dir_after(&self.site, self.restores);
                self.nodes = join_all(IDS.map(|id| N::start(&self.site, &dir, id))).await;
                self.lost = self.commands.len();
            }
            Event::Restore => {
                self.stop_all().await;
                let (backup, commands) = self.backups.choose(&mut self.random).unwrap().clone();
                self.restores += 1;
                self.nodes = N::bootstrap(&self.site, &dir_after(&self.site, self.restores), Some(&backup)).await;
                self.client = connect::<N>(&self.site).await;
                self.lost = commands.len();
                self.commands = commands;
            }
        }
    }

    /// Runs a consumer until it has all that the state has. Returns the cause of its gap, if it had one.
    async fn consume(&mut self, which: usize) -> Option<GapCause> {
        let consumer = &mut self.consumers[which];
        let mut expected = match self.commands.strip_prefix(&consumer.seen[..]) {
            None => Err(GapCause::Undone),
            Some(_) if consumer.seen.len() < self.lost => Err(GapCause::NotKept),
            Some(rest) => Ok(rest),
        };
        let cursor = consumer.cursor.parse().unwrap();
        let mut last = match consumer.reader {
            Reader::AtNode => expect(self.nodes.choose(&mut self.random).unwrap().changes_from(cursor), expected).await,
            Reader::Remote => expect(self.client.changes_from(cursor), expected).await,
            Reader::OlderTypes => {
                let mut changes = self.client.with_types::<u16, u64, (), ()>().changes_from(cursor);
                let each = expected.map_or_else(
                    |cause| vec![Err(cause)],
                    |commands| {
                        commands.iter().map(|command| u16::try_from(*command).or(Err(GapCause::Undecodable))).collect()
                    },
                );
                for one in each {
                    match (soon("a change", changes.next()).await, one) {
                        (Ok(change), Ok(command)) => assert_eq!(change.command, Some(command)),
                        (Err(ReplicaError::Missed { cause, .. }), Err(wanted)) if cause == wanted => {
                            expected = expected.and(Err(cause));
                        }
                        other => panic!("{other:?}"),
                    }
                }
                Some(changes.cursor())
            }
        };
        if expected.is_err() {
            let (cursor, sum) = self.client.query_with_cursor(()).await.unwrap();
            assert_eq!(sum, self.commands.iter().sum::<u64>());
            last = Some(cursor);
        }
        consumer.cursor = last.unwrap_or(cursor).to_string();
        consumer.seen.clone_from(&self.commands);
        expected.err()
    }

    /// An index is a gap after any restore, since it does not name its history.
    async fn consume_as_0_4_0(&mut self) {
        let old = &mut self.old;
        let has_gap = old.restores < self.restores || old.seen < self.lost;
        while has_gap || old.seen < self.commands.len() {
            let poll =
                postcard::serialize_with_flavor(&(old.index, Duration::from_secs(1)), b"\xf5rw1".to_vec()).unwrap();
            let answer = self.client.client().read(poll.into(), Consistency::Linearizable).await.unwrap();
            match postcard::from_bytes(&answer).unwrap() {
                Found::OldGap(_) if has_gap => {
                    let (index, _) = self.client.query_with_index(()).await.unwrap();
                    *old = OldConsumer { index, seen: self.commands.len(), restores: self.restores };
                    return;
                }
                // The node still asks the others.
                Found::OldPage(items, through) if items.is_empty() && through == old.index => {}
                Found::OldPage(items, through) if !has_gap => {
                    for item in items {
                        assert_eq!(rmp_serde::from_slice(&item.command[4..]).ok(), Some(self.commands[old.seen]));
                        old.seen += 1;
                    }
                    old.index = through;
                }
                other => panic!("{other:?}"),
            }
        }
    }

    async fn wake_some_consumers(&mut self, share: f64) -> Vec<GapCause> {
        let mut gaps = Vec::new();
        for which in 0..self.consumers.len() {
            if self.random.random_bool(share) {
                gaps.extend(self.consume(which).await);
            }
        }
        if self.random.random_bool(share) {
            soon("the old consumer catches up", self.consume_as_0_4_0()).await;
        }
        gaps
    }
}

async fn run<N: Node>(seed: u64) {
    let seed = std::env::var("STREAM_SEED").map_or(seed, |seed| seed.parse().unwrap());
    let mut world = World::<N>::new(seed).await;
    let mut events = [Event::RollingRestart, Event::Restore, Event::Outage].repeat(2);
    events.shuffle(&mut world.random);
    // The first event has changes to lose, which no consumer has read.
    world.write(2).await;
    world.suffer(Event::RollingRestart).await;
    for event in events {
        let mut gaps = world.wake_some_consumers(0.4).await;
        world.back_up().await;
        let count = world.random.random_range(0..3);
        world.write(count).await;
        gaps.extend(world.wake_some_consumers(0.4).await);
        println!("seed {seed}: the gaps {gaps:?}, then {event:?}");
        world.suffer(event).await;
        let count = world.random.random_range(0..2);
        world.write(count).await;
    }
    // The second time shows a change that comes twice.
    for _ in 0..2 {
        world.write(1).await;
        world.wake_some_consumers(1.0).await;
    }
    world.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_consumers_of_a_replica_in_memory_get_each_change_once_and_exactly_the_true_gaps() {
    Box::pin(run::<Replica<Counter>>(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_consumers_of_a_replica_on_disk_get_each_change_once_and_exactly_the_true_gaps() {
    Box::pin(run::<Replica<OnDisk<DiskCounter>>>(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_consumers_of_a_shard_in_memory_get_each_change_once_and_exactly_the_true_gaps() {
    Box::pin(run::<Shards<Counter>>(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_consumers_of_a_shard_on_disk_get_each_change_once_and_exactly_the_true_gaps() {
    Box::pin(run::<Shards<OnDisk<DiskCounter>>>(4)).await;
}
