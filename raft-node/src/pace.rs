//! Rate limit for background work: as fast as it goes without slowing down the writes of clients.
//!
//! What disk, processor and network have to spare while clients write is not known beforehand, and changes. So the rate
//! is found as for a download in the background (LEDBAT, RFC 6817): it rises until others are seen to wait, and then
//! gives way.
//!
//! # The rule
//!
//! Two latencies are watched: how long a sync of the log takes and, at a leader, how long it takes until an entry is
//! committed. The latter includes the processor, the own disk, the network and the followers' disks. Neither includes
//! what a client waits for before its entry is proposed and after it is committed.
//!
//! 1. **The usual latency** is the 90th percentile, learned while there is no background work. A sync or commit that
//!    takes more than twice as long is *late*, by the time beyond that. This counts up to four times the usual latency,
//!    unless the one before was late, too: a few syncs that take a hundred times as long as most say little about the
//!    work. A sync that is still in progress counts whole. Time in which the commits of several groups are late counts
//!    once. A delay that the one before did not have counts only beyond 1.75 times the *usual stall*: the latency
//!    beyond which a hundredth of the time is spent without background work. Syncs count only while no entry that was
//!    proposed here is committed: commits show what clients wait for. If the usual latency has risen just before the
//!    work, that counts only as far as the rests confirm it. It falls during the work if it is more than four times
//!    that in the rests.
//! 2. Time is divided into windows of 100 ms. The late time in a window, divided by its length, is about the share of
//!    writes that had to wait for too long.
//! 3. **In every tenth window the work rests**, unless nothing was written since the last rest. Late time in a rest has
//!    other causes: a disk may stall by itself, and a host may give its processors to others for minutes. So in the
//!    other windows 0.5 % of the time may be late, or one and a half times the share without the work, if that is more.
//!    (Without rests, the rate would fall to the lowest and stay there when all syncs take longer for a reason of the
//!    host's.) When more than half of the time is late without the work, the comparison says nothing any more, least of
//!    all whether a rest was long enough for what was begun before it: then the rate does not exceed 24 MB/s. More
//!    than 10 ms of late time in a window without the work count only as far as such a window had them before, between
//!    half a second and ten seconds ago.
//! 4. Late time beyond that is added up, window by window. When the sum exceeds 10 ms, and three standard deviations of
//!    what is late anyway, the rate is lowered: by eight times the share of the time that is too much, but by 20 % at
//!    least and 30 % at most. Late commits do that at once, without waiting for the window's end. The work pauses for
//!    20 ms, and the sum begins anew after a window that still suffers from what was begun before. When there is no
//!    such excess after 400 ms of work or more, and the rate has been made use of, it is raised by a seventh; but by 4 %
//!    only around the rate that was last too much. Each try at that rate makes writes wait, so the rate first stays a
//!    fifth below it: for 20 s, and the shorter the more may be late. After a try with the same result it waits for
//!    twice the time since the last one, up to 80 s (between the limits of rules 6 and 9). If the rate is too
//!    much even there, that may be chance, and it is free to rise again.
//! 5. When no client has written or read for half a second, and no sync is in progress, nobody can be disturbed: the
//!    rate is raised by half in each window, and is soon what the disk and the link can do. That says nothing about a
//!    time with clients: with the first of them the rate is back at 24 MB/s.
//! 6. While clients write or read, the rate never exceeds 40 MB/s, or 36 MB/s with the rests: the two latencies do not
//!    show all that a client waits for. A limit for snapshots in the settings replaces this one: a higher one says
//!    that processors and disks have more to spare, and a lower one holds from the beginning. Rules 8 and 9 come first.
//! 7. Each [`Lane`] has the whole rate for itself: a snapshot is made and sent at the same time, and so it is written
//!    and staged where it arrives.
//! 8. The rate is never lower than five times the rate at which the log grows (with the rests: four and a half times).
//!    A snapshot must arrive before the log has grown by so much that another one is needed.
//! 9. Late time does not lower the rate below 14 MB/s (with the rests: 12.6 MB/s): on some disks any work at all makes
//!    some syncs late. Only a [jam] does, and only for sending, down to 2 MB/s: a row of late commits that take longer
//!    and longer while a snapshot is sent. That is a link's queue. The work then pauses for two windows. (A link
//!    with less than 3 or 4 MB/s to spare may stay full: its queue outlasts the pauses, so it is not seen to grow.)
//! 10. While clients are served, the [path] to each node has a limit of its own, which keeps its narrowest link from
//!     filling; unless 50 commits a second were timed before the work, and at least 20 ever since. That limit goes down
//!     to 2 MB/s as well, and rule 8 comes first.

mod jam;
mod path;
mod rule;
mod watched;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use path::Path;
use raft_core::NodeId;
pub(crate) use rule::Lane;
use rule::{LONGEST, Rule, Sign};

/// Longest time for which a piece of work that is due waits for a commit. With more, it might begin in a window of rest.
pub(crate) const GIVES_WAY_FOR: Duration = rule::SLACK;
/// Time between two looks meanwhile. To be woken instead would cost the loop a system call before it answers.
const LOOKS_AFTER: Duration = Duration::from_micros(150);

/// Finds the rate for the background work of a node. Shared by those who report latencies and those who do the work.
#[derive(Debug)]
pub(crate) struct Pace {
    origin: Instant,
    rule: Mutex<Rule>,
    /// The paths to the nodes that were sent a snapshot lately.
    paths: Mutex<BTreeMap<NodeId, Path>>,
    /// When the sync in progress began, in nanoseconds since `origin`; 0 if there is none.
    syncing: AtomicU64,
    /// Whether entries wait for their commit in the group that had the last turn, and which this node leads.
    committing: AtomicBool,
    /// Whether a client was served that the rule does not know of yet.
    served: AtomicBool,
}

impl Pace {
    pub(crate) fn new() -> Arc<Self> {
        Self::up_to(0)
    }

    /// Allows `bytes` a second while clients are served; with 0, the default.
    pub(crate) fn up_to(bytes: u64) -> Arc<Self> {
        let mut rule = Rule::new();
        rule.allow(bytes);
        Arc::new(Pace {
            origin: Instant::now(),
            rule: Mutex::new(rule),
            paths: Mutex::default(),
            syncing: AtomicU64::new(0),
            committing: false.into(),
            served: false.into(),
        })
    }

    /// A sync of the log begins. Reported so that one that hangs counts before it ends.
    pub(crate) fn syncs(&self, now: Instant) {
        self.syncing.store((now.duration_since(self.origin).as_nanos() as u64).max(1), Ordering::Relaxed);
    }

    /// A sync of the log has ended. `bytes`: size of the new entries in it.
    pub(crate) fn synced(&self, now: Instant, took: Duration, bytes: usize) {
        // `syncing` is cleared only after this: if this call closes a window, the sync's part in it counts as that of
        // one in progress.
        self.see(now, |rule, now| {
            rule.grown(now, bytes as u64);
            rule.note(now, Sign::Synced, took);
        });
        self.syncing.store(0, Ordering::Relaxed);
    }

    /// An entry that was proposed here has been committed. `took`: how long that took.
    pub(crate) fn committed(&self, took: Duration) {
        self.see(Instant::now(), |rule, now| rule.note(now, Sign::Committed, took));
    }

    /// A group has had its turn. `is_committing`: this node leads it, and entries wait for their commit.
    pub(crate) fn turned(&self, is_committing: bool) {
        self.committing.store(is_committing, Ordering::Relaxed);
    }

    /// What [`turned`](Self::turned) was told last.
    pub(crate) fn is_committing(&self) -> bool {
        self.committing.load(Ordering::Relaxed)
    }

    /// Blocks while entries wait for their commit, so that a piece of work does not get in the way of their syncs.
    ///
    /// That takes half as long as the `rest` before it at most. So the next rest makes up for it, and still is one.
    pub(crate) fn give_way(&self, rest: Duration) {
        let until = Instant::now() + (rest / 2).min(GIVES_WAY_FOR);
        while self.is_committing()
            && let Some(left) = until.checked_duration_since(Instant::now())
        {
            std::thread::sleep(left.min(LOOKS_AFTER));
        }
    }

    /// A client is served. Reads have no latency that is watched, so they only keep the limits for clients in force.
    pub(crate) fn serves(&self) {
        self.served.store(true, Ordering::Relaxed);
    }

    /// Whether the work has gone on for a while without any client being served.
    pub(crate) fn is_alone(&self) -> bool {
        self.with(|rule, _| rule.is_alone())
    }

    /// Notes `bytes` of work that are done, or about to be. Returns how long to rest before more work in this lane.
    pub(crate) fn rest(&self, lane: Lane, bytes: u64) -> Duration {
        self.with(|rule, now| rule.work(now, lane, bytes)).min(LONGEST)
    }

    /// How long to wait before work that is about to begin, because all work pauses. Usually zero.
    pub(crate) fn pause(&self, lane: Lane) -> Duration {
        self.with(|rule, now| rule.pause(now, lane)).min(LONGEST)
    }

    /// The present rate, in bytes a second.
    pub(crate) fn rate(&self) -> u64 {
        self.with(|rule, _| rule.rate() as u64)
    }

    /// The same for sending a snapshot to one node.
    pub(crate) fn rate_to(&self, to: NodeId) -> f64 {
        let (rate, least) = self.with(|rule, _| (rule.rate(), rule.least_on_a_path()));
        rate.min(self.with_path(to, |path, now| path.limit(now)).max(least))
    }

    /// Notes `bytes` of a snapshot that are about to be sent, and the transport's `round_trip` to that node (zero if it
    /// does not tell). Returns how long to rest before the next ones.
    pub(crate) fn sends(&self, to: NodeId, bytes: u64, round_trip: Duration) -> Duration {
        let (rest, least) = self.with(|rule, now| (rule.work(now, Lane::Link, bytes), rule.least_on_a_path()));
        rest.max(self.with_path(to, |path, now| path.sends(now, bytes, round_trip, least))).min(LONGEST)
    }

    fn with_path<T>(&self, to: NodeId, f: impl FnOnce(&mut Path, Duration) -> T) -> T {
        let mut paths = self.paths.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.origin.elapsed();
        paths.retain(|_, path| !path.is_outdated(now));
        f(paths.entry(to).or_insert_with(Path::new), now)
    }

    /// Reports a latency, unless the rule is locked: then it is left out. The log's writer and the groups must not wait
    /// for background work, whose thread may have been preempted while it held the lock.
    fn see(&self, now: Instant, f: impl FnOnce(&mut Rule, Duration)) {
        if let Ok(mut rule) = self.rule.try_lock() {
            rule.pending = self.pending();
            f(&mut rule, now.duration_since(self.origin));
        }
    }

    fn with<T>(&self, f: impl FnOnce(&mut Rule, Duration) -> T) -> T {
        // Nothing in here panics half-way through a change.
        let mut rule = self.rule.lock().unwrap_or_else(PoisonError::into_inner);
        rule.pending = self.pending();
        rule.seen |= self.served.swap(false, Ordering::Relaxed);
        f(&mut rule, self.origin.elapsed())
    }

    fn pending(&self) -> Option<Duration> {
        let begun = self.syncing.load(Ordering::Relaxed);
        (begun > 0).then(|| Duration::from_nanos(begun))
    }
}
