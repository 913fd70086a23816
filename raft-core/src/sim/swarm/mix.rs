//! What a seed decides: sizes, settings and which faults, how often and how bad. Each seed picks its own mix, and leaves most
//! things out: faults that never come alone hide one another ("swarm testing", Groce et al., 2012).

use std::time::Duration;

use crate::sim::schedule::Dice;
use crate::types::{Config, Lease, NodeId};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Links are cut so that the cluster falls into two or more parts.
    Partition,
    /// Some directed links are cut.
    OneWay,
    /// A link comes and goes.
    Flap,
    /// A link is slow.
    Slow,
    /// The whole network loses, repeats and delays.
    Storm,
    /// Servers crash, and come back. In some seeds a follower also comes back with an older copy of its disk, in which
    /// no vote is missing.
    Crash,
    /// A server is frozen for a while.
    Pause,
    /// A disk takes seconds for a sync.
    Stall,
    /// A sync fails, which stops its server.
    SyncError,
    /// The contents of a disk are corrupted. Its server notices when it reads them, and stays down. In some seeds
    /// a log also loses its end, below its high-water mark, and disks are reverted as with [`Fault::Crash`].
    ///
    /// If the membership changes in this run, the server may come back with an empty disk. It is refused under its old
    /// id until it has been removed and added with a new identity.
    DiskLoss,
    /// A server comes back with an old image of its disk, and does not know.
    ///
    /// Raft does not tolerate this, so no seed includes it. It is here to test that the consequences are noticed.
    Rollback,
    /// Clients send more than the cluster can take.
    Overload,
    /// Not a fault: a leader is asked to hand over, at a random moment.
    Transfer,
}

impl Fault {
    /// All faults that a cluster must survive: all but [`Fault::Rollback`].
    const ALL: [Fault; 12] = [
        Fault::Partition,
        Fault::OneWay,
        Fault::Flap,
        Fault::Slow,
        Fault::Storm,
        Fault::Crash,
        Fault::Pause,
        Fault::Stall,
        Fault::SyncError,
        Fault::DiskLoss,
        Fault::Overload,
        Fault::Transfer,
    ];
}

/// How a link treats messages. Probabilities are in thousandths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quality {
    /// Probability that a message is lost.
    pub loss: u64,
    /// Probability that a message is delivered twice.
    pub duplication: u64,
    /// Shortest and longest ordinary delay.
    pub delay: (Duration, Duration),
    /// Probability that a message is delayed for longer than usual.
    pub straggling: u64,
    /// Longest additional delay of such a message.
    pub straggle: Duration,
}

impl Quality {
    /// Quality of every link once the faults are over.
    pub const GOOD: Quality = Quality {
        loss: 0,
        duplication: 0,
        delay: (Duration::from_micros(100), Duration::from_micros(900)),
        straggling: 0,
        straggle: Duration::ZERO,
    };
}

/// How the membership changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changes {
    /// Number of additional servers, which are no members at first.
    pub spares: usize,
    /// Mean time between two changes, except that one in three follows within 60 ms.
    pub interval: Duration,
}

/// When logs are compacted, and how well snapshots travel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compaction {
    /// Number of applied entries, beyond `keep`, that a log may hold before it is compacted.
    pub every: u64,
    /// Number of entries that are kept for slow followers, although the saved state covers them.
    pub keep: u64,
    /// Shortest and longest time that the transfer of a snapshot takes.
    pub transfer: (Duration, Duration),
    /// Transfers that break off, in thousandths.
    pub failing: u64,
    /// Longest time that a state machine takes to replace its state.
    pub restore: Duration,
}

/// Idle periods, in which no client or operator sends requests, so that the cluster can go to
/// [sleep](Config::quiesce_after).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Naps {
    /// Time from the beginning of one idle period to that of the next.
    pub every: Duration,
    /// Length of an idle period.
    pub length: Duration,
    /// Longest time until the two ends of a link are told that it was cut or mended, or that the other end has died,
    /// started or been frozen.
    pub noticed_within: Duration,
}

/// Some clients open sessions, and repeat each command in them until they know its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sessions {
    /// Number of clients with a session.
    pub clients: usize,
    /// Most sessions that the state machine keeps. When one more is opened, the least recently used one ends.
    pub kept: u32,
    /// Probability, in thousandths, that a client forgets its session before it begins a new operation, and opens
    /// another.
    pub forgetful: u64,
    /// Attempts, in thousandths, for which the client waits at most 40 ms before it repeats them.
    pub impatient: u64,
    /// Probability, in thousandths, that after a command a delayed copy of the one before reaches a server.
    pub copies: u64,
}

/// Everything that a seed decides beforehand.
#[derive(Clone, Debug)]
pub struct Mix {
    /// Number of servers that found the cluster.
    pub servers: usize,
    /// How the membership changes; `None` if it does not.
    pub changes: Option<Changes>,
    /// Settings of the cores; id, identity, priority and seed of each are filled in.
    pub config: Config,
    /// How long faults go on.
    pub troubled: Duration,
    /// Which faults happen.
    pub faults: Vec<Fault>,
    /// Mean time between two faults.
    pub fault_interval: Duration,
    /// Quality of the links between servers, except during a storm.
    pub links: Quality,
    /// Messages between two servers arrive in order, as on one connection.
    pub ordered: bool,
    /// Both ends of a link are told at once when it is cut or mended, and when one of them crashes or starts. Without
    /// effect if groups sleep: see [`Naps::noticed_within`].
    pub tells_resets: bool,
    /// Shortest and longest sync.
    pub sync: (Duration, Duration),
    /// Syncs that take 50 times as long, in thousandths.
    pub sync_hiccups: u64,
    /// A crash may tear a write.
    pub tears: bool,
    /// Longest time from the first item in a server's inbox until the server processes all of it.
    pub loop_delay: Duration,
    /// How many messages and requests an inbox holds.
    pub inbox: usize,
    /// Longest time that a state machine takes for the entries of one job.
    pub apply: Duration,
    /// State machines save their state now and then. Otherwise they only do so when a log is compacted.
    pub keeps_state: bool,
    /// How fast each founder's clock runs, in thousandths of the true rate. Clocks of other servers run true.
    pub clock_rates: Vec<u64>,
    /// Number of clients.
    pub clients: usize,
    /// Number of independent objects.
    pub keys: u8,
    /// Mean time that a client thinks between two operations.
    pub think: Duration,
    /// How long a client waits for an answer.
    pub patience: Duration,
    /// Largest padding of a command, in bytes.
    pub padding: usize,
    /// When logs are compacted; `None` if they never are.
    pub compaction: Option<Compaction>,
    /// A core learns of applied entries only when its server next works for another reason, as in a node; otherwise at
    /// once.
    pub late_progress: bool,
    /// [`Config::priority`] of each founder.
    pub priorities: Vec<u8>,
    /// Idle periods; `None` if groups do not sleep.
    pub naps: Option<Naps>,
    /// Sessions, in which clients repeat commands; `None` if there are none.
    pub sessions: Option<Sessions>,
}

impl Mix {
    /// The mix of a seed.
    pub fn of(seed: u64) -> Mix {
        let mut dice = Dice::new(seed, MIX);
        let dice = &mut dice;
        let servers = [1, 3, 3, 3, 3, 3, 5, 5, 5, 7][dice.pick(10)];
        let mut config = config(seed, dice);
        let mut faults: Vec<Fault> = Fault::ALL.into_iter().filter(|_| dice.chance(2, 5)).collect();
        if faults.is_empty() {
            faults.push(Fault::ALL[dice.pick(Fault::ALL.len())]);
        }
        let changes = changes(seed, servers);
        let wild = dice.chance(1, 4);
        let drift = [0, 10, 200][dice.pick(3)];
        if config.check_quorum && dice.chance(1, 2) {
            // The fastest clock gains that much on the slowest one.
            let drift_per_mille = (2 * drift * 1000 / (1000 + drift) + 1) as u32;
            config.lease = Some(Lease { drift_per_mille });
        }
        let naps = naps(seed, &mut config);
        let ranks = if dice.chance(1, 4) { 2 } else { 0 };
        Mix {
            servers,
            changes,
            troubled: Duration::from_secs(dice.between(60, 75)),
            faults,
            fault_interval: dice.time(Duration::from_millis(300), Duration::from_secs(6)),
            links: links(dice),
            ordered: dice.chance(1, 4),
            tells_resets: dice.chance(1, 2),
            sync: sync(dice),
            sync_hiccups: if dice.chance(1, 3) { dice.between(1, 30) } else { 0 },
            tears: dice.chance(1, 2),
            loop_delay: if dice.chance(1, 3) { dice.time(Duration::ZERO, millis(3)) } else { Duration::ZERO },
            inbox: if dice.chance(1, 4) { dice.between(8, 64) as usize } else { 4096 },
            apply: if dice.chance(1, 3) { dice.time(Duration::ZERO, millis(30)) } else { Duration::ZERO },
            keeps_state: dice.chance(2, 3),
            clock_rates: (0..servers).map(|_| dice.between(1000 - drift, 1000 + drift)).collect(),
            clients: dice.between(2, 6) as usize,
            keys: dice.between(1, 6) as u8,
            think: dice.time(millis(20), millis(if wild { 60 } else { 400 })),
            patience: dice.time(millis(300), millis(3000)),
            padding: if dice.chance(1, 3) { dice.between(1, 600) as usize } else { 0 },
            late_progress: dice.chance(1, 2),
            priorities: (0..servers).map(|_| dice.between(0, ranks) as u8).collect(),
            compaction: compaction(&mut Dice::new(seed, COMPACTION)),
            naps,
            sessions: None,
            config,
        }
        .with_sessions(seed)
    }

    /// In half of the seeds clients have sessions. Now and then fewer are kept than there are clients with one.
    fn with_sessions(self, seed: u64) -> Mix {
        let mut dice = Dice::new(seed, SESSIONS);
        let clients = dice.between(1, self.clients as u64);
        let kept = dice.between((clients - 1).max(1), clients + 3) as u32;
        let forgetful = if dice.chance(1, 2) { dice.between(1, 100) } else { 0 };
        let impatient = if dice.chance(1, 2) { dice.between(1, 300) } else { 0 };
        let copies = if dice.chance(1, 2) { dice.between(1, 100) } else { 0 };
        let sessions = Sessions { clients: clients as usize, kept, forgetful, impatient, copies };
        Mix { sessions: dice.chance(1, 2).then_some(sessions), ..self }
    }

    /// Number of servers, those included that do not belong to the cluster at first.
    pub fn slots(&self) -> usize {
        self.servers + self.changes.map_or(0, |changes| changes.spares)
    }

    /// Whether a fault can happen at all.
    pub fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }
}

/// Random stream of most of the mix. The parts below have their own, so that they are independent of it, and a change
/// to one does not affect the rest.
const MIX: u64 = 1000;
const COMPACTION: u64 = 1001;
const NAPS: u64 = 1002;
const CHANGES: u64 = 1003;
const SESSIONS: u64 = 1004;

/// In half of the seeds the membership changes.
fn changes(seed: u64, servers: usize) -> Option<Changes> {
    let mut dice = Dice::new(seed, CHANGES);
    let spares = dice.between(u64::from(servers < 3), 4.min(8 - servers as u64)) as usize;
    let interval = dice.time(millis(100), millis(4000));
    dice.chance(1, 2).then_some(Changes { spares, interval })
}

/// In a quarter of the seeds groups sleep. Half of these have the other settings of a node with many groups, too.
fn naps(seed: u64, config: &mut Config) -> Option<Naps> {
    if seed % 4 != 1 {
        return None;
    }
    let mut dice = Dice::new(seed, NAPS);
    let after = config.heartbeat_interval * dice.between(2, 6) as u32;
    config.quiesce_after = Some(after);
    (config.align_timers, config.keep_spare_entries) = (seed % 8 == 1, seed % 8 != 1);
    let length = after * 2 + dice.time(millis(500), millis(12_000));
    let every = length + dice.time(millis(300), millis(4000));
    Some(Naps { every, length, noticed_within: dice.time(millis(1), millis(3000)) })
}

fn millis(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Most settings keep their default; small limits bring out what large ones hide.
fn config(seed: u64, dice: &mut Dice) -> Config {
    let election_timeout = dice.time(millis(200), millis(1200));
    let mut config = Config {
        election_timeout,
        heartbeat_interval: election_timeout / dice.between(2, 8) as u32,
        pre_vote: dice.chance(3, 4),
        check_quorum: dice.chance(3, 4),
        no_op_on_election: dice.chance(3, 4),
        max_write_stall: Some(dice.time(millis(500), millis(3000))),
        seed,
        ..Config::new(NodeId(1), 0)
    };
    let mut limit = |setting: &mut usize, low, high| {
        if dice.chance(1, 4) {
            *setting = dice.between(low, high) as usize;
        }
    };
    limit(&mut config.max_append_bytes, 1, 2000);
    limit(&mut config.max_inflight_appends, 1, 16);
    limit(&mut config.max_inflight_bytes, 1, 4000);
    limit(&mut config.max_uncommitted_bytes, 60, 2000);
    limit(&mut config.max_unapplied_bytes, 60, 2000);
    limit(&mut config.max_cached_bytes, 0, 2000);
    limit(&mut config.max_reject_runs, 1, 6);
    config.commit_notification_delay =
        [0, 2, 50][(seed / 3 % 3) as usize] * millis(1).min(config.heartbeat_interval / 50);
    config.batch_delay = [0, 5, 60][(seed / 7 % 3) as usize] * millis(1);
    config.early_election = seed / 11 % 5 >= 2;
    config.quick_start = seed % 7 >= 2;
    config.catch_up_bytes_per_second = [usize::MAX, 100_000, 20_000][(seed / 5 % 3) as usize];
    config.max_promotion_lag = [1000, 10, 0][(seed % 3) as usize];
    config
}

fn links(dice: &mut Dice) -> Quality {
    let mut some = |of, outof, low, high| if dice.chance(of, outof) { dice.between(low, high) } else { 0 };
    let (loss, duplication) = (some(1, 2, 1, 120), some(1, 3, 1, 100));
    let (straggling, straggle) = (some(1, 3, 1, 100), some(1, 1, 20, 2500));
    let slowest = dice.between(1, 30);
    let fastest = if dice.chance(1, 2) { slowest * 900 } else { 100 };
    Quality {
        loss,
        duplication,
        delay: (Duration::from_micros(fastest), millis(slowest)),
        straggling,
        straggle: millis(straggle),
    }
}

/// Of four seeds, one never compacts, two do all the time, and one seldom.
fn compaction(dice: &mut Dice) -> Option<Compaction> {
    let (every, keep) = match dice.pick(4) {
        0 => return None,
        1 | 2 => (dice.between(0, 20), dice.between(0, 8)),
        _ => (dice.between(30, 200), dice.between(0, 60)),
    };
    let slowest = if dice.chance(1, 2) { dice.between(2, 20) } else { dice.between(20, 3000) };
    Some(Compaction {
        every,
        keep,
        transfer: (millis(1), millis(slowest)),
        failing: if dice.chance(1, 2) { dice.between(50, 500) } else { 0 },
        restore: if dice.chance(1, 2) { dice.time(Duration::ZERO, millis(300)) } else { millis(2) },
    })
}

fn sync(dice: &mut Dice) -> (Duration, Duration) {
    match dice.pick(3) {
        0 => (Duration::from_micros(50), millis(1)),
        1 => (millis(1), millis(8)),
        _ => (millis(1), millis(60)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mix_is_valid_and_lasts_a_minute() {
        for seed in 0..2000 {
            let mix = Mix::of(seed);
            mix.config.validate().unwrap();
            assert!(mix.troubled >= Duration::from_mins(1) && !mix.faults.is_empty());
            assert!(mix.links.delay.0 <= mix.links.delay.1 && mix.sync.0 <= mix.sync.1);
            assert_eq!((mix.clock_rates.len(), mix.priorities.len()), (mix.servers, mix.servers));
            assert!(mix.compaction.is_none_or(|policy| policy.transfer.0 <= policy.transfer.1));
        }
    }

    /// If both used the same random stream, a log that keeps 5 to 8 or more than 30 entries would never meet a change
    /// of the membership.
    #[test]
    fn how_logs_are_compacted_says_nothing_of_how_the_membership_changes() {
        let mixes: Vec<Mix> = (0..2000).map(Mix::of).collect();
        let both = |keep: std::ops::RangeInclusive<u64>, changes: bool| {
            let kept = |mix: &&Mix| mix.compaction.is_some_and(|policy| keep.contains(&policy.keep));
            mixes.iter().filter(kept).filter(|mix| mix.changes.is_some() == changes).count()
        };
        for keep in [0..=4, 5..=8, 9..=30, 31..=60] {
            let (with, without) = (both(keep.clone(), true), both(keep.clone(), false));
            assert!(with * 3 > without && without * 3 > with && with >= 50, "{keep:?}: {with} and {without}");
        }
        for spares in [1, 4] {
            let with = mixes.iter().filter(|mix| mix.changes.is_some_and(|changes| changes.spares == spares));
            assert!(with.filter(|mix| mix.compaction.is_none()).count() >= 10, "{spares} spares, and never compacted");
        }
    }

    #[test]
    fn half_of_the_seeds_have_sessions_some_for_all_clients_and_some_with_too_little_room() {
        let mixes: Vec<Mix> = (0..400).map(Mix::of).collect();
        let with = |is: fn(&Sessions, &Mix) -> bool| {
            mixes.iter().filter(|mix| mix.sessions.is_some_and(|sessions| is(&sessions, mix))).count()
        };
        assert!((150..250).contains(&with(|_, _| true)));
        assert!(with(|sessions, mix| sessions.clients == mix.clients) > 20);
        assert!(with(|sessions, mix| sessions.clients < mix.clients) > 20);
        assert!(with(|sessions, _| (sessions.kept as usize) < sessions.clients) > 10);
        assert!(with(|sessions, _| sessions.forgetful > 0 && sessions.impatient == 0) > 10);
    }

    #[test]
    fn seeds_differ_in_every_fault_and_size() {
        let mixes: Vec<Mix> = (0..200).map(Mix::of).collect();
        for fault in Fault::ALL {
            let with = mixes.iter().filter(|mix| mix.has(fault)).count();
            assert!((40..160).contains(&with), "{fault:?} in {with} of 200");
        }
        for servers in [1, 3, 5, 7] {
            assert!(mixes.iter().any(|mix| mix.servers == servers), "{servers} servers");
        }
    }
}
