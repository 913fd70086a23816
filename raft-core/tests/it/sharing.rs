//! Many groups on three nodes, with [`Budgets`]: node 1 leads them all, and node 3 is behind a narrow link.

mod leaders;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_core::driver::{Budgets, Driver, Job};
use raft_core::sim::outbox::Outbox;
use raft_core::{
    Config, Entries, Envelope, Fetch, GroupId, Input, Instant, LogIndex, Membership, Message, NodeId, Raft, Recovered,
    Segment, Thrift,
};

const MIB: usize = 1 << 20;
/// Step of the time. Disks and messages take one, unless they wait at the link.
const TICK: Duration = Duration::from_micros(500);
const RATE: usize = 16_000_000;
const WINDOW: usize = 4 * MIB;
const CACHE: usize = 4 * MIB;
const LEADER: usize = 0;
const NEAR: usize = 1;
const FAR: usize = 2;

/// Changes the settings of a group.
type Tune = fn(u64, &mut Config);

struct Member {
    driver: Driver<(), ()>,
    /// Its disk, by first index. Nothing is ever truncated or compacted.
    log: BTreeMap<LogIndex, Segment>,
    inbox: Vec<Input>,
    /// It hears nothing, and nothing of it is heard.
    is_away: bool,
    /// Reads from its disk.
    fetches: usize,
}

impl Member {
    fn new(node: usize, group: u64, tune: Tune) -> Member {
        let mut config = Config {
            // Only the first node ever stands for election, unless `tune` says otherwise.
            election_timeout: if node == LEADER { Duration::from_millis(400) } else { Duration::from_hours(1) },
            max_append_bytes: 256 << 10,
            max_inflight_bytes: WINDOW,
            catch_up_bytes_per_second: RATE,
            keep_spare_entries: false,
            ..Config::new(NodeId(node as u64 + 1), group)
        };
        tune(group, &mut config);
        let recovered = Recovered::fresh(Membership::of_voters([1, 2, 3].map(NodeId)));
        let driver = Driver::new(Raft::new(config, recovered, Instant(0)).expect("valid settings"));
        Member { driver, log: BTreeMap::new(), inbox: Vec::new(), is_away: false, fetches: 0 }
    }

    /// Takes in its inbox, and returns the messages that follow.
    fn turn(&mut self, now: Instant) -> Vec<Envelope> {
        self.driver.step(now, Input::Wake);
        self.inbox.drain(..).for_each(|input| self.driver.step(now, input));
        self.carry_out(now)
    }

    fn carry_out(&mut self, now: Instant) -> Vec<Envelope> {
        let mut out = Outbox::default();
        while self.driver.turn(now, &mut out) {}
        for write in out.writes {
            self.log.extend(write.entries.segments().iter().map(|segment| (segment.first_index(), segment.clone())));
            self.inbox.push(Input::Persisted(write.seq));
        }
        for job in out.jobs {
            let Job::Apply { entries, .. } = job else { panic!("nobody reads, and there are no snapshots") };
            self.inbox.extend(entries.last_index().map(Input::Applied));
        }
        self.fetches += out.fetches.len();
        for fetch in out.fetches {
            self.inbox.push(Input::Fetched { id: fetch.id, entries: self.read(fetch) });
        }
        out.messages
    }

    fn read(&self, Fetch { first, last, max_bytes, .. }: Fetch) -> Entries {
        let mut entries = Entries::new();
        for index in (first.0..=last.0).map(LogIndex) {
            let entry = self.log.range(..=index).next_back().and_then(|(_, segment)| segment.slice(index, index));
            let entry = entry.expect("it was written");
            if !entries.is_empty() && entries.byte_len() + entry.byte_len() > max_bytes {
                break;
            }
            entries.push(entry).expect("contiguous");
        }
        entries
    }

    fn last_index(&self) -> LogIndex {
        self.log.values().next_back().map_or(LogIndex::ZERO, Segment::last_index)
    }
}

struct Node {
    groups: BTreeMap<GroupId, Member>,
    budgets: Budgets,
}

impl Node {
    fn tick(&mut self, now: Instant, sent: &mut Vec<(GroupId, Envelope)>) {
        for (&id, member) in &mut self.groups {
            if !member.inbox.is_empty() || member.driver.deadline() <= now {
                sent.extend(member.turn(now).into_iter().map(|message| (id, message)));
                self.budgets.look(now, id, &mut member.driver);
            }
        }
        // Not at any other time, so that a deadline that is too late shows.
        while self.budgets.deadline() <= now {
            let permit = self.budgets.next_permit(now).expect("it is due");
            let id = permit.group();
            let member = self.groups.get_mut(&id).expect("a group that has ended was forgotten");
            member.driver.permit(permit);
            sent.extend(member.carry_out(now).into_iter().map(|message| (id, message)));
            self.budgets.look(now, id, &mut member.driver);
        }
    }
}

struct Cluster {
    now: Instant,
    nodes: [Node; 3],
    /// Bytes a second that the link to node 3 carries.
    capacity: usize,
    /// Messages on that link, and when each has passed it.
    link: VecDeque<(Instant, GroupId, Envelope)>,
    /// For each tick since they were last cleared: how long a message would wait at that link.
    waits: Vec<Duration>,
    /// Bytes of entries that were sent over it.
    sent: usize,
}

impl Cluster {
    fn new(groups: u64, capacity: usize, tune: Tune) -> Cluster {
        let node = |node| Node {
            groups: (1..=groups).map(|group| (GroupId(group), Member::new(node, group, tune))).collect(),
            budgets: Budgets::new(CACHE),
        };
        let nodes = [LEADER, NEAR, FAR].map(node);
        let mut cluster = Cluster { now: Instant(0), nodes, capacity, link: VecDeque::new(), waits: vec![], sent: 0 };
        cluster.pass(1000);
        assert!(cluster.nodes[LEADER].groups.values().all(|member| member.driver.core().is_leader()));
        cluster
    }

    /// A cluster whose node 3 has missed so many KiB in each group, and is still away.
    fn with_absence(groups: u64, kib: usize, capacity: usize) -> Cluster {
        Cluster::new(groups, capacity, |_, _| {}).after_absence(kib)
    }

    fn after_absence(mut self, kib: usize) -> Cluster {
        self.set_away(FAR, true);
        (1..=self.nodes[LEADER].groups.len() as u64).for_each(|group| self.write(group, kib));
        self.pass(500);
        self
    }

    fn member(&mut self, node: usize, group: u64) -> &mut Member {
        self.nodes[node].groups.get_mut(&GroupId(group)).expect("it is open")
    }

    /// The node that leads a group: the first, unless it has handed over to the second.
    fn leader(&self, group: u64) -> usize {
        if self.nodes[NEAR].groups[&GroupId(group)].driver.core().is_leader() { NEAR } else { LEADER }
    }

    /// The leaders learn of the link at once.
    fn set_away(&mut self, node: usize, is_away: bool) {
        self.nodes[node].groups.values_mut().for_each(|member| member.is_away = is_away);
        let reset = |member: &mut Member| member.inbox.push(Input::LinkReset(NodeId(node as u64 + 1)));
        let near = self.nodes[..FAR].iter_mut().flat_map(|node| node.groups.values_mut());
        near.filter(|member| member.driver.core().is_leader()).for_each(reset);
        (self.waits, self.sent) = (Vec::new(), 0);
    }

    /// Proposes commands of 4 KiB, sixteen in a tick.
    fn write(&mut self, group: u64, kib: usize) {
        for number in 1..=kib / 4 {
            self.propose(group);
            if number % 16 == 0 {
                self.tick();
            }
        }
    }

    fn propose(&mut self, group: u64) {
        self.propose_bytes(group, &[7; 4096]);
    }

    fn propose_bytes(&mut self, group: u64, command: &'static [u8]) {
        let (now, member) = (self.now, self.member(self.leader(group), group));
        member.driver.propose(now, Bytes::from_static(command), ());
        member.inbox.push(Input::Wake);
    }

    fn tick(&mut self) {
        self.now = self.now + TICK;
        let (now, mut sent) = (self.now, Vec::new());
        self.nodes.iter_mut().for_each(|node| node.tick(now, &mut sent));
        for (group, message) in sent {
            if message.to != NodeId(3) {
                self.deliver(group, message);
            } else if !self.nodes[FAR].groups[&group].is_away {
                let bytes =
                    if let Message::AppendEntries(append) = &message.body { append.entries.byte_len() } else { 0 };
                let takes = Duration::from_secs_f64(bytes as f64 / self.capacity as f64);
                self.link.push_back((self.link.back().map_or(now, |(at, ..)| now.max(*at)) + takes, group, message));
                self.sent += bytes;
            }
        }
        while let Some((_, group, message)) = self.link.pop_front_if(|(at, ..)| *at <= now) {
            self.deliver(group, message);
        }
        self.waits.push(self.link.back().map_or(Duration::ZERO, |(at, ..)| at.since(now)));
    }

    fn deliver(&mut self, group: GroupId, message: Envelope) {
        let is_there = |id: NodeId| self.nodes[id.0 as usize - 1].groups.get(&group).is_some_and(|one| !one.is_away);
        if is_there(message.from) && is_there(message.to) {
            self.member(message.to.0 as usize - 1, group.0).inbox.push(Input::Message(message));
        }
    }

    fn pass(&mut self, millis: u64) {
        (0..millis * 2).for_each(|_| self.tick());
    }

    /// Seconds until something is so.
    fn until(&mut self, mut is_so: impl FnMut(&mut Cluster) -> bool) -> f64 {
        let begin = self.now;
        while !is_so(self) {
            assert!(self.now.since(begin) < Duration::from_mins(1), "it never comes to that");
            self.tick();
        }
        self.now.since(begin).as_secs_f64()
    }

    /// Whether node 3 has all that is committed in a group.
    fn has_all(&self, group: u64) -> bool {
        let [leader, far] = [self.leader(group), FAR].map(|node| &self.nodes[node].groups[&GroupId(group)]);
        far.last_index() >= leader.driver.core().commit_index()
    }

    /// Seconds until node 3 has caught up in the first so many groups.
    fn catch_up(&mut self, groups: u64) -> f64 {
        self.until(|cluster| (1..=groups).all(|group| cluster.has_all(group)))
    }

    fn catch_up_in(&mut self, group: u64) -> f64 {
        self.until(|cluster| cluster.has_all(group))
    }

    /// The wait at the link that this share of the ticks did not exceed, in milliseconds.
    fn wait(&mut self, share: f64) -> f64 {
        self.waits.sort_unstable();
        self.waits[((self.waits.len() - 1) as f64 * share) as usize].as_secs_f64() * 1e3
    }
}

#[test]
fn groups_together_keep_no_more_in_memory_than_their_budget() {
    let mut cluster = Cluster::new(20, RATE, |_, _| {});
    cluster.set_away(FAR, true);
    for group in 1..=20 {
        cluster.write(group, 3 << 10);
        let cached = [LEADER, NEAR].map(|node| cluster.nodes[node].budgets.cached_bytes());
        assert!(cached.iter().all(|bytes| (5 * MIB / 2..=2 * CACHE).contains(bytes)), "group {group}: {cached:?}");
    }
    cluster.pass(500);
    assert!([LEADER, NEAR].iter().all(|node| cluster.nodes[*node].budgets.cached_bytes() <= CACHE));
    cluster.set_away(FAR, false);
    cluster.catch_up(20);
    cluster.pass(500);
    assert!(cluster.nodes.iter().all(|node| node.budgets.cached_bytes() == 0), "all members have everything");
}

/// Each of these groups lacks far too little to be throttled by itself.
#[test]
fn a_node_that_lacks_a_little_in_many_groups_gets_it_at_the_rate_of_one() {
    for (groups, kib) in [(8, 6 << 10), (48, 1 << 10), (384, 128)] {
        let mut cluster = Cluster::with_absence(groups, kib, 25_000_000);
        cluster.set_away(FAR, false);
        let rate = (48 * MIB) as f64 / cluster.catch_up(groups) / RATE as f64;
        assert!((0.8..1.01).contains(&rate), "{groups} groups: {rate} times the rate");
        // An append of 64 KB takes 2.6 ms. The last 64 KiB are not throttled, and may follow one at once.
        let waits = [0.995, 1.0].map(|share| cluster.wait(share));
        assert!(waits[0] < 2.7 && waits[1] < 5.3, "{groups} groups: {waits:?} ms");
        assert!(cluster.sent < 49 * MIB, "nothing is sent twice: {}", cluster.sent);
    }
}

/// No single one of these groups sends for long enough to find that out.
#[test]
fn groups_find_out_together_what_a_narrow_link_carries() {
    let capacity = 6_000_000;
    let mut cluster = Cluster::with_absence(192, 256, capacity);
    cluster.set_away(FAR, false);
    let used = (48 * MIB) as f64 / cluster.catch_up(192) / capacity as f64;
    assert!(used > 0.7, "{used}");
    assert!(cluster.wait(0.85) < 6.0, "{} ms", cluster.wait(0.85));
}

#[test]
fn groups_that_need_the_node_get_it_at_full_speed_within_one_window() {
    let capacity = 200_000_000;
    let mut cluster = Cluster::with_absence(48, 1 << 10, capacity);
    cluster.set_away(NEAR, true);
    cluster.set_away(FAR, false);
    let used = (48 * MIB) as f64 / cluster.catch_up(48) / capacity as f64;
    assert!(used > 0.6, "{used}");
    let queued = cluster.wait(1.0) / 1e3 * capacity as f64;
    assert!(queued < (WINDOW + (256 << 10)) as f64, "{queued}");
}

#[test]
fn a_group_that_needs_the_node_goes_before_those_that_lack_less() {
    let mut cluster = Cluster::with_absence(48, 1 << 10, 100_000_000);
    cluster.write(48, 2 << 10);
    cluster.pass(100);
    cluster.member(NEAR, 48).is_away = true;
    cluster.member(LEADER, 48).inbox.push(Input::LinkReset(NodeId(2)));
    cluster.set_away(FAR, false);
    assert!(cluster.catch_up_in(48) < 0.2);
    assert!((1..48).filter(|group| cluster.has_all(*group)).count() < 3, "the others are still throttled");
}

#[test]
fn the_group_that_lacks_least_goes_first() {
    let mut cluster = Cluster::with_absence(24, 1 << 10, 25_000_000);
    (1..24).for_each(|group| cluster.write(group, 64));
    cluster.pass(100);
    cluster.set_away(FAR, false);
    cluster.until(|cluster| (1..=24).any(|group| cluster.has_all(group)));
    assert!(cluster.has_all(24));
}

/// At the configured rate alone, the groups whose turn comes last would lack several times as much by then.
#[test]
fn the_rate_follows_what_all_groups_commit() {
    let mut cluster = Cluster::with_absence(48, 1 << 10, 400_000_000);
    let mut groups = (1..=48).cycle();
    // Twice the configured rate.
    let mut write = |cluster: &mut Cluster| groups.by_ref().take(4).for_each(|group| cluster.propose(group));
    for _ in 0..1000 {
        write(&mut cluster);
        cluster.tick();
    }
    cluster.set_away(FAR, false);
    let mut done = [false; 48];
    let seconds = cluster.until(|cluster| {
        write(cluster);
        (1..).zip(&mut done).for_each(|(group, is_done)| *is_done |= cluster.has_all(group));
        !done.contains(&false)
    });
    // Four times what the groups that are still behind commit: 1.4 s until six are left, and 1 s for those at the
    // configured rate. At that rate throughout, it would be 14 s.
    assert!(seconds < 3.0, "{seconds}");
}

/// Nothing that these groups have under way is ever acknowledged.
#[test]
fn groups_that_end_or_fall_silent_do_not_keep_the_way_blocked() {
    let ends = |cluster: &mut Cluster, group| {
        let node = &mut cluster.nodes[LEADER];
        let mut member = node.groups.remove(&GroupId(group)).expect("it is open");
        node.budgets.forget(GroupId(group), &mut member.driver);
    };
    let is_closed_there = |cluster: &mut Cluster, group| cluster.member(FAR, group).is_away = true;
    let steps_down = |cluster: &mut Cluster, group| {
        [NEAR, FAR].into_iter().for_each(|node| cluster.member(node, group).is_away = true);
    };
    for fate in [ends, is_closed_there, steps_down] {
        // The second group lacks less, and so it fills the window first.
        let mut cluster = Cluster::with_absence(2, 6 << 10, 25_000_000);
        cluster.write(1, 1 << 10);
        cluster.pass(100);
        cluster.set_away(FAR, false);
        cluster.until(|cluster| cluster.sent > MIB);
        cluster.until(|cluster| !cluster.link.is_empty());
        fate(&mut cluster, 2);
        assert!(cluster.catch_up(1) < 2.0);
    }
}

#[test]
fn a_link_that_breaks_again_and_again_only_delays_the_end() {
    let mut cluster = Cluster::with_absence(24, 1 << 10, 25_000_000);
    for millis in 30..60 {
        cluster.set_away(FAR, false);
        cluster.pass(millis);
        cluster.set_away(FAR, true);
        cluster.pass(7);
    }
    cluster.set_away(FAR, false);
    assert!(cluster.catch_up(24) < 2.0);
    cluster.pass(100);
    assert_eq!(cluster.nodes[LEADER].budgets.deadline(), Instant::NEVER);
}

/// The throttle is off, so that no group is ahead of the others for that reason.
#[test]
fn leadership_moves_to_a_node_that_lacks_much_in_other_groups() {
    let unlimited: Tune = |_, config| config.catch_up_bytes_per_second = usize::MAX;
    let mut cluster = Cluster::new(96, 100_000_000, unlimited).after_absence(1 << 10);
    cluster.write(48, 1 << 10);
    cluster.set_away(FAR, false);
    cluster.pass(200);
    let now = cluster.now;
    let leader = cluster.member(LEADER, 48);
    leader.driver.transfer_leadership(now, Some(NodeId(3))).expect("it answers");
    leader.inbox.push(Input::Wake);
    assert!(cluster.until(|cluster| cluster.member(FAR, 48).driver.core().is_leader()) < 0.4);
}

#[test]
fn a_group_that_the_node_never_opens_does_not_have_the_others_throttled() {
    let tune: Tune = |_, config| (config.catch_up_bytes_per_second, config.max_inflight_bytes) = (500_000, MIB);
    let mut cluster = Cluster::new(2, 5_000_000, tune);
    cluster.member(FAR, 1).is_away = true;
    cluster.member(LEADER, 1).inbox.push(Input::LinkReset(NodeId(3)));
    cluster.write(1, 12 << 10);
    cluster.pass(1500);
    // Too little to be throttled by itself. The link takes 1.5 s for it.
    cluster.write(2, 7 << 10);
    let seconds = cluster.catch_up_in(2);
    assert!(seconds < 1.6, "{seconds}");
}

#[test]
fn the_first_groups_that_a_node_opens_again_are_throttled_like_the_rest() {
    let mut cluster = Cluster::with_absence(32, 1 << 10, 25_000_000);
    cluster.waits.clear();
    for group in 1..=32 {
        cluster.member(FAR, group).is_away = false;
        cluster.pass(20);
    }
    assert!(cluster.wait(1.0) < 2.7, "{} ms", cluster.wait(1.0));
}

#[test]
fn a_group_with_a_low_rate_does_not_lower_that_of_the_others() {
    let tune: Tune = |group, config| config.catch_up_bytes_per_second = if group == 1 { 100_000 } else { RATE };
    let mut cluster = Cluster::new(17, 25_000_000, tune);
    cluster.set_away(FAR, true);
    (1..=17).for_each(|group| cluster.write(group, if group == 1 { 20 } else { 1 << 10 }));
    cluster.pass(1000);
    cluster.set_away(FAR, false);
    // 0.2 s for the first group, and 1.05 s for the others at their rate.
    let seconds = cluster.catch_up(17);
    assert!((1.2..1.8).contains(&seconds), "{seconds}");
}

/// Another group, in which the node stays away, has used up the memory.
#[test]
fn a_follower_gets_back_into_step_with_a_group_that_has_little_memory() {
    let mut cluster = Cluster::new(64, 1_000_000_000, |_, _| {});
    cluster.set_away(FAR, true);
    cluster.write(1, 8 << 10);
    cluster.write(2, 1 << 10);
    cluster.member(FAR, 2).is_away = false;
    let mut fetches = [0; 2];
    for count in &mut fetches {
        for _ in 0..1000 {
            cluster.write(2, 8);
            cluster.tick();
        }
        *count = std::mem::take(&mut cluster.member(LEADER, 2).fetches);
    }
    assert!(fetches[0] > 0 && fetches[1] == 0, "{fetches:?}");
}

/// Entries leave the memory a few hundred segments at a time, and a group that sleeps has no more turns.
#[test]
fn a_group_gives_its_memory_back_before_it_sleeps() {
    let sleepy: Tune = |_, config| config.quiesce_after = Some(config.heartbeat_interval * 2);
    let mut cluster = Cluster::new(1, 1_000_000_000, sleepy);
    cluster.set_away(FAR, true);
    for _ in 0..10_000 {
        cluster.propose_bytes(1, b"small");
        cluster.tick();
    }
    cluster.set_away(FAR, false);
    cluster.until(|cluster| [LEADER, NEAR].iter().all(|node| cluster.member(*node, 1).driver.core().status().quiesced));
    assert_eq!(cluster.nodes.each_ref().map(|node| node.budgets.cached_bytes()), [0; 3]);
}

fn thrift(max_delay_ms: u64) -> Thrift {
    Thrift { max_delay: Duration::from_millis(max_delay_ms), only_if_quicker: false, ..Thrift::default() }
}

impl Cluster {
    /// Commits a command of 4 KiB in a group, and returns how many entries node 3 then lacks there.
    fn commit_in(&mut self, group: u64) -> u64 {
        self.propose(group);
        self.tick();
        let last = self.member(LEADER, group).driver.core().last_index();
        self.until(|cluster| cluster.member(LEADER, group).driver.core().commit_index() == last);
        last.0 - self.member(FAR, group).last_index().0
    }
}

/// By the time that they are sent they are committed, and other committed entries would wait for their turn.
#[test]
fn deferred_entries_do_not_wait_behind_a_group_that_catches_up() {
    let mut cluster = Cluster::new(2, 1_000_000_000, |_, config| {
        config.thrift = Some(thrift(10));
        (config.catch_up_bytes_per_second, config.max_cached_bytes) = (100_000, CACHE);
    });
    cluster.member(FAR, 1).is_away = true;
    cluster.write(1, 3 << 10);
    // Until the rate of these writes is forgotten.
    cluster.pass(5000);
    cluster.member(FAR, 1).is_away = false;
    cluster.pass(500);
    let lacked: Vec<u64> = (0..200).map(|_| cluster.commit_in(2)).collect();
    assert!(!cluster.has_all(1));
    let most = lacked.iter().max().expect("there were writes");
    assert!((4..=8).contains(most), "what is written in 10 ms: {lacked:?}");
}

/// Another group, in which the node stays away, has used up the memory: there is room for 16 entries.
#[test]
fn no_more_is_deferred_than_a_group_can_keep_in_memory() {
    let mut cluster = Cluster::new(64, 1_000_000_000, |_, config| config.thrift = Some(thrift(100)));
    cluster.member(FAR, 1).is_away = true;
    cluster.write(1, 8 << 10);
    cluster.pass(500);
    (0..200).for_each(|_| _ = cluster.commit_in(2));
    let status = cluster.member(LEADER, 2).driver.core().status();
    assert!(status.followers.iter().any(|follower| follower.deferred_appends > 0), "{status:?}");
    assert_eq!(cluster.member(LEADER, 2).fetches, 0);
}
