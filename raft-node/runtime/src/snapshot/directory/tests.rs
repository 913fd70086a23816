use std::fs::File;
use std::io::{Read, Write};

use raft_core::{LogId, Membership, NodeId, Term};

use super::*;

fn meta(index: u64) -> SnapshotMeta {
    let membership = Membership::of_voters([NodeId(1)]);
    SnapshotMeta { last: LogId::new(Term(2), LogIndex(index)), membership }
}

/// Writes a snapshot without data, and returns the size of the file.
fn write_empty(path: &Path, header: &FileHeader) -> u64 {
    let growth = Growth::begin(path.to_owned(), header.clone());
    FileWriter::create(growth, Arc::default()).unwrap().finish().unwrap()
}

/// A snapshot that ends with this entry arrives.
pub(in super::super) fn arrive(directory: &Directory, index: u64, staged: Option<Staged>) -> SnapshotId {
    let header = FileHeader { group: GroupId(1), id: index, meta: meta(index) };
    let part = directory.part(&header);
    let size = write_empty(&part, &header);
    directory.arrived(&part, header, size, staged).unwrap()
}

/// The name of a file of this `kind` that ends at `index`.
fn named(kind: &str, index: u64) -> String {
    name(kind, &FileHeader { group: GroupId(1), id: index, meta: meta(index) })
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().to_string_lossy().into_owned()).collect();
    // A background thread is removing these.
    names.retain(|name| !name.ends_with(ASIDE));
    names.sort();
    names
}

#[test]
fn what_a_follower_has_a_part_of_stays_beside_newer_ones() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    let make = |index| directory.make(meta(index), |file| file.write_all(b"x")).unwrap().header.id;
    let indices = || directory.all().iter().map(|stored| stored.index().0).collect::<Vec<_>>();
    let first = make(10);
    for to in [2, 3].map(NodeId) {
        directory.sends(first, to);
    }
    directory.has_sent(first, NodeId(3));
    for index in [20, 30, 40] {
        make(index);
    }
    assert_eq!(indices(), [40, 30, 10]);
    directory.has_sent(first, NodeId(2));
    make(50);
    assert_eq!(indices(), [50, 40]);
}

/// Otherwise each attempt would fill the disk again, while the log needs the space.
#[test]
fn a_file_that_had_no_room_is_begun_again_only_when_there_is_more() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    let full = |_: &mut FileWriter| Err(io::ErrorKind::StorageFull.into());
    for index in [7, 8] {
        directory.make(meta(index), |file| file.write_all(b"x")).unwrap();
    }
    assert!(directory.make(meta(10), full).is_err());
    assert_eq!(directory.all().len(), 2);
    assert!(directory.shortage.lock().take().is_some());
    let wrapped = directory.make(meta(10), |file| {
        file.fail(io::ErrorKind::StorageFull);
        Err(io::Error::other("the state cannot be written"))
    });
    assert!(wrapped.unwrap_err().to_string().contains("the state cannot be written"));
    let lacks_more = |shortage: Option<Shortage>| shortage.is_some_and(|it| it.bytes > Shortage::MARGIN);
    assert!(lacks_more(directory.shortage.lock().take()), "whatever the state machine makes of it");
    let swallowed = directory.make(meta(10), |file| {
        file.fail(io::ErrorKind::StorageFull);
        Ok(())
    });
    assert!(swallowed.is_err(), "its end may be missing");
    // As if the disk were smaller.
    let shortage = directory.shortage.lock().replace(Shortage::after(u64::MAX / 2));
    assert!(lacks_more(shortage), "{shortage:?}");
    let refused = directory.make(meta(10), |_| panic!("it is not to be begun")).unwrap_err();
    assert!(refused.to_string().contains("too few for"), "{refused}");
    assert_eq!(directory.newest().map(|file| (file.index(), directory.all().len())), Some((LogIndex(8), 1)));
    *directory.shortage.lock() = shortage;
    directory.make(meta(10), |file| file.write_all(b"x")).unwrap();
    assert!(directory.shortage.lock().is_none());
}

/// If old files were removed in a hurry, all syncs would wait until the disk has freed gigabytes.
#[test]
fn a_new_file_does_not_hurry_the_removal_of_old_ones() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    let path = tmp.path().join("enormous");
    // At the usual pace this takes hours.
    File::create(&path).unwrap().set_len(1 << 42).unwrap();
    directory.removers.later(vec![Aside { path: path.clone(), is_free: true }]);
    directory.make(meta(7), |file| file.write_all(b"x")).unwrap();
    assert!(path.exists());
    directory.removers.now(&[]);
    assert!(!path.exists());
}

/// Otherwise a large file might take disk space until the next start, and nobody would know of it.
#[test]
fn a_file_whose_name_is_not_durable_is_removed() {
    let tmp = tempfile::tempdir().unwrap();
    let [from, to] = ["new", "snapshot"].map(|name| tmp.path().join(name));
    fs::write(&from, "x").unwrap();
    assert!(rename(&from, &to, || Err(io::Error::other("the disk fails"))).is_err());
    assert_eq!(names(tmp.path()), [""; 0]);
}

#[test]
fn what_helps_nobody_any_more_goes_but_for_what_is_waited_for() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    for index in [10, 20] {
        directory.make(meta(index), |file| file.write_all(b"x")).unwrap();
    }
    let indexes = || directory.all().iter().map(|stored| stored.index().0).collect::<Vec<_>>();
    assert_eq!(indexes(), [20, 10]);
    directory.log_begins_after(LogIndex(20));
    directory.tidy();
    assert_eq!((indexes(), names(tmp.path()).len()), (vec![20], 1), "the log goes on right behind that one");
    for part in [named("part", 20), named("part", 21)] {
        fs::write(tmp.path().join(part), b"on its way").unwrap();
    }
    directory.log_begins_after(LogIndex(20));
    directory.tidy();
    assert_eq!(names(tmp.path())[0], named("part", 21));
    fs::write(tmp.path().join(named("part", 20)), b"another").unwrap();
    directory.has_applied(LogIndex(20));
    assert_eq!(names(tmp.path())[0], named("part", 21));
    directory.forget_after(LogIndex(20)).unwrap();
    assert_eq!((indexes(), names(tmp.path()).len()), (vec![20], 1));
    directory.forget_after(LogIndex(19)).unwrap();
    assert_eq!((indexes(), names(tmp.path()).len()), (vec![], 0));
}

#[test]
fn a_snapshot_that_is_left_out_displaces_no_other_until_the_next_start_has_succeeded() {
    let tmp = tempfile::tempdir().unwrap();
    let open = || Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    let indexes = |directory: &Directory| directory.all().iter().map(|stored| stored.index().0).collect::<Vec<_>>();
    let first = open();
    let make = |index| first.make(meta(index), |_| Ok(())).unwrap().path;
    let [_, unusable] = [10, 20].map(make);
    first.leave_out(&unusable);
    make(30);
    assert_eq!(indexes(&first), [30, 10]);
    let second = open();
    assert_eq!(indexes(&second), [30, 20, 10]);
    second.prune();
    assert_eq!(indexes(&second), [30, 20]);
}

#[test]
fn the_newest_two_are_kept_and_found_again() {
    let tmp = tempfile::tempdir().unwrap();
    let dir = tmp.path().join("snapshots");
    let directory = Directory::open(&dir, GroupId(1), Arc::default()).unwrap();
    assert_eq!(directory.newest(), None);
    for index in [10, 20, 30] {
        directory.make(meta(index), |file| file.write_all(&index.to_be_bytes())).unwrap();
    }
    let failed = directory.make(meta(40), |_| Err(io::Error::other("no room")));
    assert!(failed.unwrap_err().to_string().ends_with("no room"));
    assert_eq!(names(&dir).len(), 2);
    fs::write(dir.join("new-0123456789abcdef"), b"half").unwrap();
    fs::write(dir.join(named("part", 1)), b"old").unwrap();
    fs::write(dir.join(named("part", 2)), b"newer").unwrap();
    let again = Directory::open(&dir, GroupId(1), Arc::default()).unwrap();
    assert_eq!(again.all(), directory.all());
    assert_eq!(again.all().iter().map(|stored| stored.index().0).collect::<Vec<_>>(), [30, 20]);
    let others: Vec<_> = names(&dir).into_iter().filter(|name| !name.starts_with("snapshot-")).collect();
    assert_eq!(others, [named("part", 2)]);
    let mut data = Vec::new();
    FileReader::open(&again.newest().unwrap().path).unwrap().read_to_end(&mut data).unwrap();
    assert_eq!(data, 30u64.to_be_bytes());
    fs::write(dir.join(named("snapshot", 9)), b"no snapshot").unwrap();
    let again = Directory::open(&dir, GroupId(1), Arc::default()).unwrap();
    assert_eq!((again.all(), &names(&dir)[0]), (directory.all(), &named("damaged-snapshot", 9)));
}

#[test]
fn files_of_others_are_neither_read_nor_renamed_nor_removed() {
    let tmp = tempfile::tempdir().unwrap();
    let plain = ["snapshot-2026-01-01.db", "snapshot-9-1-0", "part-1", "part-2", "new-keys.txt", "new-0123"];
    let similar = [named("snapshot", 5) + ".gz", named("part", 5) + "-copy", named("new-part", 5)];
    let mut others: Vec<_> = plain.map(str::to_owned).into_iter().chain(similar).collect();
    others.sort();
    others.iter().for_each(|name| fs::write(tmp.path().join(name), "theirs").unwrap());
    let own = [named("new-part", 5) + ASIDE, format!("new-{:016x}{ASIDE}", 5)].map(|name| tmp.path().join(name));
    own.iter().for_each(|path| fs::write(path, "").unwrap());

    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    assert!(directory.damage.get().is_none() && !own.iter().any(|path| path.exists()));
    directory.forget_after(LogIndex::ZERO).unwrap();
    assert_eq!(names(tmp.path()), others);
}

/// Otherwise, where snapshots are made often, each broken transfer would begin anew.
#[test]
fn a_follower_that_has_a_part_of_a_snapshot_gets_the_rest_of_it() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    let [old, new] = [10, 20].map(|index| directory.make(meta(index), |_| Ok(())).unwrap());
    let choose = |at_least, sent| directory.choose(LogIndex(at_least), sent);
    assert_eq!(choose(5, None).as_ref(), Some(&new));
    assert_eq!(choose(5, Some(old.header.id)).as_ref(), Some(&old));
    assert_eq!(choose(5, Some(new.header.id)).as_ref(), Some(&new));
    assert_eq!(choose(11, Some(old.header.id)).as_ref(), Some(&new), "the log goes on behind it");
    assert_eq!(choose(21, Some(old.header.id)), None);
}

#[test]
fn what_has_arrived_stays_until_it_is_released() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    let header = FileHeader { group: GroupId(1), id: 7, meta: meta(5) };
    let part = directory.part(&header);
    let size = write_empty(&part, &header);
    let id = directory.arrived(&part, header.clone(), size, None).unwrap();
    for index in [10, 20] {
        directory.make(meta(index), |_| Ok(())).unwrap();
    }
    let path = directory.find(id).unwrap();
    assert!(path.exists() && names(tmp.path()).len() == 3);
    // The same snapshot arrives again: no file has to be renamed.
    assert_eq!(directory.arrived(&part, header, size, None).unwrap(), id);
    directory.release(LogIndex(5));
    assert!(path.exists(), "the event loop renames nothing");
    directory.tidy();
    assert_eq!((directory.find(id), path.exists(), names(tmp.path()).len()), (None, false, 2));
}

/// The state machine may not have begun to read the file. If it were gone by then, the group would stop.
#[test]
fn what_is_to_be_taken_over_stays_whatever_arrives() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    let arrive = |index| arrive(&directory, index, None);
    let first = arrive(1);
    let same = FileHeader { group: GroupId(1), id: 1, meta: meta(1) };
    for _ in 0..2 * PINNED {
        assert_eq!(directory.arrived(Path::new("part"), same.clone(), 0, None).unwrap(), first, "an answer was lost");
    }
    assert!(directory.find(first).is_some_and(|path| path.exists()));
    directory.hold(first);
    let later: Vec<SnapshotId> = (2..10).map(arrive).collect();
    assert!(directory.find(first).is_some_and(|path| path.exists()));
    let kept = later.iter().filter(|id| directory.find(**id).is_some()).count();
    assert_eq!((kept, names(tmp.path()).len()), (PINNED, PINNED + 1), "not everything");
    directory.release(LogIndex(1));
    assert!(directory.find(first).is_none());
}

/// The newer snapshot came first, from a former leader. The next leader may offer it again, and then it keeps its id.
#[test]
fn what_ends_behind_the_one_that_was_taken_over_stays_although_it_came_earlier() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    let [newer, older] = [300, 200].map(|index| arrive(&directory, index, None));
    directory.hold(older);
    directory.release(LogIndex(200));
    assert!(directory.find(newer).is_some_and(|path| path.exists()));
    assert_eq!(directory.find(older), None);
}

/// Otherwise a node whose disk is just large enough for its own snapshots could not receive one.
#[test]
fn a_snapshot_that_takes_the_place_of_another_needs_less_room() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    let offered = FileHeader { group: GroupId(1), id: 7, meta: meta(50) };
    let needs = |size| directory.needs(&offered, size);
    assert_eq!(needs(10_000), 20_000, "the next one takes as much");
    let kept = directory.make(meta(20), |file| file.write_all(&[7; 1000])).unwrap().size;
    assert_eq!((needs(10_000), needs(100)), (20_000 - kept, 100));
    directory.are_spare(true);
    assert_eq!(needs(10_000), 20_000, "the state machine writes as much");
}

#[test]
fn nothing_is_cut_off_a_file_that_somebody_reads() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    let _reader = directory.make(meta(10), |_| Ok(())).unwrap();
    directory.make(meta(20), |_| Ok(())).unwrap();
    assert_eq!(directory.put_aside(|_, _| false).iter().map(|file| file.is_free).collect::<Vec<_>>(), [false, true]);
}

/// A new leader may only have a snapshot that is older than those which are here.
#[test]
fn what_arrives_last_is_there_although_others_are_newer() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = Directory::open(tmp.path(), GroupId(1), Arc::default()).unwrap();
    for index in [20, 18] {
        directory.make(meta(index), |_| Ok(())).unwrap();
    }
    let header = FileHeader { group: GroupId(1), id: 15, meta: meta(15) };
    let part = directory.part(&header);
    let size = write_empty(&part, &header);
    let id = directory.arrived(&part, header, size, None).unwrap();
    assert!(directory.find(id).is_some_and(|path| path.exists()));
}
