use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;

use raft_core::{LogId, Membership, SnapshotMeta, Term};
use raft_net::snapshot::SnapshotSource;
use raft_node_api::Stager;
use testkit::eventually_blocking;

use super::super::source::Source;
use super::*;
use crate::base::threads::liveness::Presence;

/// The bytes of a snapshot, and a node that receives it.
struct Bench {
    bytes: Vec<u8>,
    header: SnapshotHeader,
    incoming: Incoming,
    receiver: Shelf,
    events: Receiver<SnapshotEvent>,
    dir: tempfile::TempDir,
}

fn bench() -> Bench {
    let dir = tempfile::tempdir().unwrap();
    let open = |name: &str| Directory::open(&dir.path().join(name), GroupId(1), Arc::default()).unwrap();
    let membership = Membership::of_voters([NodeId(1), NodeId(2)]);
    let meta = SnapshotMeta { last: LogId::new(Term(2), LogIndex(50)), membership };
    let stored = open("sender").make(meta.clone(), |file| file.write_all(&[7; 1000])).unwrap();
    let bytes = std::fs::read(&stored.path).unwrap();
    let (id, size) = (stored.header.id, bytes.len() as u64);
    let header = SnapshotHeader { group: GroupId(1), term: Term(3), epoch: 4, meta, id, size, is_growing: false };
    let (sender, events) = Events::channel();
    let receiver = Shelf {
        directory: Some(Arc::new(open("receiver"))),
        events: sender,
        metrics: Arc::default(),
        stager: None,
        presence: Presence::default(),
    };
    let incoming = Incoming::default();
    incoming.add(GroupId(1), receiver.clone());
    Bench { bytes, header, incoming, receiver, events, dir }
}

fn announced(events: &Receiver<SnapshotEvent>) -> Option<SnapshotReceived> {
    match events.try_recv() {
        Ok(SnapshotEvent::Received(received, _)) => Some(received),
        _ => None,
    }
}

#[test]
fn a_snapshot_is_announced_with_the_data_directory_of_its_sender() {
    let bench = bench();
    let (_, mut sink) = bench.incoming.begin_from(NodeId(1), 77, &bench.header).unwrap();
    sink.write(&bench.bytes).unwrap();
    sink.finish().unwrap();
    assert!(matches!(bench.events.try_recv(), Ok(SnapshotEvent::Received(_, DiskId(77)))));
}

/// A stager that notes when it has begun, and in the end what it has read.
#[derive(Debug, Default)]
struct Machine {
    begun: AtomicBool,
    found: Mutex<Vec<Vec<u8>>>,
}

impl Stager for Machine {
    fn stage(&self, data: &mut dyn Read) -> io::Result<Staged> {
        self.begun.store(true, Ordering::Relaxed);
        let mut found = Vec::new();
        let read = data.read_to_end(&mut found);
        self.found.lock().push(found.clone());
        read.map(|_| Box::new(found) as Staged)
    }
}

/// A receiver whose state machine stages what arrives.
fn staging_bench() -> (Bench, Arc<Machine>) {
    let (mut bench, machine) = (bench(), Arc::<Machine>::default());
    bench.receiver.stager = Some(machine.clone());
    bench.incoming.add(GroupId(1), bench.receiver.clone());
    (bench, machine)
}

/// A receiver with a few clients of its own would otherwise never outrun a log that grows fast.
#[test]
fn only_the_sender_limits_the_rate() {
    let (bench, machine) = staging_bench();
    let (_, mut sink) = bench.incoming.begin(NodeId(1), &bench.header).unwrap();
    sink.write(&bench.bytes).unwrap();
    sink.finish().unwrap();
    assert_eq!(machine.found.lock().len(), 1);
    assert!(!bench.receiver.directory.as_ref().unwrap().limiter().has_counted());
}

/// The event loop removes a group, and transfers hold that lock while they wait for the disk.
#[test]
fn a_group_is_removed_while_another_thread_holds_the_transfers() {
    let bench = bench();
    let incoming = &bench.incoming;
    std::thread::scope(|scope| {
        let _held = incoming.busy.lock();
        let removing = scope.spawn(|| incoming.remove(GroupId(1)));
        eventually_blocking("removed", || removing.is_finished());
    });
    assert!(bench.incoming.begin(NodeId(1), &bench.header).is_err());
}

#[test]
fn what_arrives_in_two_transfers_is_staged_once_and_kept_until_it_was_taken_over() {
    let (bench, machine) = staging_bench();
    for part in [0..300, 300..900, 900..bench.bytes.len()].map(|range| bench.bytes[range].to_vec()) {
        let (_, mut sink) = bench.incoming.begin(NodeId(1), &bench.header).unwrap();
        sink.write(&part).unwrap();
        if part.len() < 300 {
            sink.finish().unwrap();
        }
    }
    assert_eq!(*machine.found.lock(), [[7; 1000]]);
    let directory = bench.receiver.directory.clone().unwrap();
    let other = FileHeader { id: 1, group: GroupId(1), meta: bench.header.meta.clone() };
    assert_eq!(directory.owes(&other), 0, "what is staged has its room");
    let id = announced(&bench.events).unwrap().id;
    let staged = directory.take_staged(id).unwrap();
    assert_eq!(staged.downcast_ref::<Vec<u8>>().unwrap(), &[7; 1000]);
    assert_eq!((directory.owes(&other), directory.take_staged(id).is_none()), (0, true));
}

/// After an election while a snapshot arrives, the core ignores it, and the same leader offers it again.
///
/// If the staged state were gone, all of it would be staged again, or restored from the file while no query is
/// answered.
#[test]
fn what_the_core_has_ignored_is_still_staged_when_the_same_leader_offers_it_again() {
    let (mut bench, machine) = staging_bench();
    let directory = bench.receiver.directory.clone().unwrap();
    let arrive = |bench: &mut Bench, header: &SnapshotHeader| {
        let (offset, mut sink) = bench.incoming.begin(NodeId(1), header).unwrap();
        sink.write(&bench.bytes[offset as usize..]).unwrap();
        sink.finish().unwrap();
        announced(&bench.events).unwrap().id
    };
    let (header, again) = (bench.header.clone(), SnapshotHeader { term: Term(4), ..bench.header.clone() });
    let id = arrive(&mut bench, &header);
    assert_eq!(directory.ignore(id), Some(LogIndex(50)));
    assert_eq!(arrive(&mut bench, &again), id);
    let other = SnapshotHeader { id: header.id ^ 1, ..again };
    drop(bench.incoming.begin(NodeId(1), &other).unwrap());
    assert!(directory.take_staged(id).is_some(), "the core may ask for it now");
    assert_eq!(machine.found.lock().len(), 1, "staged once");
    directory.ignore(id);
    drop(bench.incoming.begin(NodeId(1), &other).unwrap());
    assert_eq!(directory.find(id), None, "it makes room for another");
}

/// Otherwise the staging thread and its files would stay for as long as the node runs, and a stopped group would never
/// come to its end.
#[test]
fn nothing_is_staged_any_more_when_the_group_is_stopped_or_another_snapshot_comes() {
    /// Ends the first transfer or its intake. Returns the sink of another transfer if it begins one.
    type End = fn(&Bench) -> Option<Box<dyn SnapshotSink>>;
    let stopped: End = |bench| {
        bench.incoming.remove(GroupId(1));
        bench.incoming.call_off(GroupId(1), bench.receiver.directory.as_ref().unwrap());
        None
    };
    let another: End = |bench| {
        let other = SnapshotHeader { id: bench.header.id ^ 1, ..bench.header.clone() };
        Some(bench.incoming.begin(NodeId(1), &other).unwrap().1)
    };
    let by_entries: End = |bench| {
        let directory = bench.receiver.directory.as_ref().unwrap();
        directory.log_begins_after(LogIndex(50));
        directory.tidy();
        None
    };
    // While the transfer goes on, and after it has broken off.
    for (end, goes_on) in [(stopped, true), (stopped, false), (another, false), (by_entries, false)] {
        let (bench, machine) = staging_bench();
        let (_, mut sink) = bench.incoming.begin(NodeId(1), &bench.header).unwrap();
        sink.write(&bench.bytes[..900]).unwrap();
        let _sink = goes_on.then_some(sink);
        eventually_blocking("begun", || machine.begun.load(Ordering::Relaxed));
        assert!(machine.found.lock().is_empty(), "it waits for the rest");
        let _other = end(&bench);
        eventually_blocking("ended", || !machine.found.lock().is_empty());
    }
}

#[test]
fn a_transfer_that_broke_off_goes_on_where_it_was() {
    let bench = bench();
    let (offset, mut sink) = bench.incoming.begin(NodeId(1), &bench.header).unwrap();
    assert_eq!(offset, 0);
    assert!(bench.incoming.begin(NodeId(1), &bench.header).is_err(), "one at a time");
    sink.write(&bench.bytes[..300]).unwrap();
    assert_eq!(bench.receiver.metrics.snapshot().incoming[&NodeId(1)], (300, bench.bytes.len() as u64));
    drop(sink);
    let (offset, mut sink) = bench.incoming.begin(NodeId(1), &bench.header).unwrap();
    assert_eq!(offset, 300);
    sink.write(&bench.bytes[300..]).unwrap();
    assert!(announced(&bench.events).is_none());
    sink.finish().unwrap();
    let first = announced(&bench.events).unwrap();
    assert_eq!((first.from, first.term, first.epoch, &first.meta), (NodeId(1), Term(3), 4, &bench.header.meta));
    let directory = bench.receiver.directory.clone().unwrap();
    let path = directory.find(first.id).unwrap();
    assert_eq!(std::fs::read(path).unwrap(), bench.bytes);
    // The last answer was lost: nothing is sent again.
    let (offset, sink) = bench.incoming.begin(NodeId(1), &bench.header).unwrap();
    assert_eq!(offset, bench.header.size);
    sink.finish().unwrap();
    assert_eq!(announced(&bench.events).unwrap().id, first.id);
    let stats = bench.receiver.metrics.snapshot();
    assert_eq!((stats.received, stats.incoming.len()), (2, 0));
    let mut source = Source::new(Growth::of(directory.newest().unwrap()), Arc::default(), NodeId(2));
    let mut buf = [0; 10];
    assert_eq!(
        (source.read_at(bench.header.size - 3, &mut buf).unwrap(), source.read_at(0, &mut buf).unwrap()),
        (3, 10)
    );
}

/// The size of a snapshot that is still being made is an estimate. A transfer that broke off continues with the part
/// that has arrived, whatever size is announced the next time.
#[test]
fn what_is_still_being_made_arrives_whatever_size_was_expected() {
    let bench = bench();
    for expected in [100, 1 << 20] {
        let header = SnapshotHeader { size: expected, is_growing: true, ..bench.header.clone() };
        let (_, mut sink) = bench.incoming.begin(NodeId(1), &header).unwrap();
        sink.write(&bench.bytes[..300]).unwrap();
        assert_eq!(bench.receiver.metrics.snapshot().incoming[&NodeId(1)], (300, 0), "of nobody knows how many");
        drop(sink);
        let (offset, mut sink) = bench.incoming.begin(NodeId(1), &header).unwrap();
        assert_eq!(offset, 300);
        sink.write(&bench.bytes[300..]).unwrap();
        sink.finish().unwrap();
        let directory = bench.receiver.directory.as_ref().unwrap();
        let stored = directory.find(announced(&bench.events).unwrap().id).unwrap();
        assert_eq!(directory.newest().unwrap().size, bench.header.size);
        directory.discard(&stored);
    }
    let header = SnapshotHeader { is_growing: true, ..bench.header.clone() };
    let (_, mut sink) = bench.incoming.begin(NodeId(1), &header).unwrap();
    sink.write(&bench.bytes[..900]).unwrap();
    assert!(sink.finish().unwrap_err().to_string().contains("too early"), "an end that is none");
}

#[test]
fn nothing_is_kept_of_a_former_leader_whose_connection_ends_after_the_next_one_has_begun() {
    let (bench, machine) = staging_bench();
    let (_, mut old) = bench.incoming.begin(NodeId(1), &bench.header).unwrap();
    old.write(&bench.bytes[..900]).unwrap();
    let part = bench.dir.path().join("receiver").read_dir().unwrap().next().unwrap().unwrap().path();
    let newer = SnapshotHeader { term: Term(4), id: bench.header.id ^ 1, ..bench.header.clone() };
    let (_, _new) = bench.incoming.begin(NodeId(2), &newer).unwrap();
    let users = Arc::strong_count(&machine);
    drop(old);
    assert!(!part.exists());
    eventually_blocking("let go", || Arc::strong_count(&machine) < users);
}

/// Otherwise both snapshots would arrive, and there would be no disk space left to restore either of them.
///
/// The next leader may be the same node, elected again. The end of its old transfer removed the new one from the status.
#[test]
fn what_a_former_leader_sends_ends_when_the_next_one_begins() {
    for next in [NodeId(1), NodeId(2)] {
        let bench = bench();
        let (_, mut old) = bench.incoming.begin(NodeId(1), &bench.header).unwrap();
        old.write(&bench.bytes[..300]).unwrap();
        let newer = SnapshotHeader { term: Term(4), id: bench.header.id ^ 1, ..bench.header.clone() };
        let (_, _new) = bench.incoming.begin(next, &newer).unwrap();
        let refused = old.write(&bench.bytes[300..]).unwrap_err();
        assert!(refused.to_string().contains("another leader"), "{refused}");
        drop(old);
        assert_eq!(bench.dir.path().join("receiver").read_dir().unwrap().count(), 1, "its part is gone");
        assert!(bench.incoming.begin(NodeId(1), &bench.header).is_err(), "and does not come back");
        let shown = bench.receiver.metrics.snapshot().incoming;
        assert!(shown.keys().eq([&next]), "{shown:?}");
    }
}

/// Otherwise a node whose state machine cannot be restored from the damaged file would be offered the same file for
/// ever.
#[test]
fn a_file_that_was_damaged_after_it_had_arrived_is_sent_anew() {
    let bench = bench();
    let (_, mut sink) = bench.incoming.begin(NodeId(1), &bench.header).unwrap();
    sink.write(&bench.bytes).unwrap();
    sink.finish().unwrap();
    let path = bench.receiver.directory.as_ref().unwrap().newest().unwrap().path;
    let mut bad = bench.bytes.clone();
    bad[600] ^= 1;
    std::fs::write(&path, bad).unwrap();
    let (offset, sink) = bench.incoming.begin(NodeId(1), &bench.header).unwrap();
    assert_eq!(offset, bench.header.size);
    assert!(sink.finish().unwrap_err().to_string().contains("checksum"));
    assert!(!path.exists());
    assert_eq!(bench.incoming.begin(NodeId(1), &bench.header).unwrap().0, 0);
}

#[test]
fn what_is_not_what_was_announced_is_thrown_away() {
    let mut bench = bench();
    let refuse = |bench: &mut Bench, header: &SnapshotHeader, bytes: &[u8]| {
        let (_, mut sink) = bench.incoming.begin(NodeId(1), header).unwrap();
        sink.write(bytes).unwrap();
        let reason = sink.finish().unwrap_err().to_string();
        assert!(announced(&bench.events).is_none());
        assert_eq!(bench.dir.path().join("receiver").read_dir().unwrap().count(), 0, "nothing stays");
        reason
    };
    let (good, header) = (bench.bytes.clone(), bench.header.clone());
    let mut bad = good.clone();
    bad[600] ^= 1;
    assert!(refuse(&mut bench, &header, &bad).contains("checksum"));
    assert!(refuse(&mut bench, &header, &good[..900]).contains("too early"));
    let other = SnapshotHeader { id: header.id ^ 1, ..header.clone() };
    assert!(refuse(&mut bench, &other, &good).contains("not what was announced"));
    let foreign = SnapshotHeader { group: GroupId(2), ..header.clone() };
    assert!(bench.incoming.begin(NodeId(1), &foreign).is_err());
    // When another snapshot is offered, the part file of this one is removed.
    drop(bench.incoming.begin(NodeId(1), &header).unwrap());
    drop(bench.incoming.begin(NodeId(1), &other).unwrap());
    eventually_blocking("removed", || bench.dir.path().join("receiver").read_dir().unwrap().count() == 1);
}

/// Disk space that is reserved for one transfer is not given to another: otherwise both would run into a full disk.
#[test]
fn room_is_promised_once() {
    let bench = bench();
    let disk = rustix::fs::statvfs(bench.dir.path()).unwrap();
    // Restoring the snapshot writes as much again, so each needs 80 % of the free space.
    let reserve = (1 << 30).min(disk.f_blocks * disk.f_frsize / 20);
    let size = (disk.f_bavail * disk.f_frsize).saturating_sub(reserve) / 10 * 4;
    let directory = Directory::open(&bench.dir.path().join("other"), GroupId(2), Arc::default()).unwrap();
    bench.incoming.add(GroupId(2), Shelf { directory: Some(Arc::new(directory)), ..bench.receiver.clone() });
    let first = SnapshotHeader { size, ..bench.header.clone() };
    let second = SnapshotHeader { group: GroupId(2), ..first.clone() };
    let (_, mut part) = bench.incoming.begin(NodeId(1), &second).unwrap();
    part.write(&bench.bytes[..300]).unwrap();
    drop(part);
    let sink = bench.incoming.begin(NodeId(1), &first).unwrap();
    assert!(bench.incoming.begin(NodeId(1), &second).is_err());
    drop(sink);
    let (offset, _sink) = bench.incoming.begin(NodeId(1), &second).unwrap();
    assert_eq!(offset, 300, "it keeps its part");
}

/// The announced size of a growing snapshot is a guess, and restoring it writes as much again.
#[test]
fn what_is_still_being_made_arrives_only_as_long_as_it_can_be_taken_over() {
    let bench = bench();
    let header = SnapshotHeader { size: 0, is_growing: true, ..bench.header.clone() };
    let (_, sink) = bench.incoming.begin(NodeId(1), &header).unwrap();
    drop(sink);
    let expected = FileHeader { group: header.group, id: header.id, meta: header.meta.clone() };
    let part = bench.receiver.directory.as_ref().unwrap().part(&expected);
    let disk = rustix::fs::statvfs(bench.dir.path()).unwrap();
    let reserve = (1 << 30).min(disk.f_blocks * disk.f_frsize / 20);
    let free = (disk.f_bavail * disk.f_frsize).saturating_sub(reserve);
    // Makes the part file look as if `here` bytes had arrived. (It is sparse, and takes no disk space.)
    let begin = |here: u64| {
        File::options().write(true).open(&part).unwrap().set_len(here).unwrap();
        let (offset, sink) = bench.incoming.begin(NodeId(1), &header).unwrap();
        assert_eq!(offset, here);
        sink
    };
    assert!(begin(free / 10 * 12).write(&bench.bytes).unwrap_err().to_string().contains("too few for"));
    assert!(part.exists(), "it may go on when there is more room");
    let mut sink = begin(free / 10 * 6);
    sink.write(&bench.bytes).unwrap();
    // The disk space is reserved for this transfer now.
    let directory = Directory::open(&bench.dir.path().join("other"), GroupId(2), Arc::default()).unwrap();
    bench.incoming.add(GroupId(2), Shelf { directory: Some(Arc::new(directory)), ..bench.receiver.clone() });
    let other = SnapshotHeader { group: GroupId(2), size: free / 10 * 3, ..bench.header.clone() };
    assert!(bench.incoming.begin(NodeId(1), &other).is_err());
    drop(sink);
    assert!(bench.incoming.begin(NodeId(1), &other).is_ok());
}

/// Restoring the snapshot writes as much again.
#[test]
fn what_has_arrived_and_was_not_taken_over_still_needs_room() {
    let bench = bench();
    let (_, mut sink) = bench.incoming.begin(NodeId(1), &bench.header).unwrap();
    sink.write(&bench.bytes).unwrap();
    sink.finish().unwrap();
    let directory = bench.receiver.directory.clone().unwrap();
    let header = directory.newest().unwrap().header;
    let other = FileHeader { id: header.id ^ 1, ..header.clone() };
    assert_eq!((directory.owes(&other), directory.owes(&header)), (bench.bytes.len() as u64, 0));
    directory.release(announced(&bench.events).unwrap().meta.last.index);
    assert_eq!(directory.owes(&other), 0);
}

#[test]
fn a_group_that_is_stopped_takes_nothing_any_more() {
    let Bench { bytes, header, incoming, receiver, events, dir: _dir } = bench();
    let (_, mut sink) = incoming.begin(NodeId(1), &header).unwrap();
    sink.write(&bytes).unwrap();
    incoming.remove(GroupId(1));
    incoming.call_off(GroupId(1), receiver.directory.as_ref().unwrap());
    drop(receiver);
    assert!(incoming.begin(NodeId(1), &header).is_err());
    assert!(sink.finish().unwrap_err().to_string().contains("stopped"));
    assert!(announced(&events).is_none());
}
