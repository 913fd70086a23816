//! What the protocol itself costs, in turn with raft-rs: three cores in one thread, with messages and storage in memory.
//!
//! A batch of commands is proposed to the leader, and runs until it is on all three disks and the leader has applied it.
//! As in a node, the followers learn of the commit with the next batch. The measured time ends when all three servers
//! have applied everything. The simulated disk keeps what is written, and the state machine reads every command.
#![forbid(unsafe_code)]

mod cluster;
#[allow(dead_code, unused_imports, reason = "the load generator needs and tests all of it")]
#[path = "../../src/machine.rs"]
mod machine;
mod raft_rs;
#[allow(dead_code, unused_imports, reason = "the load generator needs and tests all of it")]
#[path = "../../src/ratio.rs"]
mod ratio;
#[allow(dead_code, unused_imports, reason = "the load generator needs and tests all of it")]
#[path = "../../src/turns.rs"]
mod turns;

use std::collections::BTreeMap;
use std::hint::black_box;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use bytes::Bytes;

use crate::ratio::Ratio;

/// Bytes of a command.
const PAYLOAD: usize = 256;
/// Commands in a batch.
const BATCHES: [u64; 3] = [1, 16, 256];
/// Commands that one library commits before it is the other's turn.
const TURN: u64 = 4096;
/// Rounds that are measured, and rounds before them.
const ROUNDS: u32 = 200;
const WARM_UP: u32 = 50;

const HEADER: [&str; 7] =
    ["batch", "ours, ns a command", "raft-rs, ns a command", "ratio", "95 %", "messages a command", "of raft-rs"];

/// Every value of each figure.
type Samples = BTreeMap<String, Vec<f64>>;

/// Prints the table. If `RAFT_BENCH_OUT` names a folder, writes the figures there in the format of the load generator.
fn main() -> Result<()> {
    let started = machine::now();
    let mut samples = Samples::new();
    let mut rows = Vec::new();
    println!("| {} |", HEADER.join(" | "));
    for batch in BATCHES {
        let row = measure(batch, &mut samples)?;
        println!("| {} |", row.join(" | "));
        rows.push(row);
    }
    let Some(dir) = std::env::var_os("RAFT_BENCH_OUT") else { return Ok(()) };
    let dir = Path::new(&dir);
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let outcome = serde_json::json!({
        "format": 1,
        "trial": "core",
        "started": started,
        "commit": machine::commit(),
        "machine": machine::Machine::find_out(dir),
        "settings": {
            "bytes of a command": PAYLOAD.to_string(),
            "engine": "none, logs are in memory",
            "followers hear of a commit": "with the next append",
        },
        "header": HEADER,
        "rows": rows,
        "samples": samples,
    });
    let path = dir.join(format!("{started}-core.json"));
    std::fs::write(&path, format!("{outcome:#}\n")).with_context(|| format!("cannot write {}", path.display()))
}

/// Measures both libraries with batches of this size, and returns the row of the table.
fn measure(batch: u64, samples: &mut Samples) -> Result<[String; HEADER.len()]> {
    let commands: Vec<Bytes> = (0..batch).map(|i| Bytes::from(vec![i as u8; PAYLOAD])).collect();
    let mut ours = cluster::Cluster::new();
    let mut theirs = raft_rs::Cluster::new();
    let mut nanos = [Vec::new(), Vec::new()];
    for turn in turns::all(WARM_UP + ROUNDS, 1, nanos.len()) {
        let begin = Instant::now();
        if turn.side == 0 {
            (0..TURN / batch).for_each(|_| ours.commit(&commands));
            ours.settle();
        } else {
            (0..TURN / batch).for_each(|_| theirs.commit(&commands));
            theirs.settle();
        }
        if turn.round >= WARM_UP {
            nanos[turn.side].push(begin.elapsed().as_nanos() as f64 / TURN as f64);
        }
    }
    black_box(theirs.checksum() + ours.servers.iter().map(|server| server.checksum).sum::<u64>());
    let [our_nanos, their_nanos] = nanos;
    let ratio = Ratio::of_pairs(&our_nanos, &their_nanos).context("the clock did not advance")?;
    let row = [
        batch.to_string(),
        format!("{:.0}", median(our_nanos.clone())),
        format!("{:.0}", median(their_nanos.clone())),
        format!("{:.3}", ratio.guess),
        format!("{:.3} .. {:.3}", ratio.low, ratio.high),
        format!("{:.2}", ours.messages as f64 / ours.servers[0].commands as f64),
        format!("{:.2}", theirs.messages as f64 / theirs.commands() as f64),
    ];
    samples.insert(format!("ours, batches of {batch}, ns a command"), our_nanos);
    samples.insert(format!("raft-rs, batches of {batch}, ns a command"), their_nanos);
    Ok(row)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
