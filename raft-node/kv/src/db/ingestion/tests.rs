use std::ops::Range;
use std::sync::Arc;

use raft_core::{LogId, LogIndex, Term};
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile};
use testkit::eventually_blocking;

use super::super::collector::Usage;
use super::super::layout::write_options;
use super::super::open::KvOptions;
use super::super::tuning::{BUFFERS_AT_ONCE, database_options};
use super::*;
use crate::buffer::{Buffer, LARGE_VALUE_BYTES};

const SPACE: GroupId = GroupId::FIRST;
const LAST_LEVEL: i32 = 6;

fn open() -> (tempfile::TempDir, DB) {
    let dir = tempfile::tempdir().unwrap();
    let db = DB::open(&database_options(&KvOptions::default()).unwrap(), dir.path()).unwrap();
    (dir, db)
}

/// A little more than 1000 keys are enough for a tail. The buffer has one session, which is new.
fn buffer(keys: Range<u64>) -> Buffer {
    let (mut buffer, mut value) = (Buffer::default(), [0; 4000]);
    let mut random = SmallRng::seed_from_u64(1);
    buffer.set_sessions(vec![(keys.end, Some(vec![1]))]);
    for key in keys {
        random.fill_bytes(&mut value);
        buffer.put(&key.to_be_bytes(), 1, &value);
    }
    buffer
}

fn full(buffer: Buffer) -> Full {
    Full { space: SPACE, buffer: Arc::new(buffer), applied: LogId::new(Term(1), LogIndex(1)) }
}

/// Returns the new files, in the order of their keys.
fn ingest(db: &DB, full: &Full) -> Vec<LiveFile> {
    let old = db.live_files().unwrap();
    files_of(db, &KvOptions::default(), full, &AtomicBool::new(true)).unwrap().ingest(db).unwrap();
    let mut new = db.live_files().unwrap();
    new.retain(|file| old.iter().all(|old| old.name != file.name));
    new.sort_by_key(|file| file.start_key.clone());
    new
}

#[test]
fn only_a_tail_goes_to_the_last_level_also_behind_keys_that_were_compacted_with_sessions() {
    let (_dir, db) = open();
    assert_eq!(ingest(&db, &full(buffer(0..10))).len(), 1);
    let mut all = CompactOptions::default();
    all.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &all);
    for keys in [5..1200, 1195..2390] {
        let files = ingest(&db, &full(buffer(keys)));
        let files: Vec<_> = files.iter().map(|file| (file.level, file.num_entries)).collect();
        assert_eq!(files, [(0, 1 + 5), (LAST_LEVEL, 1190), (0, 2)]);
    }
    let kinds: Vec<_> = db.iterator(rocksdb::IteratorMode::Start).map(|item| item.unwrap().0[PREFIX - 1]).collect();
    assert_eq!(kinds[1..], [vec![DATA; 2390], vec![SESSION; 3]].concat());
}

#[test]
fn a_tail_is_large_and_nearly_all_of_a_buffer_that_deletes_nothing() {
    let (_dir, db) = open();
    let tail = |buffer| tail_of(&db, &full(buffer));
    assert_eq!(tail(buffer(0..1600)), Some(0));
    ingest(&db, &full(buffer(0..200)));
    assert_eq!([100..1700, 99..1699, 200..1100].map(buffer).map(tail), [Some(100), None, None]);
    let mut queue = buffer(200..1800);
    queue.delete(&0u64.to_be_bytes());
    assert_eq!(tail(queue), None);
}

/// So many that their filter and their index have dozens of KiB each.
fn many_keys() -> Buffer {
    let mut buffer = Buffer::default();
    (0..50_000u64).for_each(|key| buffer.put(&key.to_be_bytes(), 1, &[7; 200]));
    buffer
}

fn open_without_cache() -> (tempfile::TempDir, DB) {
    let dir = tempfile::tempdir().unwrap();
    let db =
        DB::open(&database_options(&KvOptions { block_cache_bytes: 1, ..KvOptions::default() }).unwrap(), dir.path());
    (dir, db.unwrap())
}

/// Whether a get reads no more than a part of a filter, one of an index, and a block.
fn reads_little(db: &DB) -> bool {
    let (mut counts, mut key) = (PerfContext::default(), Vec::new());
    data_key(SPACE, &777u64.to_be_bytes(), &mut key);
    set_perf_stats(PerfStatsLevel::EnableCount);
    counts.reset();
    assert!(db.get(key).unwrap().is_some());
    (1..14 << 10).contains(&counts.metric(PerfMetric::BlockReadByte))
}

#[test]
fn a_get_reads_little_of_a_tail_of_a_buffer_and_of_what_is_compacted() {
    let (_dir, db) = open_without_cache();
    let has_parts = |level: i32| {
        let properties = db.property_value(format!("rocksdb.aggregated-table-properties-at-level{level}").as_str());
        properties.unwrap().unwrap().contains("index partitions")
    };
    ingest(&db, &full(many_keys()));
    assert!(reads_little(&db) && has_parts(LAST_LEVEL), "a tail");
    assert_eq!(ingest(&db, &full(many_keys()))[0].level, 0);
    assert!(reads_little(&db) && !has_parts(0), "level 0");
    db.compact_range(None::<&[u8]>, None::<&[u8]>);
    assert!(reads_little(&db), "compacted");
}

#[test]
fn a_part_that_is_not_in_memory_hides_no_key() {
    let ((_dir, db), mut key) = (open(), Vec::new());
    ingest(&db, &full(many_keys()));
    let (mut at_hand, mut unknown) = (ReadOptions::default(), 0);
    at_hand.set_read_tier(rocksdb::ReadTier::BlockCache);
    for number in 0..50_000u64 {
        data_key(SPACE, &number.to_be_bytes(), &mut key);
        let found = db.get_pinned_opt(&key, &at_hand).map(|value| value.is_some()).map_err(|error| error.kind());
        assert!(matches!(found, Ok(true) | Err(rocksdb::ErrorKind::Incomplete)), "{number}: {found:?}");
        assert!(db.get_pinned(&key).unwrap().is_some(), "{number}");
        unknown += u64::from(found.is_err());
    }
    assert!((1000..10_000).contains(&unknown), "the first key of each block: {unknown}");
}

#[test]
fn a_get_reads_little_of_a_large_buffer_that_is_put_below_level_0() {
    let ((_dir, db), mut large) = (open_without_cache(), buffer(0..13_000));
    large.delete(b"so there is no tail");
    assert_eq!(ingest(&db, &full(large))[0].level, LAST_LEVEL);
    assert!(reads_little(&db));
}

#[test]
fn a_flush_keeps_to_its_rate_until_it_is_urgent_and_does_not_make_up_for_lost_time() {
    let (is_urgent, mut now) = (AtomicBool::new(false), Instant::now());
    let mut limiter = RateLimiter { is_urgent: &is_urgent, since: now, bytes: 0 };
    // The milliseconds that 24 MB take, after `idle` seconds without progress.
    let mut takes = |idle| {
        now += Duration::from_secs(idle);
        let begin = now;
        (0..6000).for_each(|_| now += limiter.pause_after(4000, || now));
        (now - begin).as_millis()
    };
    assert!(matches!([takes(0), takes(60)], [990..=1010, 990..=1010]));
    is_urgent.store(true, Relaxed);
    assert_eq!(takes(0), 0);
}

#[test]
fn files_are_written_no_faster_than_the_rate() {
    let ((_dir, db), mut buffer) = (open(), Buffer::default());
    (0..1500u64).for_each(|key| buffer.put(&key.to_be_bytes(), 1, &[0; 4000]));
    buffer.set_sessions((0..1500).map(|session| (session, Some(vec![0; 4000]))).collect());
    let begin = Instant::now();
    files_of(&db, &KvOptions::default(), &full(buffer), &AtomicBool::new(false)).unwrap();
    assert!(begin.elapsed() >= Duration::from_millis(490), "12 MB");
}

#[test]
fn large_values_and_writes_that_wait_for_a_flush_need_a_batch() {
    let (_dir, db) = open();
    let suits_with = |stored: usize| {
        let mut buffer = buffer(0..1);
        buffer.put(b"k", 1, &vec![0; stored - 8]);
        buffer.put(b"l", 1, b"");
        suits(&db, &full(buffer), u64::MAX)
    };
    assert_eq!([LARGE_VALUE_BYTES - 1, LARGE_VALUE_BYTES].map(suits_with), [true, false]);
    let mut clearing = rocksdb::WriteBatch::default();
    clearing.delete_range(b"x", b"y");
    db.write_opt(clearing, &write_options()).unwrap();
    assert!(!suits_with(8));
}

#[test]
fn large_values_of_history_go_into_a_tail_if_the_disk_has_space_and_a_compaction_moves_them_into_blob_files() {
    let (_dir, db) = open();
    let mut value = vec![0; 100_000];
    SmallRng::seed_from_u64(1).fill_bytes(&mut value);
    let with_values = |count: u8| {
        let mut buffer = Buffer::default();
        (0..count).for_each(|name| buffer.tagged.append(VALUE, &[name], &[&value]));
        full(buffer)
    };
    let many = with_values(50);
    assert!(suits(&db, &many, FREE_FOR_LARGE_VALUES));
    assert!(!suits(&db, &many, FREE_FOR_LARGE_VALUES - 1));
    assert!(!suits(&db, &with_values(5), u64::MAX), "too few for a tail");
    let tail = ingest(&db, &many).pop().unwrap();
    assert_eq!((tail.level, tail.num_entries), (LAST_LEVEL, 50));

    let mut deletions = Buffer::default();
    (0..40).for_each(|name| deletions.tagged.set(VALUE, &[name], None));
    ingest(&db, &full(deletions));
    db.compact_range(None::<&[u8]>, None::<&[u8]>);
    let usage = Usage::of(&db).unwrap();
    assert!(usage.tables < 100_000 && usage.blobs / 100_000 == 10, "{usage:?}");
    assert!(db.get([&group_key(SPACE, VALUE)[..], &[49]].concat()).unwrap() == Some(value), "the contents differ");
}

#[test]
fn nothing_is_ingested_while_compactions_are_far_behind() {
    let (_dir, db) = open();
    // With a limit of one byte, any compaction that is due is too much.
    for limit in ["soft_pending_compaction_bytes_limit", "hard_pending_compaction_bytes_limit"] {
        db.set_options(&[(limit, "1")]).unwrap();
        let next = full(buffer(0..200));
        assert!((0..10 * BUFFERS_AT_ONCE).any(|_| (ingest(&db, &next), !suits(&db, &next, 0)).1), "{limit}");
        eventually_blocking("compacted", || suits(&db, &next, 0));
    }
}

#[test]
fn only_a_tail_of_large_values_is_left_out_of_the_page_cache() {
    let large = LARGE_VALUE_BYTES;
    for (length, bytes, is_left_out) in
        [(large, LEAST_WITH_TAIL, true), (large / 2, LEAST_WITH_TAIL, false), (large, large, false)]
    {
        let mut buffer = Buffer::default();
        for number in 0..bytes / length {
            buffer.tagged.append(VALUE, &number.to_be_bytes(), &[&vec![7; length]]);
        }
        assert_eq!(has_tail_of_large_values(&buffer), is_left_out, "{bytes} bytes in values of {length}");
    }
}
