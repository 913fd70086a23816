//! The logs of many groups alone: how often their bytes are written, and how much room they take.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use raft_core::{
    ENTRY_HEADER, EntryKind, GroupId, HardState, LogId, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Term,
    Write, WriteSeq,
};
use raft_storage::{Engine, Identity, Storage, StorageReader, Store, StoreOptions};
use xtask_cluster::flags::SpaceArgs;

use super::outcome::Outcome;
use super::{GIB, MIB, check_room, size_of};
use crate::table::short;
use crate::{meter, probe};

const TERM: Term = Term(1);
/// Entries in a batch. Each goes to the next group.
const BATCH: u64 = 256;
/// A log is compacted this many times, if at all.
const COMPACTIONS: u64 = 8;
/// The group that gets an entry now and then, and is never compacted; and the batches between two of its entries.
const SELDOM: (GroupId, u64) = (GroupId(0), 64);
/// Time without a write after which background work counts as done.
const AT_REST: Duration = Duration::from_millis(500);
/// Bytes that are read at a time: those of an append to a follower.
const READ: usize = 256 << 10;

/// Makes the batches of one measurement.
struct Logs {
    payload: Vec<u8>,
    /// Last index of each group, by its id.
    last: Vec<u64>,
    /// Entries of a group between two of its compactions, each of which leaves a tenth as many.
    period: Option<u64>,
}

impl Logs {
    fn batch(&mut self, number: u64) -> Result<Vec<(GroupId, Write)>> {
        let busy = self.last.len() as u64 - 1;
        let share = |nth: u64| (GroupId(1 + (number * BATCH + nth) % busy), (BATCH - nth).div_ceil(busy));
        let seldom = number.is_multiple_of(SELDOM.1).then_some((SELDOM.0, 1));
        (0..busy.min(BATCH))
            .map(share)
            .chain(seldom)
            .map(|(group, count)| Ok((group, self.write(group, count)?)))
            .collect()
    }

    fn write(&mut self, group: GroupId, count: u64) -> Result<Write> {
        let (groups, last) = (self.last.len() as u64, self.last[group.0 as usize]);
        self.last[group.0 as usize] += count;
        // The groups take turns, as those of a node do.
        let is_due = |period: &u64| group != SELDOM.0 && (last + period * group.0 / groups) % period < count;
        let up_to =
            self.period.filter(is_due).and_then(|period| last.checked_sub(period / 10)).filter(|up_to| *up_to > 0);
        let start = |index| SnapshotMeta {
            last: LogId::new(TERM, LogIndex(index)),
            membership: Membership::of_voters([NodeId(1)]),
        };
        let entries = Segment::pack(LogIndex(last + 1), TERM, EntryKind::Command, &vec![&self.payload; count as usize]);
        Ok(Write {
            seq: WriteSeq(last + 1),
            hard_state: (last == 0).then_some(HardState { current_term: TERM, voted_for: None }),
            log_start: up_to.map(start),
            truncate_from: None,
            entries: entries.context("the entries are too long for one append")?.into(),
        })
    }
}

/// Titles of the figures of a row.
const COLUMNS: [&str; 7] = [
    "disk B a byte",
    "MiB of entries kept",
    "most MiB on the disk",
    "appended MB/s",
    "p99 us",
    "s to open",
    "read MB/s",
];

pub(super) async fn run(args: &SpaceArgs) -> Result<Outcome> {
    ensure!((0.001..=1000.0).contains(&args.gib), "--gib must be at least 0.001 and at most 1000");
    check_room(&args.stage.dir, ((args.gib * 3.0 + 1.0) * GIB) as u64, "take a smaller --gib")?;
    let header = [&["groups", "logs", "engine"][..], &COLUMNS].concat();
    let mut outcome = Outcome::new("space", &args.stage.dir, &header);
    outcome.setting("appended GiB", args.gib);
    outcome.setting("value bytes", args.value_size);
    let is_wanted = |engine: &Engine| args.stage.engine.as_ref().is_none_or(|name| *name == engine.to_string());
    for (groups, is_compacted) in args.groups.iter().flat_map(|groups| [(*groups, false), (*groups, true)]) {
        for engine in [Engine::RocksDb, Engine::Journal].into_iter().filter(is_wanted) {
            let logs = if is_compacted { "compacted" } else { "growing" };
            let name = format!("{engine}, {logs} logs, groups: {groups}");
            eprintln!("space: {name}");
            let dir = args.stage.dir.join("logs.data");
            let figures = measure(args, &dir, engine, groups, is_compacted).await?;
            fs::remove_dir_all(&dir)?;
            outcome.row([&[groups.to_string(), logs.to_owned(), engine.to_string()][..], &figures.map(short)].concat());
            for (heading, figure) in COLUMNS.into_iter().zip(figures) {
                outcome.samples.add(format!("{name}, {heading}"), [figure]);
            }
        }
    }
    outcome.note(format!("one run each; p99: of a synced batch of {BATCH} entries; a journal is opened from the disk; otherwise opening and reading find the files in the kernel's cache"));
    Ok(outcome)
}

async fn measure(
    args: &SpaceArgs,
    dir: &Path,
    engine: Engine,
    groups: u64,
    is_compacted: bool,
) -> Result<[f64; COLUMNS.len()]> {
    let mut options = StoreOptions::default();
    options.engine = Some(engine);
    let open = || Store::open(dir, &Identity::new("bench", NodeId(1)), &options);
    let entry_bytes = (ENTRY_HEADER + args.value_size) as u64;
    let batches = ((args.gib * GIB) as u64).div_ceil(BATCH * entry_bytes);
    let period = is_compacted.then_some((batches * BATCH).div_ceil(groups * COMPACTIONS));
    let mut logs = Logs { payload: vec![0xA5; args.value_size], last: vec![0; groups as usize + 1], period };
    let (mut store, before, began) = (open()?, written()?, Instant::now());
    let (mut latencies, mut room) = (meter::histogram()?, 0);
    for number in 0..batches {
        let (batch, begin) = (logs.batch(number)?, Instant::now());
        store.write(&batch)?;
        latencies.saturating_record(meter::nanos(begin.elapsed()));
        if number.is_multiple_of(batches.div_ceil(200)) {
            room = room.max(size_of(dir));
            // The appends block this thread: this lets a signal end the trial.
            tokio::task::yield_now().await;
        }
    }
    let (appending, appended) = (began.elapsed().as_secs_f64(), (logs.last.iter().sum::<u64>() * entry_bytes) as f64);
    let times = (written_at_rest().await? - before) as f64 / appended;
    let room = room.max(size_of(dir)) as f64;
    drop(store);
    let began = Instant::now();
    let (mut store, opening, began) = (open()?, began.elapsed().as_secs_f64(), Instant::now());
    let (kept, reading) = (read_all(&mut store, &logs)? as f64, began.elapsed().as_secs_f64());
    let p99 = meter::latency(&latencies).p99;
    Ok([times, kept / MIB, room / MIB, appended / appending / 1e6, p99, opening, kept / reading / 1e6])
}

/// Reads one log after the other, and checks that each is complete. Returns their bytes.
fn read_all(store: &mut Store, logs: &Logs) -> Result<u64> {
    let (reader, mut bytes) = (store.reader(), 0);
    for (group, &last) in (0..).map(GroupId).zip(&logs.last) {
        let mut done = store.recover(group)?.log_start.index;
        while done.0 < last {
            let entries = reader.entries(group, done.next(), LogIndex(last), READ)?;
            done = entries.last_index().with_context(|| format!("group {group} has lost the entries after {done}"))?;
            bytes += entries.byte_len() as u64;
        }
    }
    Ok(bytes)
}

fn written() -> Result<u64> {
    probe::disk_bytes(&[std::process::id()]).context("the kernel does not tell what a process writes")
}

async fn written_at_rest() -> Result<u64> {
    loop {
        let before = written()?;
        tokio::time::sleep(AT_REST).await;
        if written()? == before {
            return Ok(before);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_storage::MemoryStorage;

    use super::*;

    #[test]
    fn busy_groups_get_equal_shares_and_stay_short_while_the_other_keeps_all() {
        for busy in [1, 3, 600] {
            let each = 300 * BATCH / busy;
            let mut logs = Logs { payload: Vec::new(), last: vec![0; busy as usize + 1], period: Some(each / 8) };
            let mut store = MemoryStorage::new();
            (0..300).for_each(|number| store.write(&logs.batch(number).unwrap()).unwrap());
            let mut ends = |group| store.recover(group).map(|log| (log.log_start.index.0, log.last_index.0)).unwrap();
            assert_eq!(ends(SELDOM.0), (0, 5));
            for (start, last) in (1..=busy).map(GroupId).map(ends) {
                assert!(last == each && last - start < each / 6, "{busy} groups: {start} to {last}");
            }
        }
    }
}
