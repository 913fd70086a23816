//! How fast a log is recovered, and how fast it is read. (What a durable append takes, `cargo xtask bench log` tells.)
//!
//! The files lie below the target folder, on a real file system: in a memory file system a sync would cost nothing.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "criterion's macros make undocumented items")]

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use raft_core::{Entries, EntryKind, GroupId, HardState, LogIndex, NodeId, Segment, Term, Write, WriteSeq};
use raft_storage::{Engine, Identity, Storage, StorageReader, Store, StoreOptions};
use tempfile::TempDir;

const PAYLOAD: usize = 256;
const TERM: Term = Term(1);
/// Entries in the log that is recovered and read.
const LOG: u64 = 50_000;
/// Entries of each record in it: what a busy cluster writes at a time, and a lone client.
const RECORDS: [u64; 2] = [64, 1];

fn temporary() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory")
}

/// Each engine with each size of records, and the name of that case.
fn cases() -> impl Iterator<Item = (Engine, u64, BenchmarkId)> {
    let name = |engine: Engine, record| BenchmarkId::new(engine.to_string(), format!("appends of {record}"));
    let with = move |engine| RECORDS.map(|record| (engine, record, name(engine, record)));
    [Engine::RocksDb, Engine::Journal].into_iter().flat_map(with)
}

fn open(dir: &Path, engine: Engine) -> Store {
    let mut options = StoreOptions::default();
    options.engine = Some(engine);
    Store::open(dir, &Identity::new("bench", NodeId(1)), &options).expect("the log opens")
}

/// The write that appends `count` entries at `first`.
fn write(first: u64, count: u64) -> Write {
    let payloads: Vec<Vec<u8>> = (0..count).map(|i| vec![(first + i) as u8; PAYLOAD]).collect();
    let segment = Segment::pack(LogIndex(first), TERM, EntryKind::Command, &payloads).expect("there are entries");
    Write {
        seq: WriteSeq(first),
        hard_state: (first == 1).then_some(HardState { current_term: TERM, voted_for: Some(NodeId(1)) }),
        log_start: None,
        truncate_from: None,
        entries: Entries::from(segment),
    }
}

fn fill(storage: &mut Store, record: u64) {
    for first in (1..=LOG).step_by(record as usize) {
        storage.write(&[(GroupId::FIRST, write(first, record.min(LOG + 1 - first)))]).expect("written");
    }
}

fn recovery(c: &mut Criterion) {
    let mut group = c.benchmark_group("storage/recovery");
    group.sampling_mode(SamplingMode::Flat).sample_size(10);
    group.throughput(Throughput::Elements(LOG));
    for (engine, record, name) in cases() {
        let dir = temporary();
        let original = dir.path().join("original");
        fill(&mut open(&original, engine), record);
        group.bench_function(name, |b| {
            b.iter_custom(|iterations| {
                let mut took = Duration::ZERO;
                for _ in 0..iterations {
                    // Each iteration opens a fresh copy, as after a crash: opening moves the contents of a write-ahead
                    // log elsewhere.
                    let copy = dir.path().join("copy");
                    copy_dir(&original, &copy);
                    let begin = Instant::now();
                    let mut storage = open(&copy, engine);
                    let recovered = storage.recover(GroupId::FIRST).expect("recovered");
                    took += begin.elapsed();
                    assert_eq!(recovered.last_index, LogIndex(LOG));
                    drop(storage);
                    fs::remove_dir_all(&copy).expect("removed");
                }
                took
            });
        });
    }
    group.finish();
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("listed") {
        let entry = entry.expect("listed");
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).expect("copied");
        }
    }
}

fn read(c: &mut Criterion) {
    // About a MiB, as for a follower that catches up.
    const CHUNK: u64 = 4096;
    let mut group = c.benchmark_group("storage/read");
    group.throughput(Throughput::Bytes(CHUNK * PAYLOAD as u64));
    for (engine, record, name) in cases() {
        let dir = temporary();
        let path = dir.path().join("log");
        fill(&mut open(&path, engine), record);
        // Open the log again: its entries are then where a lagging follower's reads find them, and no longer among
        // those just written.
        let storage = open(&path, engine);
        let reader = storage.reader();
        group.bench_function(name, |b| {
            let mut first = 1;
            b.iter(|| {
                let entries = reader
                    .entries(GroupId::FIRST, LogIndex(first), LogIndex(first + CHUNK - 1), usize::MAX)
                    .expect("entries are read");
                assert_eq!(entries.len() as u64, CHUNK);
                // Jumps through the log, and reaches all of it in time.
                first = (first + 7919 * CHUNK) % (LOG - CHUNK) + 1;
            });
        });
    }
    group.finish();
}

/// A throttled follower gets the large appends of a busy cluster in small parts.
fn read_in_parts(c: &mut Criterion) {
    // Nearly 1 MiB, and 64 KB.
    const RECORD: u64 = 3700;
    const PART: u64 = 250;
    let mut group = c.benchmark_group("storage/read in parts");
    group.throughput(Throughput::Bytes(PART * PAYLOAD as u64));
    for engine in [Engine::RocksDb, Engine::Journal] {
        let dir = temporary();
        fill(&mut open(dir.path(), engine), RECORD);
        let storage = open(dir.path(), engine);
        let reader = storage.reader();
        group.bench_function(engine.to_string(), |b| {
            let mut first = LogIndex(1);
            b.iter(|| {
                let last = LogIndex(first.0 + PART - 1);
                let entries = reader.entries(GroupId::FIRST, first, last, usize::MAX).expect("entries are read");
                assert_eq!(entries.len() as u64, PART);
                first = LogIndex(last.0 % LOG + 1);
            });
        });
    }
    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default().warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(3)).sample_size(20);
    targets = recovery, read, read_in_parts
}
criterion_main!(benches);
