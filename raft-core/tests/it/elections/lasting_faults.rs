//! Lasting faults: disks that are always slow, links that stay cut. (The swarm heals everything in the end.)

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{Config, Envelope, Input, Instant, Membership, NodeId, Raft, Recovered, WriteSeq};

const LATENCY: Duration = Duration::from_micros(500);
/// Time between two commands of the client, which are proposed to the leader.
const PAUSE: Duration = Duration::from_millis(50);

enum Happens {
    Arrives(Envelope),
    /// A server's disk has finished all writes up to this one.
    Synced(usize, WriteSeq),
}

struct Server {
    raft: Raft,
    /// The newest write that waits for the next sync, and whether a sync is in progress.
    next: Option<WriteSeq>,
    syncs: bool,
}

struct World {
    now: Instant,
    servers: Vec<Server>,
    sync: Duration,
    is_cut: fn(usize, usize) -> bool,
    events: BTreeMap<(Instant, u64), Happens>,
    count: u64,
}

impl World {
    fn new(configs: Vec<Config>, sync: Duration) -> World {
        let members = Membership::of_voters(configs.iter().map(|config| config.id));
        let server = |config| {
            let raft = Raft::new(config, Recovered::fresh(members.clone()), Instant(0)).unwrap();
            Server { raft, next: None, syncs: false }
        };
        let servers = configs.into_iter().map(server).collect();
        World { now: Instant(0), servers, sync, is_cut: |_, _| false, events: BTreeMap::new(), count: 0 }
    }

    fn later(&mut self, after: Duration, happens: Happens) {
        self.count += 1;
        self.events.insert((self.now + after, self.count), happens);
    }

    /// Carries out a server's output until there is none.
    fn settle(&mut self, at: usize) {
        loop {
            let output = self.servers[at].raft.take_output();
            if output.is_empty() {
                return;
            }
            if let Some(last) = output.apply.last_index() {
                self.servers[at].raft.step(self.now, Input::Applied(last));
            }
            if let Some(write) = output.write {
                self.servers[at].next = Some(write.seq);
                self.sync(at);
            }
            for message in output.messages {
                if !(self.is_cut)(at, message.to.0 as usize - 1) {
                    self.later(LATENCY, Happens::Arrives(message));
                }
            }
        }
    }

    /// Begins a sync of everything that waits, unless one is in progress.
    fn sync(&mut self, at: usize) {
        if !self.servers[at].syncs
            && let Some(seq) = self.servers[at].next.take()
        {
            self.servers[at].syncs = true;
            // Up to a tenth longer, so that some disk is always the last.
            let more = self.sync / 1000 * (self.count * 7919 % 100) as u32;
            self.later(self.sync + more, Happens::Synced(at, seq));
        }
    }

    fn happens(&mut self, happens: Happens) {
        let at = match happens {
            Happens::Arrives(message) => {
                let at = message.to.0 as usize - 1;
                self.servers[at].raft.step(self.now, Input::Message(message));
                at
            }
            Happens::Synced(at, seq) => {
                self.servers[at].syncs = false;
                self.servers[at].raft.step(self.now, Input::Persisted(seq));
                at
            }
        };
        self.settle(at);
        self.sync(at);
    }

    /// Simulates `time`. Returns the total of the pauses between commits that were longer than `usual`.
    fn run(&mut self, time: Duration, usual: Duration) -> Duration {
        let (end, mut client_at) = (self.now + time, self.now);
        let (mut committed, mut since, mut lost) = (self.committed(), self.now, Duration::ZERO);
        while self.now < end {
            let wakes = self.servers.iter().map(|server| server.raft.deadline()).min().unwrap();
            let event = self.events.first_key_value().map_or(Instant::NEVER, |((at, _), _)| *at);
            self.now = self.now.max(wakes.min(event).min(client_at)).min(end);
            if self.now == client_at {
                client_at = client_at + PAUSE;
                for at in 0..self.servers.len() {
                    // Only the leader accepts it.
                    let _ = self.servers[at].raft.propose(self.now, &[b"x"]);
                    self.settle(at);
                }
            } else if self.now == event {
                let happens = self.events.pop_first().unwrap().1;
                self.happens(happens);
            } else {
                for at in 0..self.servers.len() {
                    self.servers[at].raft.step(self.now, Input::Wake);
                    self.settle(at);
                }
            }
            let commit = self.committed();
            if commit > committed || self.now == end {
                lost += Some(self.now.since(since)).filter(|pause| *pause > usual).unwrap_or_default();
                (committed, since) = (commit, self.now);
            }
        }
        lost
    }

    fn committed(&self) -> u64 {
        self.servers.iter().map(|server| server.raft.commit_index().0).max().unwrap()
    }
}

fn configs(priorities: &[u8]) -> Vec<Config> {
    (1..).zip(priorities).map(|(id, &priority)| Config { priority, ..Config::new(NodeId(id), 7) }).collect()
}

/// A cluster commits even if all disks are slower than the election timeout and the limit for a write.
///
/// If a leader gave way to servers whose disks are as slow, the next one would do the same, and nothing would ever be
/// committed.
#[test]
fn disks_slower_than_every_timeout_are_enough() {
    // In the cluster of five, server 5 is cut off from the start.
    for (servers, is_cut) in
        [(1, (|_, _| false) as fn(usize, usize) -> bool), (3, |_, _| false), (5, |a, b| a.max(b) == 4)]
    {
        for sync in [760, 820, 1500, 2500].map(Duration::from_millis) {
            let mut world = World::new(configs(&vec![0; servers]), sync);
            world.is_cut = is_cut;
            world.run(Duration::from_mins(1), Duration::ZERO);
            let before = world.committed();
            let lost = world.run(Duration::from_mins(2), sync * 3);
            assert_eq!(lost, Duration::ZERO, "{servers} servers, {sync:?}");
            assert!(world.committed() - before > 2000, "{servers} servers, {sync:?}");
        }
    }
}

/// A candidate waits for votes that are still being synced.
///
/// If it stood in a new term before they came, nobody would ever be elected.
#[test]
fn somebody_is_elected_however_long_a_sync_takes() {
    for sync in [4, 8, 12].map(Duration::from_secs) {
        let mut world = World::new(configs(&[0, 0, 0]), sync);
        world.run(Duration::from_mins(10), Duration::ZERO);
        let before = world.committed();
        assert_eq!(world.run(Duration::from_mins(10), sync * 3), Duration::ZERO, "{sync:?}");
        assert!(world.committed() > before, "{sync:?}");
    }
}

/// The preferred server 5 reaches only the leader. When it is handed the leadership, it deposes the leader and is not
/// elected. So there must be few such attempts.
#[test]
fn a_preferred_server_that_reaches_only_the_leader_is_given_up() {
    let mut world = World::new(configs(&[1, 0, 0, 0, 2]), Duration::from_millis(1));
    world.run(Duration::from_secs(10), Duration::ZERO);
    world.is_cut = |from, to| matches!((from, to), (4, 1..=3) | (1..=3, 4));
    let lost = world.run(Duration::from_mins(5), Duration::from_millis(300));
    assert!(lost < Duration::from_secs(10), "{lost:?} of five minutes; every few seconds it was 85 s");
}

/// The leader remembers vain transfers for each preferred server, so that one does not make it forget the other.
#[test]
fn preferred_servers_that_reach_too_few_are_given_up_one_and_all() {
    let mut world = World::new(configs(&[1, 0, 0, 0, 0, 2, 2]), Duration::from_millis(1));
    world.run(Duration::from_secs(10), Duration::ZERO);
    world.is_cut = |from, to| matches!((from, to), (5 | 6, 1..=4) | (1..=4, 5 | 6));
    let lost = world.run(Duration::from_mins(5), Duration::from_millis(300));
    assert!(lost < Duration::from_secs(20), "{lost:?} of five minutes");
}

/// Server 3, the only preferred one, is cut off for a second every few seconds. Each time it leads, the cluster loses
/// its leader soon after.
#[test]
fn a_preferred_server_that_loses_the_leadership_again_and_again_is_given_it_less_often() {
    for works in [4, 9].map(Duration::from_secs) {
        let mut world = World::new(configs(&[0, 0, 1]), Duration::from_millis(1));
        let (mut lost, mut led) = (Duration::ZERO, 0);
        for _ in 0..60 {
            world.is_cut = |_, _| false;
            lost += world.run(works, Duration::from_millis(300));
            led += u32::from(world.servers[2].raft.is_leader());
            world.is_cut = |from, to| from == 2 || to == 2;
            lost += world.run(Duration::from_secs(1), Duration::from_millis(300));
        }
        assert!(led < 20, "{led} times of 60, and {lost:?} lost");
    }
}
