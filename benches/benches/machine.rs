//! The key-value store alone: snapshots (the cut, for which writes wait, and the writing, for which they do not), scans,
//! and reading what is not in memory.
//!
//! The files lie below the target folder, on a real file system.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "criterion's macros make undocumented items")]

use std::io::{self, Write};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use raft_core::{Entries, EntryKind, LogIndex, NodeId, Segment, Term};
use raft_node::kv::{Answer, Command, KvIdentity, KvOptions, KvStore, Query};
use raft_node::{Cut, Replies, StateMachine};
use tempfile::TempDir;

/// Keys in the store.
const KEYS: u64 = 1_000_000;
const VALUE: usize = 100;
/// Keys written between two cuts. At a cut, this many changes are still in memory.
const CHANGED: u64 = 10_000;
/// Commands of a batch.
const BATCH: usize = 1000;

fn open() -> (TempDir, KvStore) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    let identity = KvIdentity { cluster: "bench".into(), node: NodeId(1) };
    let store = KvStore::open(dir.path(), &identity, &KvOptions::default()).expect("the store opens");
    (dir, store)
}

fn key(number: u64) -> Vec<u8> {
    format!("key-{number:012}").into_bytes()
}

fn apply(store: &mut KvStore, mut commands: impl Iterator<Item = Bytes>) {
    loop {
        let batch: Vec<_> = commands.by_ref().take(BATCH).collect();
        if batch.is_empty() {
            return;
        }
        let segment = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, &batch).expect("commands");
        store.apply(&Entries::from(segment), &mut Replies::new(false)).expect("applied");
    }
}

/// Writes the keys from `first` on.
fn put(store: &mut KvStore, first: u64, count: u64) {
    let command = |n| Command::Put { key: &key(n % KEYS), value: &[(n / BATCH as u64) as u8; VALUE] }.encode();
    apply(store, (first..first + count).map(command));
}

/// Waits until a cut is cheap, and makes it. Returns the cut and how long it took, without the wait.
fn cut(store: &mut KvStore) -> (Box<dyn Cut>, Duration) {
    while !store.can_cut().expect("the store works") {
        std::thread::sleep(Duration::from_millis(1));
    }
    let begin = Instant::now();
    let cut = store.cut().expect("the store works").expect("the store can be cut");
    (cut, begin.elapsed())
}

/// A sink that counts the bytes written to it.
struct Counter(u64);

impl Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns how long that took, without the cut.
fn write_snapshot(store: &mut KvStore) -> Duration {
    let (cut, _) = cut(store);
    let begin = Instant::now();
    cut.write_to(&mut Counter(0)).expect("written");
    begin.elapsed()
}

fn snapshot(c: &mut Criterion) {
    let (_dir, mut store) = open();
    put(&mut store, 0, KEYS);
    assert_eq!(store.applied(), LogIndex(KEYS));
    let mut written = Counter(0);
    cut(&mut store).0.write_to(&mut written).expect("written");

    let mut group = c.benchmark_group("machine/snapshot");
    group.sampling_mode(SamplingMode::Flat).sample_size(10);
    let mut next = 0;
    group.bench_function(BenchmarkId::new("cut, keys", KEYS), |b| {
        b.iter_custom(|iterations| {
            (0..iterations)
                .map(|_| {
                    put(&mut store, next, CHANGED);
                    next += CHANGED;
                    cut(&mut store).1
                })
                .sum()
        });
    });
    group.throughput(Throughput::Bytes(written.0));
    group.bench_function(BenchmarkId::new("write, keys", KEYS), |b| {
        b.iter_custom(|iterations| (0..iterations).map(|_| write_snapshot(&mut store)).sum());
    });
    group.finish();
}

/// Writes wait while a scan runs.
fn scan(c: &mut Criterion) {
    let (_dir, mut store) = open();
    put(&mut store, 0, KEYS / 2);
    let deleted = 100_000..200_000;
    apply(&mut store, deleted.clone().map(|n| Command::Delete { key: &key(n) }.encode()));
    store.flush().expect("flushed");
    let mut group = c.benchmark_group("machine/scan");
    for (name, keys, found) in [
        ("1000 keys", 0..1000, 1000),
        ("10 keys, just before 100000 deleted ones", deleted.start - 10..deleted.start, 10),
        ("10 keys and 100000 deleted ones", deleted.start..deleted.end + 10, 10),
    ] {
        let end = key(keys.end);
        let query = Query::Scan { start: &key(keys.start), end: Some(end[..].into()), limit: u32::MAX }.encode();
        let mut answer = BytesMut::new();
        store.query(&query, &mut answer).expect("answered");
        assert!(matches!(Answer::decode(&answer), Ok(Answer::Items { items, .. }) if items.len() == found));
        group.bench_function(name, |b| {
            b.iter(|| {
                answer.clear();
                store.query(&query, &mut answer).expect("answered");
            });
        });
    }
    group.finish();
}

/// With files that the kernel does not have in memory, as in a state that is larger than that.
#[cfg(target_os = "linux")]
fn cold(c: &mut Criterion) {
    use rand::rngs::SmallRng;
    use rand::seq::SliceRandom;
    use rand::{Rng, RngCore, SeedableRng};

    const STATE: usize = 256 << 20;
    const GETS: u64 = 1000;

    let mut group = c.benchmark_group("machine/cold");
    group.sampling_mode(SamplingMode::Flat).sample_size(10);
    let mut random = SmallRng::seed_from_u64(1);
    // Values in the files of the keys, and the smallest ones that are not.
    for size in [1 << 10, 4 << 10] {
        let ((dir, mut store), keys) = (open(), (STATE / size) as u64);
        // Half of the keys are written twice, so the files have obsolete values between the others.
        let mut numbers: Vec<_> = (0..keys).chain((0..keys).step_by(2)).collect();
        numbers.shuffle(&mut random);
        let mut value = vec![0; size];
        let commands = numbers.into_iter().map(|n| {
            random.fill_bytes(&mut value);
            Command::Put { key: &key(n), value: &value }.encode()
        });
        apply(&mut store, commands);
        store.flush().expect("flushed");
        let mut measure = |name, amount, work: &mut dyn FnMut() -> Duration| {
            let mut once = || {
                evict(dir.path());
                work()
            };
            group.throughput(amount).bench_function(BenchmarkId::new(name, size), |b| {
                b.iter_custom(|iterations| (0..iterations).map(|_| once()).sum());
            });
        };
        measure("snapshot, value bytes", Throughput::Bytes(STATE as u64), &mut || write_snapshot(&mut store));
        measure("1000 gets, value bytes", Throughput::Elements(GETS), &mut || {
            let begin = Instant::now();
            for _ in 0..GETS {
                let query = Query::Get { key: &key(random.random_range(0..keys)) }.encode();
                store.query(&query, &mut BytesMut::new()).expect("answered");
            }
            begin.elapsed()
        });
    }
    group.finish();
}

#[cfg(not(target_os = "linux"))]
fn cold(_: &mut Criterion) {}

/// Makes the kernel forget the contents of the files in `dir`.
#[cfg(target_os = "linux")]
fn evict(dir: &std::path::Path) {
    // A compaction may remove files meanwhile.
    for file in std::fs::read_dir(dir).expect("listed").flatten().flat_map(|file| std::fs::File::open(file.path())) {
        rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).expect("evicted");
    }
}

criterion_group! {
    name = benches;
    config = Criterion::default().warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(3));
    targets = snapshot, scan, cold
}
criterion_main!(benches);
