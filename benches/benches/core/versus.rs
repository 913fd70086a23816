//! Our core and raft-rs, measured in turn: each measurement of one is followed at once by the same measurement of the
//! other, so that both find the machine in the same state.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput};

use crate::ratio::Ratio;
use crate::{PAYLOAD, divergence, machine, raft_rs};

/// Commands in a batch.
const BATCHES: [u64; 3] = [1, 16, 256];
/// Numbers of terms in which two logs differ.
const PARTED: [u64; 3] = [1, 10, 100];

/// Commands that one library commits before it is the other's turn.
const TURN: u64 = 4096;

/// Time of both for the same number of batches.
#[derive(Clone, Copy, Default)]
struct Pair {
    ours: Duration,
    theirs: Duration,
}

impl Pair {
    /// Lets both commit `batches` batches, in turn, until all of it is applied everywhere; `ours_first` decides who begins.
    fn measure(
        ours: &mut crate::cluster::Cluster,
        theirs: &mut raft_rs::Cluster,
        commands: &[Bytes],
        batches: u64,
        ours_first: bool,
    ) -> Pair {
        let mut pair = Pair::default();
        for ours_now in [ours_first, !ours_first] {
            let begin = Instant::now();
            if ours_now {
                (0..batches).for_each(|_| ours.commit(commands));
                ours.settle();
            } else {
                (0..batches).for_each(|_| theirs.commit(commands));
                theirs.settle();
            }
            *(if ours_now { &mut pair.ours } else { &mut pair.theirs }) = begin.elapsed();
        }
        pair
    }
}

/// Measures commits of both. Criterion gets the times of raft-rs. Ours and the ratio are printed, and written into the
/// folder `RAFT_BENCH_OUT` if that is set.
pub(crate) fn commit(c: &mut Criterion) {
    let (started, mut group) = (machine::now(), c.benchmark_group("core/commit/raft-rs"));
    let (mut rows, mut values) = (Vec::new(), Samples::new());
    for batch in BATCHES {
        let commands: Vec<Bytes> = (0..batch).map(|i| Bytes::from(vec![i as u8; PAYLOAD])).collect();
        let (mut ours, mut theirs) = (crate::cluster::Cluster::new(), raft_rs::Cluster::new());
        // For each sample, our time and that of raft-rs for one command, in nanoseconds.
        let mut samples: Vec<(f64, f64)> = Vec::new();
        let mut ours_first = false;
        group.throughput(Throughput::Elements(batch));
        group.bench_function(BenchmarkId::from_parameter(batch), |b| {
            b.iter_custom(|iterations| {
                let (mut sum, mut left) = (Pair::default(), iterations);
                while left > 0 {
                    let batches = left.min(TURN / batch);
                    ours_first = !ours_first;
                    let pair = Pair::measure(&mut ours, &mut theirs, &commands, batches, ours_first);
                    (sum.ours, sum.theirs, left) = (sum.ours + pair.ours, sum.theirs + pair.theirs, left - batches);
                }
                let each = |time: Duration| time.as_nanos() as f64 / (iterations * batch) as f64;
                samples.push((each(sum.ours), each(sum.theirs)));
                sum.theirs
            });
        });
        // The first half has criterion's warm-up in it.
        let samples = &samples[samples.len() / 2..];
        let (our_times, their_times): (Vec<f64>, Vec<f64>) = samples.iter().copied().unzip();
        values.insert(format!("ours, batches of {batch}, ns a command"), our_times);
        values.insert(format!("raft-rs, batches of {batch}, ns a command"), their_times);
        if let Some(row) = row(batch, samples) {
            let each = |messages: u64, commands: u64| messages as f64 / commands.max(1) as f64;
            let our_messages = each(ours.messages, ours.servers[0].commands);
            let messages = [our_messages, each(theirs.messages, theirs.commands())];
            let row: Vec<String> = row.into_iter().chain(messages.map(|each| format!("{each:.2}"))).collect();
            tell(&format!("core/commit/{batch}"), &HEADER, &row);
            rows.push(row);
        }
        black_box(theirs.checksum() + ours.servers.iter().map(|server| server.checksum).sum::<u64>());
    }
    group.finish();
    if !rows.is_empty() {
        let settings = serde_json::json!({
            "bytes of a command": PAYLOAD.to_string(),
            "engine": "none, logs are in memory",
            "followers hear of a commit": "with the next append",
        });
        save(("core", &started), &settings, (&HEADER, &rows), &values);
    }
}

/// Counts how often a follower rejects appends until the leader has found where their logs diverge.
pub(crate) fn divergence() {
    const HEADER: [&str; 3] = ["terms in which the logs differ", "refusals until ours has the match", "raft-rs"];
    let (started, mut rows, mut values) = (machine::now(), Vec::new(), Samples::new());
    for parted in PARTED {
        let (ours, theirs) = (divergence::ours(parted), divergence::theirs(parted));
        values.insert(format!("ours, refusals over {parted} terms"), vec![ours as f64]);
        values.insert(format!("raft-rs, refusals over {parted} terms"), vec![theirs as f64]);
        let row = [parted, ours, theirs].map(|count| count.to_string()).to_vec();
        tell("core/divergence", &HEADER, &row);
        rows.push(row);
    }
    let settings = serde_json::json!({"engine": "none, logs are in memory"});
    save(("core-divergence", &started), &settings, (&HEADER, &rows), &values);
}

fn tell(what: &str, header: &[&str], row: &[String]) {
    let cells: Vec<String> = header.iter().zip(row).map(|(name, cell)| format!("{name} {cell}")).collect();
    eprintln!("{what}: {}", cells.join(", "));
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}

const HEADER: [&str; 7] =
    ["batch", "ours, ns a command", "raft-rs, ns a command", "ratio", "95 %", "messages a command", "of raft-rs"];

/// First cells of a table row; `None` if there are too few samples.
fn row(batch: u64, samples: &[(f64, f64)]) -> Option<[String; 5]> {
    let (ours, theirs): (Vec<f64>, Vec<f64>) = samples.iter().copied().unzip();
    let ratio = Ratio::of_pairs(&ours, &theirs)?;
    Some([
        batch.to_string(),
        format!("{:.0}", median(ours.iter().copied())),
        format!("{:.0}", median(theirs.iter().copied())),
        format!("{:.3}", ratio.guess),
        format!("{:.3} .. {:.3}", ratio.low, ratio.high),
    ])
}

/// Every value of each figure.
type Samples = BTreeMap<String, Vec<f64>>;

/// Writes results in the format of the load generator's trials, so that they can go on the same documentation page.
/// Does nothing unless the folder `RAFT_BENCH_OUT` is set.
fn save(
    (trial, started): (&str, &str),
    settings: &serde_json::Value,
    (header, rows): (&[&str], &[Vec<String>]),
    samples: &Samples,
) {
    let Some(dir) = std::env::var_os("RAFT_BENCH_OUT") else { return };
    let dir = Path::new(&dir);
    let outcome = serde_json::json!({
        "format": 1,
        "trial": trial,
        "started": started,
        "commit": machine::commit(),
        "machine": machine::Machine::find_out(dir),
        "settings": settings,
        "header": header,
        "rows": rows,
        "samples": samples,
    });
    std::fs::create_dir_all(dir).expect("the folder for the figures can be made");
    let path = dir.join(format!("{started}-{trial}.json"));
    std::fs::write(path, format!("{outcome:#}\n")).expect("the figures can be written");
}
