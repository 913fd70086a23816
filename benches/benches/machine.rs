//! The key-value store alone: commands, snapshots (the cut, for which writes wait, and the writing, for which they do
//! not), scans, gets, and reading what is not in memory.
//!
//! The files lie below the target folder, on a real file system. Stores for scans, gets and cold reads are only filled if the
//! filter asks for them.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "criterion's macros make undocumented items")]

use std::cell::LazyCell;
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use raft_core::{Entries, EntryKind, LogIndex, NodeId, Segment, Term};
use raft_node::kv::{Answer, Command, KvIdentity, KvOptions, KvStore, MAX_SESSIONS, Query};
use raft_node::{Cut, Replies, StateMachine};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tempfile::TempDir;

/// Keys in the store.
const KEYS: u64 = 1_000_000;
const VALUE: usize = 100;
/// Keys written between two cuts. At a cut, this many changes are still in memory.
const CHANGED: u64 = 10_000;
/// Commands of a batch.
const BATCH: usize = 1000;

/// The fields of a tuple are dropped in order: the store before its directory.
fn new_store(options: &KvOptions) -> (KvStore, TempDir) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    let identity = KvIdentity { cluster: "bench".into(), node: NodeId(1) };
    (KvStore::open(dir.path(), &identity, options).expect("the store opens"), dir)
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

fn files(dir: &Path) -> impl Iterator<Item = File> {
    fs::read_dir(dir).expect("listed").flatten().flat_map(|file| File::open(file.path()))
}

/// Flushes, and waits until compactions are over.
fn settle(store: &mut KvStore, dir: &Path) {
    store.flush().expect("flushed");
    let bytes = || files(dir).flat_map(|file| file.metadata()).map(|file| file.len()).sum::<u64>();
    let mut before = 0;
    while std::mem::replace(&mut before, bytes()) != before {
        std::thread::sleep(Duration::from_secs(2));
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

/// What each node spends on applying a command, with 10 000 keys in the buffer and as many sessions as there may be.
fn commands(c: &mut Criterion) {
    fn put(key: &[u8]) -> Bytes {
        Command::Put { key, value: &[7; 256] }.encode()
    }
    /// Sixteen clients, each of which waits for a reply before its next command.
    fn in_session(number: u64) -> Bytes {
        let (session, serial, command) = (1 + number % 16, 1 + number / 16, &put(&key(number % CHANGED)));
        Command::InSession { session, serial, first_unanswered: serial, command }.encode()
    }
    type Make = fn(u64) -> Bytes;
    let cases: [(&str, Make); 4] = [
        ("put", |number| put(&key(number % CHANGED))),
        ("put with a key of 36 bytes", |number| put(format!("{:036}", number % CHANGED).as_bytes())),
        ("put in a session", in_session),
        ("new session", |_| Command::Register.encode()),
    ];
    let mut group = c.benchmark_group("machine/commands");
    group.throughput(Throughput::Elements(BATCH as u64));
    for (name, make) in cases {
        let mut state = LazyCell::new(|| {
            let (mut store, dir) = new_store(&KvOptions { max_replay_bytes: 1 << 40, ..KvOptions::default() });
            apply(&mut store, (0..MAX_SESSIONS).map(|_| Command::Register.encode()));
            (store, dir, 0..)
        });
        let mut once = || {
            let (store, _, numbers) = &mut *state;
            if name == "new session" && numbers.start % 100_000 == 0 {
                // Until then the store remembers each session that has ended.
                store.flush().expect("flushed");
            }
            let batch: Vec<_> = numbers.take(BATCH).map(make).collect();
            let segment = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, &batch).expect("commands");
            let (entries, begin) = (Entries::from(segment), Instant::now());
            store.apply(&entries, &mut Replies::new(false)).expect("applied");
            begin.elapsed()
        };
        group.bench_function(name, |b| b.iter_custom(|iterations| (0..iterations).map(|_| once()).sum()));
    }
    group.finish();
}

/// What a key costs that is not in the buffer: its put, with the packing of its entry, and writing it out. Neither
/// includes freeing the buffer, or compactions.
fn new_keys(c: &mut Criterion) {
    /// Nearly a buffer of the default size.
    const PUTS: u64 = 80_000;
    let batches = LazyCell::new(|| {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut command = |_| {
            let mut value = [0; 256];
            rng.fill_bytes(&mut value);
            Command::Put { key: &key(rng.next_u64() % KEYS), value: &value }.encode()
        };
        (0..PUTS).map(&mut command).collect::<Vec<_>>()
    });
    let mut group = c.benchmark_group("machine/new keys");
    group.sampling_mode(SamplingMode::Flat).sample_size(10).throughput(Throughput::Elements(PUTS));
    for (timed, name) in ["put", "written out"].into_iter().enumerate() {
        let once = || {
            let options = KvOptions { write_buffer_bytes: 64 << 20, ..KvOptions::default() };
            let (store, _dir) = &mut new_store(&options);
            let mut round = || {
                let commands = batches.iter().cloned();
                let begin = Instant::now();
                apply(store, commands);
                let put = begin.elapsed();
                store.flush().expect("flushed");
                [put, begin.elapsed().saturating_sub(put)][timed]
            };
            // Only later buffers get memory that others have used.
            [round(), round(), round()][2]
        };
        group.bench_function(name, |b| b.iter_custom(|iterations| (0..iterations).map(|_| once()).sum()));
    }
    group.finish();
}

fn snapshot(c: &mut Criterion) {
    let (store, _dir) = &mut new_store(&KvOptions::default());
    put(store, 0, KEYS);
    assert_eq!(store.applied(), LogIndex(KEYS));
    let mut written = Counter(0);
    cut(store).0.write_to(&mut written).expect("written");

    let mut group = c.benchmark_group("machine/snapshot");
    group.sampling_mode(SamplingMode::Flat).sample_size(10);
    let mut next = 0;
    group.bench_function(BenchmarkId::new("cut, keys", KEYS), |b| {
        b.iter_custom(|iterations| {
            (0..iterations)
                .map(|_| {
                    put(store, next, CHANGED);
                    next += CHANGED;
                    cut(store).1
                })
                .sum()
        });
    });
    group.throughput(Throughput::Bytes(written.0));
    group.bench_function(BenchmarkId::new("write, keys", KEYS), |b| {
        b.iter_custom(|iterations| (0..iterations).map(|_| write_snapshot(store)).sum());
    });
    group.finish();
}

/// Scans `keys`, of which `found` must exist. Returns how long that took.
fn scan_once(store: &mut KvStore, keys: &Range<u64>, found: usize) -> Duration {
    let end = key(keys.end);
    let query = Query::Scan { start: &key(keys.start), end: Some(end[..].into()), limit: found as u32 }.encode();
    let (mut answer, begin) = (BytesMut::new(), Instant::now());
    store.query(&query, &mut answer).expect("answered");
    let took = begin.elapsed();
    assert!(matches!(Answer::decode(&answer), Ok(Answer::Items { items, .. }) if items.len() == found));
    took
}

/// Writes wait while a scan runs.
fn scan(c: &mut Criterion) {
    const DELETED: Range<u64> = 100_000..200_000;
    let mut filled = LazyCell::new(|| {
        let (mut store, dir) = new_store(&KvOptions::default());
        put(&mut store, 0, KEYS / 2);
        apply(&mut store, DELETED.map(|n| Command::Delete { key: &key(n) }.encode()));
        store.flush().expect("flushed");
        (store, dir)
    });
    let mut group = c.benchmark_group("machine/scan");
    for (name, keys, found) in [
        ("1000 keys", 0..1000, 1000),
        ("10 keys, just before 100000 deleted ones", DELETED.start - 10..DELETED.start, 10),
        ("10 keys and 100000 deleted ones", DELETED.start..DELETED.end + 10, 10),
    ] {
        group.bench_function(name, |b| {
            let (store, _) = &mut *filled;
            b.iter_custom(|iterations| (0..iterations).map(|_| scan_once(store, &keys, found)).sum());
        });
    }
    group.finish();
}

/// The first scans of a buffer, whose keys are not sorted.
fn scan_of_buffer(c: &mut Criterion) {
    const BUFFERED: u64 = 100_000;
    let mut group = c.benchmark_group("machine/scan, 100000 keys in the buffer");
    // Filling a buffer takes far longer than what is measured.
    group.sampling_mode(SamplingMode::Flat).sample_size(20);
    group.warm_up_time(Duration::from_millis(1)).measurement_time(Duration::from_millis(1));
    for (name, keys, scans) in
        [("first of 10 keys", 0..10, 1), ("first, open range", 0..KEYS, 1), ("first 100", 0..10, 100)]
    {
        let once = |_| {
            let (store, _dir) = &mut new_store(&KvOptions { write_buffer_bytes: 1 << 30, ..KvOptions::default() });
            put(store, 0, BUFFERED);
            (0..scans).map(|_| scan_once(store, &keys, 10)).sum::<Duration>()
        };
        group.bench_function(name, |b| b.iter_custom(|iterations| (0..iterations).map(once).sum()));
    }
    group.finish();
}

/// Gets at random, in a state whose indexes and filters fit into the cache, and in one where they do not.
fn gets(c: &mut Criterion) {
    let key = |number: u64| format!("{:016x}", number.wrapping_mul(0x9E37_79B9_7F4A_7C15)).into_bytes();
    let mut group = c.benchmark_group("machine/get");
    for keys in [2 * KEYS, 30 * KEYS] {
        let mut filled = LazyCell::new(|| {
            let (mut store, dir) = new_store(&KvOptions::default());
            apply(&mut store, (0..keys).map(|n| Command::Put { key: &key(n), value: &n.to_be_bytes() }.encode()));
            settle(&mut store, dir.path());
            (store, dir)
        });
        let mut random = SmallRng::seed_from_u64(1);
        for (name, first) in [("present, keys", 0), ("absent, keys", keys)] {
            group.bench_function(BenchmarkId::new(name, keys), |b| {
                let (store, _) = &mut *filled;
                b.iter(|| {
                    let query = Query::Get { key: &key(first + random.next_u64() % keys) }.encode();
                    store.query(&query, &mut BytesMut::new()).expect("answered");
                });
            });
        }
    }
    group.finish();
}

/// With files that the kernel does not have in memory, as in a state that is larger than that.
#[cfg(target_os = "linux")]
mod cold {
    use std::cell::LazyCell;
    use std::time::{Duration, Instant};

    use bytes::BytesMut;
    use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput};
    use raft_node::StateMachine;
    use raft_node::kv::{Command, KvOptions, KvStore, Query};
    use rand::rngs::SmallRng;
    use rand::seq::SliceRandom;
    use rand::{Rng, RngExt, SeedableRng};
    use tempfile::TempDir;

    use super::{apply, files, key, new_store, settle, write_snapshot};

    const STATE: usize = 256 << 20;
    const GETS: u64 = 1000;

    /// A store with values of `size` bytes. Its caches hold the indexes, and few values.
    fn filled(size: usize) -> (KvStore, TempDir) {
        let options = KvOptions { block_cache_bytes: 8 << 20, value_cache_bytes: 1, ..KvOptions::default() };
        let ((mut store, dir), keys) = (new_store(&options), (STATE / size) as u64);
        let (mut random, mut value) = (SmallRng::seed_from_u64(1), vec![0; size]);
        // Half of the keys are written twice, so the files have obsolete values between the others.
        let mut numbers: Vec<_> = (0..keys).chain((0..keys).step_by(2)).collect();
        numbers.shuffle(&mut random);
        let commands = numbers.into_iter().map(|n| {
            random.fill_bytes(&mut value);
            Command::Put { key: &key(n), value: &value }.encode()
        });
        apply(&mut store, commands);
        settle(&mut store, dir.path());
        (store, dir)
    }

    /// Makes the kernel forget the contents of the store's files.
    fn evicted((store, dir): &mut (KvStore, TempDir)) -> &mut KvStore {
        for file in files(dir.path()) {
            rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).expect("evicted");
        }
        store
    }

    fn gets(store: &mut KvStore, keys: u64, random: &mut SmallRng) -> Duration {
        let begin = Instant::now();
        for _ in 0..GETS {
            let query = Query::Get { key: &key(random.random_range(0..keys)) }.encode();
            store.query(&query, &mut BytesMut::new()).expect("answered");
        }
        begin.elapsed()
    }

    pub(super) fn reads(c: &mut Criterion) {
        let mut group = c.benchmark_group("machine/cold");
        group.sampling_mode(SamplingMode::Flat).sample_size(10);
        let mut random = SmallRng::seed_from_u64(2);
        // Values in the files of the keys, and the smallest ones that are not.
        for size in [1 << 10, 4 << 10] {
            let (mut store, keys) = (LazyCell::new(|| filled(size)), (STATE / size) as u64);
            group.throughput(Throughput::Bytes(STATE as u64));
            group.bench_function(BenchmarkId::new("snapshot, value bytes", size), |b| {
                b.iter_custom(|iterations| (0..iterations).map(|_| write_snapshot(evicted(&mut store))).sum());
            });
            group.throughput(Throughput::Elements(GETS));
            group.bench_function(BenchmarkId::new("1000 gets, value bytes", size), |b| {
                b.iter_custom(|iterations| (0..iterations).map(|_| gets(evicted(&mut store), keys, &mut random)).sum());
            });
        }
        group.finish();
    }
}

#[cfg(not(target_os = "linux"))]
mod cold {
    pub(super) fn reads(_: &mut criterion::Criterion) {}
}

criterion_group! {
    name = benches;
    config = Criterion::default().warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(3));
    targets = commands, new_keys, snapshot, scan, scan_of_buffer, gets, cold::reads
}
criterion_main!(benches);
