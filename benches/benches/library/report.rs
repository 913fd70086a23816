//! Results of the benchmark: a table, and a file in the format of the load generator's trials, so that they can go on
//! the same documentation page.

use std::fmt;
use std::path::Path;

use anyhow::{Context, Result};
use comfy_table::{CellAlignment, Table, presets};

use crate::load::Measured;
use crate::ratio::Ratio;
use crate::{Args, COMPACT_AFTER, PAYLOAD, machine};

/// All repetitions of one number of clients.
pub(crate) struct Row {
    pub(crate) clients: u32,
    pub(crate) ours: Vec<Measured>,
    pub(crate) theirs: Vec<Measured>,
}

/// Reads a figure from a repetition.
type Figure = fn(&Measured) -> f64;

const HEADER: [&str; 11] = [
    "clients",
    "ours, op/s",
    "openraft, op/s",
    "ratio",
    "95 %",
    "ours, p50 us",
    "openraft, p50 us",
    "ours, p99 us",
    "openraft, p99 us",
    "ours, CPU us/op",
    "openraft, CPU us/op",
];

impl Row {
    pub(crate) fn new(clients: u32) -> Self {
        Row { clients, ours: Vec::new(), theirs: Vec::new() }
    }

    fn ratio(&self) -> Option<Ratio> {
        let rates = |all: &[Measured]| all.iter().map(|one| one.rate).collect::<Vec<_>>();
        Ratio::of_pairs(&rates(&self.ours), &rates(&self.theirs))
    }

    fn cells(&self) -> [String; 11] {
        let ratio = self.ratio();
        let both = |figure: Figure, digits: usize| {
            [&self.ours, &self.theirs].map(|all| format!("{:.digits$}", median(all, figure)))
        };
        let [rate, their_rate] = both(|one| one.rate, 0);
        let [p50, their_p50] = both(|one| one.p50, 0);
        let [p99, their_p99] = both(|one| one.p99, 0);
        let [cpu, their_cpu] = both(|one| one.cpu, 1);
        [
            self.clients.to_string(),
            rate,
            their_rate,
            ratio.map_or("-".to_owned(), |ratio| format!("{:.3}", ratio.guess)),
            ratio.map_or("-".to_owned(), |ratio| format!("{:.3} .. {:.3}", ratio.low, ratio.high)),
            p50,
            their_p50,
            p99,
            their_p99,
            cpu,
            their_cpu,
        ]
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = |all: &[Measured]| all.last().map_or(0.0, |one| one.rate);
        write!(f, "{} clients: {:.0} op/s, openraft {:.0}", self.clients, rate(&self.ours), rate(&self.theirs))
    }
}

fn median(all: &[Measured], figure: Figure) -> f64 {
    let mut values: Vec<f64> = all.iter().map(figure).collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}

/// Prints the table, and writes the figures into the folder `RAFT_BENCH_OUT` if that is set.
pub(crate) fn show(args: &Args, started: &str, workers: usize, rows: &[Row]) -> Result<()> {
    let cells: Vec<[String; 11]> = rows.iter().map(Row::cells).collect();
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN).set_header(HEADER).add_rows(&cells);
    table.column_iter_mut().for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    println!("{table}");
    if let Some(dir) = std::env::var_os("RAFT_BENCH_OUT") {
        save(Path::new(&dir), started, (args, workers), rows, &cells)?;
    }
    Ok(())
}

fn save(
    dir: &Path,
    started: &str,
    (args, workers): (&Args, usize),
    rows: &[Row],
    cells: &[[String; 11]],
) -> Result<()> {
    let figures: [(&str, Figure); 4] =
        [("op_per_second", |m| m.rate), ("p50_us", |m| m.p50), ("p99_us", |m| m.p99), ("cpu_us", |m| m.cpu)];
    let mut samples = serde_json::Map::new();
    for row in rows {
        for (name, all) in [("ours", &row.ours), ("openraft", &row.theirs)] {
            for (figure, of) in figures {
                let values: Vec<f64> = all.iter().map(of).collect();
                samples.insert(format!("{name}, {} clients, {figure}", row.clients), values.into());
            }
        }
    }
    let outcome = serde_json::json!({
        "format": 1,
        "trial": "library",
        "started": started,
        "commit": machine::commit(),
        "machine": machine::Machine::find_out(dir),
        "settings": {
            "bytes of a command": PAYLOAD.to_string(),
            "engine": "none, logs are in memory",
            "runtime threads": workers.to_string(),
            "repetitions": format!("{} of {} s after {} s", args.repetitions, args.seconds, args.warm_up),
            "openraft": format!("0.9, up to {} entries at once", args.openraft_entries),
            "log compacted after": format!("{COMPACT_AFTER} entries"),
        },
        "header": HEADER,
        "rows": cells,
        "samples": samples,
    });
    std::fs::create_dir_all(dir)?;
    let path = dir.join(format!("{started}-library.json"));
    std::fs::write(&path, format!("{outcome:#}\n")).with_context(|| format!("cannot write {}", path.display()))?;
    eprintln!("library: every value is in {}", path.display());
    Ok(())
}
