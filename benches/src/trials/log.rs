//! The log alone: how long it takes until entries are durable, with either engine, beside the same bytes appended to a plain file.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use raft_core::{Entries, EntryKind, GroupId, HardState, LogIndex, NodeId, Segment, Term, Write, WriteSeq};
use raft_storage::{Engine, Identity, Storage, Store, StoreOptions};
use xtask_cluster::flags::LogArgs;

use super::outcome::Outcome;
use crate::meter::{self, nanos};
use crate::ratio::Ratio;
use crate::table::{self, short};
use crate::turns;

/// Appends to one log before it is the next one's turn. Few, since the disk is not the same from one second to the
/// next.
const TURN: usize = 20;

/// Where entries go.
enum Log {
    Plain(File),
    Engine(Box<Store>),
}

impl Log {
    fn plain(dir: &Path) -> Result<Log> {
        Ok(Log::Plain(OpenOptions::new().append(true).create_new(true).open(dir.join("plain"))?))
    }

    fn engine(dir: &Path, engine: Engine) -> Result<Log> {
        let mut options = StoreOptions::default();
        options.engine = Some(engine);
        let store = Store::open(dir.join(engine.to_string()), &Identity::new("bench", NodeId(1)), &options)?;
        Ok(Log::Engine(Box::new(store)))
    }

    /// Makes entries durable, and tells how long that took.
    fn append(&mut self, segment: Segment) -> Result<Duration> {
        let (seq, bytes) = (WriteSeq(segment.first_index().0), segment.bytes());
        // The first write sets the current term, without which the entries would not be valid.
        let hard_state = HardState { current_term: segment.last_term(), voted_for: None };
        let hard_state = (segment.first_index() == LogIndex(1)).then_some(hard_state);
        let entries = Entries::from(segment);
        let write = Write { seq, hard_state, log_start: None, truncate_from: None, entries };
        let batch = [(GroupId::FIRST, write)];
        let begin = Instant::now();
        match self {
            Log::Plain(file) => file.write_all(&bytes).and_then(|()| file.sync_data())?,
            Log::Engine(store) => store.write(&batch)?,
        }
        Ok(begin.elapsed())
    }
}

pub(super) async fn run(args: &LogArgs) -> Result<Outcome> {
    let header = ["entries", "log", "p50 us", "p99 us", "times the plain file (95 %)"];
    let mut outcome = Outcome::new("log", &args.stage.dir, &header);
    outcome.setting("value bytes", args.value_size);
    outcome.setting("turns", format!("{} of {TURN} appends", args.turns));
    for &count in &args.entries {
        eprintln!("log: {count} entries at a time");
        let dir = args.stage.dir.join(format!("{count}.data"));
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let logs = [
            ("plain file", Log::plain(&dir)?),
            ("journal", Log::engine(&dir, Engine::Journal)?),
            ("rocksdb", Log::engine(&dir, Engine::RocksDb)?),
        ];
        measure(args, count, logs, &mut outcome).await?;
    }
    outcome.note("one log at a time, without pause; what the engines write in the background falls into the turns of the others, too");
    Ok(outcome)
}

/// All logs get the same entries; the first is what the others are compared with.
async fn measure(args: &LogArgs, count: u64, mut logs: [(&str, Log); 3], outcome: &mut Outcome) -> Result<()> {
    let payloads = vec![vec![0xA5; args.value_size]; usize::try_from(count)?];
    let mut found = [(); 3].map(|()| Vec::new());
    let mut all = [meter::histogram()?, meter::histogram()?, meter::histogram()?];
    for turn in turns::all(args.turns, 1, logs.len()) {
        let first = LogIndex(1) + u64::from(turn.round) * TURN as u64 * count;
        let mut micros = Vec::with_capacity(TURN);
        for step in 0..TURN as u64 {
            let segment = Segment::pack(first + step * count, Term(1), EntryKind::Command, &payloads);
            let took = logs[turn.side].1.append(segment.context("the entries are too long for one append")?)?;
            all[turn.side].saturating_record(nanos(took));
            micros.push(took.as_secs_f64() * 1e6);
        }
        micros.sort_by(f64::total_cmp);
        found[turn.side].push(micros[TURN / 2]);
        // The appends block this thread: this lets a signal end the trial.
        tokio::task::yield_now().await;
    }
    for (((name, _), times), latency) in logs.iter().zip(&found).zip(all.iter().map(meter::latency)) {
        outcome.samples.add(format!("{count} entries, {name}, p50 us"), times.iter().copied());
        let ratio = Ratio::of_pairs(times, &found[0]).filter(|_| *name != logs[0].0);
        outcome.row(vec![
            count.to_string(),
            (*name).to_owned(),
            short(latency.p50),
            short(latency.p99),
            table::ratio(ratio),
        ]);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use xtask_cluster::flags::Stage;

    use super::*;

    #[test]
    fn all_logs_take_the_same_entries() {
        let dir = tempfile::tempdir().unwrap();
        let stage = Stage { dir: dir.path().join("log"), ..crate::trials::nowhere() };
        let args = LogArgs { stage, entries: vec![1, 3], turns: 2, value_size: 16 };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let text = runtime.block_on(run(&args)).unwrap().render();
        // Each entry has its payload and a header.
        let written = fs::metadata(dir.path().join("log/3.data/plain")).unwrap().len();
        assert_eq!(written, (2 * TURN * 3 * (16 + raft_core::ENTRY_HEADER)) as u64);
        let (_, rows) = text.split_once("|---").unwrap();
        for log in ["plain file", "journal", "rocksdb"] {
            assert_eq!(rows.matches(&format!(" {log} |")).count(), 2, "{text}");
        }
    }
}
