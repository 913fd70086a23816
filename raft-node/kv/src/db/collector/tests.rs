use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::Path;

use super::*;
use crate::db::layout::{data_key, write_options};
use crate::db::testing::{blob_files, value};
use crate::db::tuning::database_options;

const MIB: u64 = 1 << 20;
const ROOMY: u64 = u64::MAX;

fn schedule() -> (Schedule, Instant) {
    let now = Instant::now();
    (Schedule::new(&KvOptions::default(), now), now)
}

/// Not a store, whose own collector would sweep first.
fn open(dir: &Path) -> DB {
    DB::open(&database_options(&KvOptions::default()).unwrap(), dir).unwrap()
}

/// Makes one file of keys, and one of large values.
fn put(db: &DB, keys: impl Iterator<Item = u64>, version: u64) {
    let mut name = Vec::new();
    for key in keys {
        data_key(GroupId::FIRST, &key.to_be_bytes(), &mut name);
        db.put_opt(&name, value(key, version), &write_options()).unwrap();
    }
    db.flush().unwrap();
}

fn usage(tables: u64, blobs: u64, garbage: u64) -> Usage {
    Usage { tables: tables * MIB, blobs: blobs * MIB, garbage: garbage * MIB, blob_files: blobs.div_ceil(16) }
}

#[test]
fn keys_are_swept_once_after_a_write_and_less_often_if_they_are_many() {
    let ((mut schedule, begin), usage) = (schedule(), usage(100, 1000, 0));
    let mut at = |sequence, seconds| schedule.next(&usage, sequence, ROOMY, begin + Duration::from_secs(seconds));
    assert_eq!([at(7, 99), at(7, 100)], [None, Some(Job::Sweep)], "what was written before the start counts");
    assert_eq!([at(8, 199), at(8, 200), at(8, 9999)], [None, Some(Job::Sweep), None]);
}

#[test]
fn sweeps_that_find_nothing_become_rare_until_one_finds_something() {
    let ((mut schedule, begin), all) = (schedule(), usage(1, 1000, 0));
    let mut sweeps = |seconds: Range<u64>, after: Usage| -> Vec<u64> {
        let is_swept = |second: &u64| {
            let job = schedule.next(&all, *second, ROOMY, begin + Duration::from_secs(*second));
            job.inspect(|_| schedule.has_swept(&all, &after)).is_some()
        };
        seconds.filter(is_swept).collect()
    };
    assert_eq!(sweeps(1..200, all), [1, 3, 7, 15, 31, 63, 123, 183]);
    assert_eq!(sweeps(200..246, usage(1, 1000, 1)), [243, 244, 245]);
    assert_eq!(sweeps(246..400, all).last(), Some(&368));
    let grown = usage(1, 2000, 0);
    assert_eq!(schedule.next(&grown, 400, ROOMY, begin + Duration::from_secs(400)), Some(Job::Sweep));
    let mut with_room = |mib| schedule.next(&grown, 401, mib * MIB, begin + Duration::from_secs(401));
    assert_eq!([with_room(2000), with_room(1999)], [None, Some(Job::Sweep)]);
}

#[test]
fn a_sweep_is_in_vain_if_no_value_was_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let db = open(dir.path());
    let (mut schedule, begin) = schedule();
    schedule.least = 0;
    let mut respite_after = |keys: Range<u64>, minutes| {
        keys.for_each(|key| db.put(key.to_be_bytes(), value(key, minutes)).unwrap());
        db.flush().unwrap();
        schedule.step(&db, false, begin + Duration::from_mins(minutes)).unwrap();
        schedule.respite.as_secs()
    };
    assert_eq!([respite_after(0..200, 1), respite_after(200..400, 2), respite_after(0..100, 3)], [2, 4, 1]);
}

#[test]
fn few_large_values_are_not_worth_a_compaction_of_many_small_ones() {
    let (mut schedule, begin) = schedule();
    let later = begin + Duration::from_hours(24);
    for few in [usage(1000, 0, 0), usage(1000, 600, 590), usage(0, 30, 29)] {
        assert_eq!(schedule.next(&few, 7, ROOMY, later), None, "{few:?}");
    }
}

fn emptied(usage: Usage, room: u64) -> u64 {
    match schedule().0.next(&usage, 7, room, Instant::now()) {
        Some(Job::Relocate { files, .. }) => files,
        _ => 0,
    }
}

#[test]
fn a_relocation_takes_a_bounded_number_of_the_oldest_files() {
    let files = |usage| emptied(usage, ROOMY);
    assert_eq!([files(usage(1, 1600, 600)), files(usage(1, 1600, 640))], [0, 2]);
    assert_eq!(files(usage(1, 1600, 800)), 12, "the 185 MiB that are too much");
    assert_eq!(files(usage(1, 100_000, 90_000)), 16, "but no more than 256 MiB");
    assert_eq!(files(usage(256, 16_384, 6500)), 64, "four times the keys");
    assert_eq!(files(usage(256, 1600, 1500)), 25, "but no more than a quarter");
    assert_eq!(files(Usage { blob_files: 2700, ..usage(16, 1600, 0) }), 4, "the oldest may be full, if most are tiny");
}

#[test]
fn no_job_takes_more_room_than_there_is() {
    let files = |garbage, room| emptied(usage(10, 16_000, garbage), room * MIB);
    assert_eq!([files(9000, 1000), files(9000, 170), files(9000, 74), files(9000, 73)], [16, 5, 2, 0]);
    assert_eq!(files(15_990, 20), 16, "what is needed of all files fits");
    let (mut schedule, begin) = schedule();
    let mut job = |room| schedule.next(&usage(10, 16_000, 9000), 7, room * MIB, begin + 10 * INTERVAL);
    assert_eq!([job(9), job(10)], [None, Some(Job::Sweep)], "a sweep may still free whole files");
}

#[test]
fn many_keys_are_seldom_rewritten_for_the_sake_of_two_files() {
    let (mut schedule, begin) = schedule();
    let mut at = |seconds| schedule.next(&usage(10_000, 50_000, 40_000), 7, 1100 * MIB, begin + seconds * INTERVAL);
    assert_eq!([at(1), at(10_000), at(10_001)], [None, Some(Job::Relocate { files: 2, all: 3125 }), None]);
}

#[test]
fn a_restored_state_is_swept_before_it_is_on_the_disk_twice() {
    let (mut schedule, begin) = schedule();
    let mut with = |blobs| schedule.next(&usage(100_000, blobs, 0), blobs, ROOMY, begin + INTERVAL);
    assert_eq!([with(16), with(60_000), with(70_000), with(71_000)], [None, None, Some(Job::Sweep), None]);
}

#[test]
fn during_a_cut_a_job_needs_room_for_all_keys_and_for_the_snapshot() {
    let (mut schedule, begin) = schedule();
    let hold = Arc::downgrade(&schedule.holds);
    let mut job = |room| schedule.next(&usage(5000, 50_000, 40_000), 7, room * MIB, begin + 5000 * INTERVAL);
    let relocates = |job| matches!(job, Some(Job::Relocate { .. }));
    assert_eq!([job(19_999), job(20_000), job(20_000)], [None, Some(Job::Sweep), None]);
    assert!(relocates(job(30_000)), "cuts may follow each other without a gap");
    drop(hold);
    assert!(relocates(job(19_999)));
}

#[test]
fn with_larger_buffers_a_job_needs_more_room() {
    let job = |(buffer, room): (usize, u64)| {
        let (options, begin) = (KvOptions { write_buffer_bytes: buffer << 20, ..KvOptions::default() }, Instant::now());
        Schedule::new(&options, begin).next(&usage(5000, 50_000, 0), 7, room * MIB, begin + 5000 * INTERVAL).is_some()
    };
    assert_eq!([(32, 1023), (32, 1024), (64, 2047), (64, 2048)].map(job), [false, true, false, true]);
}

#[test]
fn values_that_are_all_needed_are_never_rewritten_even_after_a_relocation() {
    let dir = tempfile::tempdir().unwrap();
    let db = open(dir.path());
    // A relocation that changes no file has failed.
    db.put(b"small", b"").and_then(|()| db.flush()).unwrap();
    Job::Relocate { files: 1, all: 1 }.run(&db).unwrap();
    let mut written = BTreeSet::new();
    for first in 0..20 {
        put(&db, (first..2000).step_by(20), 0);
        written.extend(blob_files(dir.path()));
    }
    let (mut schedule, begin) = schedule();
    schedule.least = MIB;
    schedule.step(&db, false, begin + INTERVAL).unwrap();
    assert_eq!(db.property_int_value("rocksdb.num-files-at-level0").unwrap(), Some(0));
    assert_eq!((written.len(), blob_files(dir.path())), (20, written));
}

/// The second time RocksDB does not even try.
#[test]
fn a_relocation_that_fails_is_known_to_have_failed() {
    let dir = tempfile::tempdir().unwrap();
    let db = open(dir.path());
    put(&db, 0..3, 0);
    fs::remove_file(blob_files(dir.path()).pop_first().unwrap()).unwrap();
    for _ in 0..2 {
        assert!(matches!(Job::Relocate { files: 2, all: 1 }.run(&db), Err(CollectError::Compaction)));
    }
}

#[test]
fn the_sweep_after_a_restore_is_due_until_it_has_succeeded() {
    let dir = tempfile::tempdir().unwrap();
    let db = open(dir.path());
    (0..2).for_each(|version| put(&db, 0..3, version));
    let (mut schedule, begin) = schedule();
    schedule.restored = Some(GroupId(2));
    let tables = db.live_files().unwrap();
    let path = dir.path().join(tables.iter().max_by_key(|file| &file.name).unwrap().name.trim_start_matches('/'));
    let mut bytes = fs::read(&path).unwrap();
    bytes[0] ^= 1;
    fs::write(&path, bytes).unwrap();
    assert!(matches!(schedule.step(&db, false, begin), Err(CollectError::Compaction)));
    assert_eq!(schedule.restored, Some(GroupId(2)));

    // That database does not recover, so another one stands for it.
    let dir = tempfile::tempdir().unwrap();
    let db = open(dir.path());
    (0..2).for_each(|version| put(&db, 0..3, version));
    assert_eq!(blob_files(dir.path()).len(), 2);
    schedule.step(&db, false, begin).unwrap();
    assert_eq!((schedule.restored, Usage::of(&db).unwrap().blob_files), (None, 1));
}
