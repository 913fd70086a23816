use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use raft_core::{Envelope, GroupId, LogId, Membership, NodeId, SnapshotMeta, Term};
use raft_node_api::Cut;
use testkit::eventually_blocking;

use super::super::directory::tests::arrive;
use super::super::file::FileWriter;
use super::super::holds::tests::follower;
use super::super::policy::SnapshotPolicy;
use super::super::writers::{self, Make, SnapshotOrder};
use super::*;
use crate::base::threads::cancel::CallOff;
use crate::base::threads::liveness::Presence;

mod budget;

/// A transport that sends nothing.
struct Nowhere;

impl Transport for Nowhere {
    fn send(&mut self, _: GroupId, _: &mut Vec<Envelope>) {}
    fn set_peers(&mut self, _: &BTreeMap<NodeId, String>) {}
}

/// A transport on which the follower refuses each snapshot after so many bytes.
struct Refusing {
    after: u64,
}

impl Transport for Refusing {
    fn send(&mut self, _: GroupId, _: &mut Vec<Envelope>) {}
    fn set_peers(&mut self, _: &BTreeMap<NodeId, String>) {}
    fn send_snapshot(&mut self, snapshot: OutgoingSnapshot) {
        snapshot.progress.reach(self.after);
        (snapshot.done)(Err(raft_net::snapshot::SendError::Refused("checksum".into())));
    }
}

/// A transport that keeps the snapshots instead of sending them.
struct Waiting(Vec<OutgoingSnapshot>);

impl Transport for Waiting {
    fn send(&mut self, _: GroupId, _: &mut Vec<Envelope>) {}
    fn set_peers(&mut self, _: &BTreeMap<NodeId, String>) {}
    fn send_snapshot(&mut self, snapshot: OutgoingSnapshot) {
        self.0.push(snapshot);
    }
}

fn shelf(directory: &Arc<Directory>) -> Shelf {
    let events = Events::channel().0;
    Shelf {
        directory: Some(directory.clone()),
        events,
        metrics: Arc::default(),
        stager: None,
        presence: Presence::default(),
    }
}

/// The manager for a state machine with a disk of its own, whose log is to be compacted after 100 entries.
fn manager(directory: &Arc<Directory>) -> Manager {
    let policy =
        SnapshotPolicy { entries: 100, bytes: 0, keep_entries: 0, keep_bytes: 0, lag_bytes: 500, hold_bytes: 1000 };
    manager_with(policy, directory)
}

fn manager_with(policy: SnapshotPolicy, directory: &Arc<Directory>) -> Manager {
    let zero = LogIndex::ZERO;
    Manager::new(Ledger::new(policy, zero, zero, 0), LogSize::new(zero, zero, zero, 0), true, shelf(directory))
}

#[test]
fn the_log_is_kept_for_a_machine_without_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    for (keeps_log, compacted) in [(false, Some(LogIndex(100))), (true, None)] {
        let mut manager = manager(&directory);
        if keeps_log {
            manager.keeps_log();
        }
        (1..=100).for_each(|index| manager.ledger.applied(LogIndex(index), 1));
        assert_eq!(manager.task(), Some(Task::Persist));
        assert_eq!(manager.compact(Instant(0), LogIndex(100), LogIndex::ZERO, || (LogIndex(100), vec![])), compacted);
    }
}

#[test]
fn the_next_snapshot_waits_until_the_log_is_half_as_large_as_the_one_that_was_restored() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let mut manager = manager_with(SnapshotPolicy::default(), &directory);
    manager.machine_is_durable = false;
    arrive(&directory, 50, None);
    manager.restored(LogIndex(50));
    manager.applied(LogIndex(1_000_000), directory.newest().unwrap().size / 2 - 1);
    assert_eq!(manager.task(), None);
    manager.applied(LogIndex(1_000_001), 1);
    assert_eq!(manager.task(), Some(Task::Cut));
}

#[test]
fn a_compaction_leaves_the_files_to_another_thread() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let old = directory.make(Refused::meta(40), |_| Ok(())).unwrap().path;
    let mut manager = manager(&directory);
    (1..=100).for_each(|index| manager.ledger.applied(LogIndex(index), 1));
    assert_eq!((manager.task(), manager.tidying()), (Some(Task::Persist), None));
    let up_to = manager.compact(Instant(0), LogIndex(100), LogIndex::ZERO, || (LogIndex(100), vec![]));
    assert_eq!((up_to, old.exists()), (Some(LogIndex(100)), true));
    assert_eq!([manager.tidying(), manager.tidying()], [Some(Task::Tidy), None]);
    directory.tidy();
    assert!(!old.exists());
}

#[test]
fn the_room_for_the_log_is_what_another_thread_has_measured() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap();
    // From now on the file system tells of no room.
    dir.close().unwrap();
    assert_eq!(held_at_most(1000, 5000, &directory), 5000);
    directory.measure_room();
    assert_eq!(held_at_most(1000, 5000, &directory), 1000);
}

/// A follower that is a moment behind would otherwise need a snapshot, for which it may have no room.
#[test]
fn a_full_compaction_keeps_only_what_followers_lack_that_are_not_away() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    for (at, silent_for, up_to) in [(100, Duration::ZERO, 100), (97, Duration::ZERO, 97), (97, AWAY_AFTER, 100)] {
        let policy = SnapshotPolicy { lag_bytes: 0, ..SnapshotPolicy::default() };
        let mut manager = manager_with(policy, &directory);
        (1..=100).for_each(|index| manager.ledger.applied(LogIndex(index), 1));
        assert_eq!((manager.task(), manager.compact_fully()), (None, Some(Task::Persist)));
        let others = || (LogIndex(100), vec![FollowerStatus { silent_for, ..follower(2, at, false) }]);
        assert_eq!(manager.compact(Instant(0), LogIndex(100), LogIndex::ZERO, others), Some(LogIndex(up_to)));
    }
}

/// After an election while it arrived, the core ignores a snapshot, and the same leader may offer it again. It is
/// useless only when the log has brought as much.
#[test]
fn what_was_staged_and_ignored_goes_when_that_much_is_applied() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let mut manager = manager(&directory);
    let staged = Arc::new(());
    let left = Arc::downgrade(&staged);
    let id = arrive(&directory, 50, Some(Box::new(staged)));
    manager.ignored(id);
    manager.has_applied(LogIndex(49));
    assert!(directory.find(id).is_some() && left.strong_count() == 1);
    manager.has_applied(LogIndex(50));
    eventually_blocking("dropped", || left.strong_count() == 0);
    assert_eq!(directory.find(id), None);
}

/// A received file from which the machine was restored is kept like one that was made here. It was counted only after
/// the next start.
#[test]
fn the_newest_snapshot_may_be_a_received_one() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let mut manager = manager(&directory);
    arrive(&directory, 50, None);
    manager.restored(LogIndex(50));
    assert_eq!(manager.tidying(), Some(Task::Tidy));
    assert_eq!((manager.metrics.snapshot().newest, directory.newest().unwrap().index()), (50, LogIndex(50)));
}

/// When a member comes back, a thousand groups may have a snapshot to send, and a process may open about a thousand
/// files.
#[test]
fn a_snapshot_that_waits_has_no_file_open() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let (last, membership) = (LogId::new(Term(1), LogIndex(40)), Membership::of_voters([1, 2].map(NodeId)));
    directory.make(SnapshotMeta { last, membership }, |_| Ok(())).unwrap();
    let (mut manager, mut transport) = (manager(&directory), Waiting(Vec::new()));
    let wanted = SendSnapshot { to: NodeId(2), term: Term(1), epoch: 1, at_least: LogIndex(30) };
    assert_eq!(manager.send(wanted, &mut transport), None);
    let are_open = || {
        let files = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        files.filter_map(|file| std::fs::read_link(file.path()).ok()).any(|file| file.starts_with(dir.path()))
    };
    assert!(!are_open());
    let mut buf = [0; 8];
    assert_eq!(transport.0[0].source.read_at(0, &mut buf).unwrap(), 8);
    assert!(are_open(), "it is sent now");
}

/// A snapshot that is sent only once it is whole takes twice as long.
#[test]
fn a_follower_gets_a_snapshot_while_it_is_being_made() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let (mut manager, mut transport) = (manager(&directory), Waiting(Vec::new()));
    manager.state_has(Some(3000));
    let wanted = |to, at_least| SendSnapshot { to: NodeId(to), term: Term(1), epoch: 1, at_least: LogIndex(at_least) };
    assert_eq!(manager.send(wanted(2, 30), &mut transport), Some(Task::Cut));
    assert_eq!(manager.send(wanted(3, 50), &mut transport), None);
    let (last, membership) = (LogId::new(Term(1), LogIndex(40)), Membership::of_voters([1, 2].map(NodeId)));
    let made = directory.make(SnapshotMeta { last, membership }, |file| {
        manager.begun(file.growth.clone(), &mut transport);
        let [sent] = &transport.0[..] else { panic!("node 3 needs a later one") };
        assert_eq!((sent.to, sent.header.size, sent.header.is_growing), (NodeId(2), 3000, true));
        // The transfer broke off: it goes on with the same file.
        assert_eq!(manager.send(wanted(2, 30), &mut transport), None);
        let [first, second] = &transport.0[..] else { panic!("it is sent again") };
        assert_eq!(first.header, second.header);
        Ok(())
    });
    assert_eq!(manager.made(Ok(made.unwrap()), &mut transport), None);
    assert_eq!(transport.0.len(), 2, "whoever gets it already is not sent it anew");
    assert_eq!(manager.send(wanted(2, 30), &mut transport), None);
    let [first, _, third] = &transport.0[..] else { panic!("it is sent again") };
    assert_eq!((third.header.id, third.header.is_growing), (first.header.id, false));
}

/// The failure was reported between two compactions: the follower has time to come back until the next one is due.
#[test]
fn the_log_stays_for_a_broken_transfer_until_the_next_compaction_is_due() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let mut manager = manager(&directory);
    manager.holds.begin(NodeId(2), 1, LogIndex(40), 0);
    manager.holds.failed(NodeId(2), 1);
    (1..=100).for_each(|index| manager.ledger.applied(LogIndex(index), 1));
    assert_eq!(manager.task(), Some(Task::Persist));
    let mut compact = |at: Duration, start: u64| {
        let others = || (LogIndex::ZERO, vec![follower(2, 0, false)]);
        manager.compact(Instant(0) + at, LogIndex(100), LogIndex(start), others)
    };
    assert_eq!(compact(Duration::ZERO, 30), Some(LogIndex(40)));
    assert_eq!(compact(LOOK_AGAIN, 40), None);
}

#[test]
fn a_compaction_that_was_put_off_is_made_up_for_without_another_write() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let mut manager = manager(&directory);
    manager.holds.begin(NodeId(2), 1, LogIndex(40), 0);
    (1..=100).for_each(|index| manager.ledger.applied(LogIndex(index), 1));
    assert_eq!(manager.task(), Some(Task::Persist));

    let mut compact = |at: Duration, start: u64, matched: u64| {
        manager.compact(Instant(0) + at, LogIndex(100), LogIndex(start), || {
            (LogIndex(matched), vec![follower(2, matched, false)])
        })
    };
    assert_eq!(compact(Duration::ZERO, 0, 40), Some(LogIndex(40)), "as far as it can go");
    assert_eq!(compact(LOOK_AGAIN / 2, 40, 100), None, "nobody looks yet");
    assert_eq!(compact(LOOK_AGAIN, 40, 70), None, "a little more is no reason to compact");
    assert_eq!(compact(LOOK_AGAIN * 2, 40, 100), Some(LogIndex(100)), "and the rest");
    assert_eq!(compact(LOOK_AGAIN * 9, 100, 100), None, "once");
}

#[test]
fn the_log_keeps_what_a_follower_lacks_as_long_as_that_costs_less_than_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    // Two followers, one of which has only the entries up to `matched`. Each entry has one byte.
    let compact = |size: u64, start: u64, matched: u64, last: u64| {
        let mut manager = manager(&directory);
        (1..=last).for_each(|index| manager.ledger.applied(LogIndex(index), 1));
        assert_eq!(manager.task(), Some(Task::Persist));
        manager.state_has(Some(size));
        let both = || (LogIndex::ZERO, vec![follower(2, matched, false), follower(3, last, false)]);
        manager.compact(Instant(0), LogIndex(last), LogIndex(start), both)
    };
    assert_eq!(compact(200, 10, 40, 400), Some(LogIndex(40)));
    assert_eq!(compact(200, 40, 40, 400), None, "it begins there already");
    assert_eq!(compact(100, 10, 40, 400), Some(LogIndex(400)), "a snapshot of 100 bytes costs less than 360 of log");
    assert_eq!(compact(0, 10, 40, 400), Some(LogIndex(400)), "and perhaps one of unknown size");
    assert_eq!(compact(1000, 10, 40, 600), Some(LogIndex(600)), "more than is kept for anybody");
    assert_eq!(compact(200, 50, 40, 400), Some(LogIndex(400)), "it needs a snapshot anyway");
}

/// Followers keep the entries as well, for the case that they lead next; and a new leader keeps them until it has heard
/// from its followers.
#[test]
fn the_log_keeps_what_somebody_lacks_whoever_leads() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let compact = |start: u64, needs: u64, followers: Vec<FollowerStatus>| {
        let mut manager = manager(&directory);
        (1..=400).for_each(|index| manager.ledger.applied(LogIndex(index), 1));
        assert_eq!(manager.task(), Some(Task::Persist));
        manager.state_has(Some(200));
        manager.compact(Instant(0), LogIndex(400), LogIndex(start), || (LogIndex(needs), followers))
    };
    assert_eq!(compact(10, 40, vec![]), Some(LogIndex(40)), "a follower was told");
    assert_eq!(compact(40, 40, vec![]), None, "it begins there already");
    assert_eq!(compact(10, 400, vec![]), Some(LogIndex(400)), "nobody lacks anything");
    let unheard = || vec![follower(2, 0, false), follower(3, 400, false)];
    assert_eq!(compact(10, 40, unheard()), Some(LogIndex(40)), "the leader before has told of it");
    assert_eq!(compact(50, 40, unheard()), Some(LogIndex(400)), "it needs a snapshot anyway");
}

#[test]
fn the_log_is_not_held_for_a_snapshot_that_cannot_be_made() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let mut manager = manager(&directory);
    let wanted = SendSnapshot { to: NodeId(2), term: Term(1), epoch: 1, at_least: LogIndex(30) };
    assert_eq!(manager.send(wanted, &mut Nowhere), Some(Task::Cut));
    assert_eq!(manager.made(Err(SnapshotError::ShuttingDown), &mut Nowhere), None);
    (1..=100).for_each(|index| manager.ledger.applied(LogIndex(index), 1));
    assert_eq!(manager.task(), Some(Task::Persist));
    let others = || (LogIndex::ZERO, vec![follower(2, 0, false)]);
    assert_eq!(manager.compact(Instant(0), LogIndex(100), LogIndex(30), others), Some(LogIndex(100)));
}

/// The snapshot may have been made for another follower, or for an earlier transfer to this one.
#[test]
fn the_log_stays_also_behind_a_snapshot_that_was_there_already() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let mut manager = manager(&directory);
    let last = LogId::new(Term(1), LogIndex(40));
    let membership = Membership::of_voters([1, 2].map(NodeId));
    directory.make(SnapshotMeta { last, membership }, |_| Ok(())).unwrap();
    let wanted = SendSnapshot { to: NodeId(2), term: Term(1), epoch: 1, at_least: LogIndex(30) };
    assert_eq!(manager.send(wanted, &mut Nowhere), None, "nothing is to be made");
    (1..=100).for_each(|index| manager.ledger.applied(LogIndex(index), 1));
    assert_eq!(manager.task(), Some(Task::Persist));
    let up_to =
        manager.compact(Instant(0), LogIndex(100), LogIndex(30), || (LogIndex::ZERO, vec![follower(2, 0, true)]));
    assert_eq!(up_to, Some(last.index));
}

/// Otherwise the log would be compacted before a large snapshot has arrived, and the follower would need another one,
/// for ever.
#[test]
fn for_a_large_snapshot_more_of_the_log_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    for (hold_bytes, size, most) in [(1000, 0, 1000), (1000, 5000, 5000), (10_000, 5000, 10_000), (0, 5000, 0)] {
        assert_eq!(held_at_most(hold_bytes, size, &directory), most, "{hold_bytes}, {size}");
    }
    let mut manager = manager(&directory);
    let wanted = SendSnapshot { to: NodeId(2), term: Term(1), epoch: 1, at_least: LogIndex(30) };
    assert_eq!(manager.send(wanted, &mut Nowhere), Some(Task::Cut));
    manager.ledger.applied(LogIndex(200), 1 << 30);
    assert_eq!(manager.task(), Some(Task::Persist));
    let up_to =
        manager.compact(Instant(0), LogIndex(200), LogIndex(30), || (LogIndex::ZERO, vec![follower(2, 0, true)]));
    assert_eq!(up_to, None, "nobody knows yet how large the first one will be");
}

/// The state has grown: while the snapshot was written, more was applied than the log is held for.
#[test]
fn what_the_log_does_not_reach_back_to_is_not_sent() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let mut manager = manager(&directory);
    manager.size = 1;
    let wanted = |at_least| SendSnapshot { to: NodeId(2), term: Term(1), epoch: 1, at_least: LogIndex(at_least) };
    assert_eq!(manager.send(wanted(30), &mut Nowhere), Some(Task::Cut));
    let make = |manager: &mut Manager, index| {
        let (last, membership) = (LogId::new(Term(1), LogIndex(index)), Membership::of_voters([1, 2].map(NodeId)));
        let state = |file: &mut FileWriter| {
            manager.begun(file.growth.clone(), &mut Nowhere);
            std::io::Write::write_all(file, &[7; 5000])
        };
        let stored = directory.make(SnapshotMeta { last, membership }, state).unwrap();
        manager.made(Ok(stored), &mut Nowhere)
    };
    let compact = |manager: &mut Manager, to: u64, start: u64| {
        manager.ledger.applied(LogIndex(to), 1500);
        assert_eq!(manager.task(), Some(Task::Persist));
        manager.compact(Instant(0), LogIndex(to), LogIndex(start), || (LogIndex::ZERO, vec![follower(2, 0, true)]))
    };
    assert_eq!(compact(&mut manager, 200, 30), Some(LogIndex(200)), "1500 bytes are too many");
    assert_eq!((make(&mut manager, 40), manager.sent.len()), (None, 0), "it would be of no use");
    assert_eq!(manager.send(wanted(200), &mut Nowhere), Some(Task::Cut), "the core asks again");
    assert_eq!(compact(&mut manager, 400, 200), None, "it is known to have 5000");
    assert_eq!((make(&mut manager, 250), manager.sent.len()), (None, 1));
    assert_eq!(compact(&mut manager, 600, 200), Some(LogIndex(250)));
}

/// A file that a follower refuses once it has all of it may be damaged: sending it again would not help.
#[test]
fn what_a_follower_has_got_and_refused_is_made_anew() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let mut manager = manager(&directory);
    let (last, membership) = (LogId::new(Term(1), LogIndex(40)), Membership::of_voters([1, 2].map(NodeId)));
    let stored = directory.make(SnapshotMeta { last, membership }, |_| Ok(())).unwrap();
    let wanted = || SendSnapshot { to: NodeId(2), term: Term(1), epoch: 1, at_least: LogIndex(30) };
    for (moved, task) in [(stored.size - 1, None), (stored.size, None), (0, Some(Task::Cut))] {
        assert_eq!(manager.send(wanted(), &mut Refusing { after: moved }), task, "{moved} bytes were sent");
    }
}

/// A full disk with two snapshots, of which a follower has refused the newer one.
struct Refused {
    directory: Arc<Directory>,
    manager: Manager,
    /// The older file first.
    paths: [PathBuf; 2],
    _dir: tempfile::TempDir,
}

impl Refused {
    fn new(is_damaged: bool, machine_is_durable: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
        let paths = [20, 40].map(|at| directory.make(Self::meta(at), |file| file.write_all(&[7; 999])).unwrap().path);
        let mut bytes = fs::read(&paths[1]).unwrap();
        bytes[500] ^= u8::from(is_damaged);
        fs::write(&paths[1], &bytes).unwrap();
        let mut manager = manager(&directory);
        manager.machine_is_durable = machine_is_durable;
        directory.are_spare(machine_is_durable);
        let wanted = SendSnapshot { to: NodeId(2), term: Term(1), epoch: 1, at_least: LogIndex(30) };
        manager.send(wanted, &mut Refusing { after: bytes.len() as u64 });
        Refused { directory, manager, paths, _dir: dir }
    }

    fn meta(index: u64) -> SnapshotMeta {
        let membership = Membership::of_voters([1, 2].map(NodeId));
        SnapshotMeta { last: LogId::new(Term(1), LogIndex(index)), membership }
    }

    /// Lets the keeper try to make another snapshot. Returns which of the two files are left.
    fn attempt(&self, call_off: &CallOff) -> [bool; 2] {
        struct TooLarge;
        impl Cut for TooLarge {
            fn write_to(self: Box<Self>, _: &mut dyn Write) -> io::Result<()> {
                Err(io::ErrorKind::StorageFull.into())
            }
        }
        let (orders, threads) = writers::spawn().unwrap();
        let (to, call_off) = (shelf(&self.directory), call_off.clone());
        orders.send(SnapshotOrder::new(Make { cut: Box::new(TooLarge), meta: Self::meta(60), to, call_off })).unwrap();
        drop(orders);
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        self.paths.each_ref().map(|path| path.exists())
    }

    /// Goes on with a compaction up to the newer file that was put off for the follower. Returns how far it gets.
    fn compact(&mut self) -> Option<LogIndex> {
        self.manager.put_off = Some((LogIndex(40), Instant(0)));
        self.manager.holds.end(NodeId(2));
        self.manager.compact(Instant(0), LogIndex::ZERO, LogIndex::ZERO, || (LogIndex(60), vec![]))
    }
}

/// On a full disk only the newest file is kept. That must not be one of no use.
#[test]
fn a_refused_file_gives_up_its_room_if_it_is_damaged() {
    for is_damaged in [false, true] {
        let refused = Refused::new(is_damaged, true);
        assert_eq!(refused.attempt(&CallOff::default()), [true, !is_damaged]);
        assert_eq!(refused.directory.damage.get().is_some(), is_damaged);
        assert_eq!(refused.attempt(&CallOff::default()), [is_damaged, !is_damaged]);
    }
}

#[test]
fn the_log_is_not_compacted_up_to_a_refused_file_that_is_damaged() {
    for (is_damaged, up_to) in [(false, 40), (true, 20)] {
        let mut refused = Refused::new(is_damaged, false);
        assert_eq!(refused.attempt(&CallOff::default()), [true, !is_damaged]);
        assert_eq!(refused.compact(), Some(LogIndex(up_to)));
    }
}

/// The older file may be all that the node can start from.
#[test]
fn a_refused_file_that_was_not_checked_displaces_no_other() {
    let mut refused = Refused::new(true, false);
    assert_eq!(refused.compact(), Some(LogIndex(20)));
    refused.directory.make_room(Path::new("offered"));
    let stopped = CallOff::default();
    stopped.call();
    assert_eq!([(); 2].map(|()| refused.attempt(&stopped)), [[true, true]; 2], "the check was called off");
    let aside = refused.paths[1].with_file_name("aside");
    fs::rename(&refused.paths[1], &aside).unwrap();
    assert_eq!(refused.attempt(&CallOff::default()), [true, false], "it cannot be opened");
    fs::rename(&aside, &refused.paths[1]).unwrap();
    assert_eq!(refused.attempt(&CallOff::default()), [true, false], "it is still in doubt, and is checked now");
}

/// A snapshot contains what was applied when it was asked for, also while an earlier one is being written.
#[test]
fn whoever_asks_gets_no_older_snapshot_than_was_asked_for() {
    for machine_is_durable in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
        let mut manager = manager(&directory);
        manager.machine_is_durable = machine_is_durable;
        let made = |manager: &mut Manager, index| {
            let last = LogId::new(Term(1), LogIndex(index));
            let meta = SnapshotMeta { last, membership: Membership::of_voters([NodeId(1)]) };
            let stored = directory.make(meta, |_| Ok(())).unwrap();
            manager.made(Ok(stored), &mut Nowhere)
        };
        let ask = |manager: &mut Manager| {
            let (sender, answer) = oneshot::channel();
            (manager.ask(sender), answer)
        };
        manager.ledger.applied(LogIndex(10), 1);
        let (task, mut early) = ask(&mut manager);
        assert_eq!(task, Some(Task::Cut));
        manager.ledger.applied(LogIndex(20), 1);
        let (task, mut late) = ask(&mut manager);
        assert_ne!(task, Some(Task::Cut), "one at a time");
        assert_eq!(made(&mut manager, 10), Some(Task::Cut), "once more");
        assert_eq!(early.try_recv().unwrap().unwrap(), LogIndex(10));
        assert!(late.try_recv().is_err(), "it has to wait");
        assert_eq!(made(&mut manager, 25), None);
        assert_eq!(late.try_recv().unwrap().unwrap(), LogIndex(25));
    }
}

/// Otherwise, where snapshots are made often, each broken transfer would begin anew.
#[test]
fn who_has_a_part_of_a_file_gets_the_rest_of_it_although_a_newer_one_is_being_made() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let (mut manager, mut transport) = (manager(&directory), Waiting(Vec::new()));
    let meta = |index| SnapshotMeta {
        last: LogId::new(Term(1), LogIndex(index)),
        membership: Membership::of_voters([1, 2].map(NodeId)),
    };
    let old = directory.make(meta(40), |_| Ok(())).unwrap().header.id;
    let wanted = || SendSnapshot { to: NodeId(2), term: Term(1), epoch: 1, at_least: LogIndex(30) };
    assert_eq!(manager.send(wanted(), &mut transport), None);
    let made = directory.make(meta(60), |file| {
        manager.begun(file.growth.clone(), &mut transport);
        assert_eq!(manager.send(wanted(), &mut transport), None);
        // The follower had all of the file, and refused it.
        manager.sent[&NodeId(2)].in_vain.store(true, Ordering::Relaxed);
        assert_eq!(manager.send(wanted(), &mut transport), None);
        Ok(())
    });
    let sent: Vec<u64> = transport.0.iter().map(|sent| sent.header.id).collect();
    assert_eq!(sent, [old, old, made.unwrap().header.id]);
}

#[test]
fn spare_snapshots_go_without_a_write_and_those_for_members_go_first() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap());
    let mut manager = manager(&directory);
    assert_eq!(manager.remove_spare(Duration::ZERO), None);
    let make = |manager: &mut Manager, index| {
        manager.made(Ok(directory.make(Refused::meta(index), |_| Ok(())).unwrap()), &mut Nowhere);
    };
    let left_after = |minutes, older_than| {
        directory.remove_spare(older_than, std::time::Instant::now() + Duration::from_mins(minutes));
        directory.all().iter().map(|stored| stored.index().0).collect::<Vec<_>>()
    };
    manager.ask(oneshot::channel().0);
    make(&mut manager, 10);
    make(&mut manager, 20);
    assert_eq!(manager.remove_spare(Duration::MAX), Some(Task::RemoveSpare { older_than: Duration::MAX }));
    assert_eq!(left_after(0, Duration::MAX), [20, 10]);
    let id = directory.newest().unwrap().header.id;
    directory.sends(id, NodeId(2));
    assert_eq!(left_after(2, Duration::MAX), [20, 10], "a follower has a part of it");
    directory.has_sent(id, NodeId(2));
    assert_eq!(left_after(2, Duration::MAX), [10]);

    arrive(&directory, 30, None);
    assert_eq!(left_after(2, Duration::MAX), [30, 10], "it has not been restored");
    manager.restored(LogIndex(30));
    assert_eq!(left_after(2, Duration::from_mins(10)), [10]);

    let in_use = directory.newest();
    assert_eq!(left_after(11, Duration::from_mins(10)), [10]);
    drop(in_use);
    directory.are_spare(false);
    assert_eq!(left_after(11, Duration::from_mins(10)), [10], "a machine without a disk starts from it");
    directory.are_spare(true);
    assert_eq!(left_after(11, Duration::from_mins(10)), [] as [u64; 0]);
}
