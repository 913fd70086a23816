//! Writes that are proposed inside the leader's process, as by a program that embeds the library: no client network.

use std::time::Duration;

use anyhow::Result;

use super::Stage;
use super::groups::{Example, Found, NODES, Spread, samples};
use super::outcome::{Outcome, short};
use crate::floors::{FloorMeter, Floors};
use crate::headline::{beside_nobody, beyond_reach, counted, time_for_each};
use crate::plot::{Axis, Scale, Series};

/// Arguments of the example, unless the command line sets them: a single group and no idle ones beside it, with the
/// engine that such a node has by default.
const DEFAULTS: [(&str, &str); 5] = [
    ("--idle", "0"),
    ("--groups", "1"),
    ("--engine", "rocksdb"),
    ("--clients", "1,16,64,256,1024"),
    ("--seconds", "3"),
];
/// Rounds over all numbers of clients. The medians count.
const ROUNDS: usize = 5;
/// How long each floor is measured in each round.
const FLOORS_FOR: Duration = Duration::from_millis(500);

/// Targets: number of clients, figure, and its limit. Rates are in writes a second, latencies (p50 or p99) in
/// microseconds, CPU time in microseconds for a write.
const AIMS: [(u64, Aim, f64); 17] = [
    (1, Aim::Median, 165.0),
    (1, Aim::Rate, 5500.0),
    (1, Aim::Floor, 1.5),
    (16, Aim::Rate, 40_000.0),
    (64, Aim::Rate, 100_000.0),
    (256, Aim::Rate, 190_000.0),
    (1024, Aim::Rate, 260_000.0),
    (16, Aim::Slowest, 1200.0),
    (64, Aim::Slowest, 2500.0),
    (256, Aim::Slowest, 6000.0),
    (1024, Aim::Slowest, 12_000.0),
    (1, Aim::Cpu, 300.0),
    (256, Aim::Cpu, 8.0),
    (1, Aim::Syncs, 3.0),
    (256, Aim::Syncs, 0.03),
    (256, Aim::Wire, 620.0),
    (256, Aim::Memory, 300.0),
];

#[derive(Clone, Copy, Debug)]
enum Aim {
    Median,
    /// The median as a multiple of the floor.
    Floor,
    Slowest,
    Rate,
    Cpu,
    /// Syncs of all nodes for a write.
    Syncs,
    /// Bytes between nodes for a write.
    Wire,
    /// Memory of all nodes in MB.
    Memory,
}

/// Measures writes that are proposed inside the leader's process, with the example `groups` of raft-node, which is the program and the nodes at once.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    #[command(flatten)]
    example: Example,
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    std::fs::create_dir_all(&args.stage.dir)?;
    let (mut floors, mut rounds) = (FloorMeter::new()?, Vec::new());
    for _ in 0..ROUNDS {
        floors.measure(&args.stage.dir, NODES, FLOORS_FOR).await?;
        rounds.push(args.example.run(&args.stage, &DEFAULTS).await?);
    }
    Ok(report(args, &rounds, &floors.floors()))
}

fn report(args: &Args, rounds: &[Found], floors: &Floors) -> Outcome {
    let found = &Found::median(rounds);
    let header = [
        "clients",
        "writes/s",
        "p50 us",
        "p99 us",
        "writes a sync",
        "CPU us/write, all nodes",
        "B/write between nodes",
        "MB, all nodes",
    ];
    let mut outcome = Outcome::new("embedded", &args.stage.dir, &header);
    args.example.describe(&mut outcome);
    outcome.setting("bytes of a command", found.size.to_string());
    outcome.setting("seconds", format!("median of {} x {}", rounds.len(), found.seconds));
    for (at, one) in found.spread.iter().enumerate() {
        let mut row = vec![one.clients.to_string(), format!("{:.0}", one.writes_per_second)];
        row.extend([one.p50_us, one.p99_us, one.writes_per_sync, one.cpu_us()].map(short));
        let taken = one.wire().zip(one.taken).map(|(wire, taken)| [wire, taken.resident / 1e6]);
        row.extend(taken.map_or(["-", "-"].map(str::to_owned), |taken| taken.map(|value| format!("{value:.0}"))));
        outcome.row(row);
        samples(&mut outcome, &format!("{} clients", one.clients), rounds, at);
    }
    let floor = floors.write_at_leader();
    outcome.note(format!(
        "reference for a lone write in this run: {floor:.0} us, a round trip on a QUIC stream ({:.0} us) and the sync of a majority over what was written before ({:.0} us), both of 256 bytes",
        floors.quic_round_trip.p50,
        floors.sync().p50
    ));
    aim(&mut outcome, found, floors);
    let axis = || Axis::of("clients", found.spread.iter().map(|one| (one.clients as f64, one.clients.to_string())));
    let line = |name: &str, color, figure: fn(&Spread) -> f64| {
        Series::new(name, color, found.spread.iter().map(|one| (one.clients as f64, figure(one))))
    };
    let rate = vec![line("this build", 0, |one| one.writes_per_second)];
    outcome.chart("writes proposed at the leader", axis(), Axis::new("writes a second", Scale::Linear), rate);
    let both = vec![line("p50", 0, |one| one.p50_us), line("p99", 1, |one| one.p99_us)];
    outcome.chart("latency", axis(), Axis::new("microseconds", Scale::Log), both);
    outcome
}

/// Adds the targets for which there is a measurement. Their reasons are figures of the same run.
fn aim(outcome: &mut Outcome, found: &Found, floors: &Floors) {
    let (cores, floor) = (outcome.cores(), floors.write_at_leader());
    for (clients, aim, limit) in AIMS {
        let Some(one) = found.spread.iter().find(|one| one.clients == clients) else { continue };
        let what = |what: &str| format!("{clients} client{}: {what}", if clients == 1 { "" } else { "s" });
        let used = format!("nodes and clients use {:.2} of {cores} processors", one.cpu_percent / 100.0);
        let waited = format!(
            "half of the writes take more than {:.2} times the reference; the nodes spend {:.0} us of processor time on each",
            one.p50_us / floor,
            one.cpu_us()
        );
        let alone = one.p50_us / floors.write_at_leader_beside_nobody();
        let multiple = "p50 as a multiple of the reference".to_owned() + &beside_nobody(Some(alone));
        let or_waited = |limit| beyond_reach(floor, limit).unwrap_or_else(|| waited.clone());
        match aim {
            Aim::Median => outcome.at_most(what("p50"), "us", one.p50_us, limit).because(or_waited(limit)),
            Aim::Floor => outcome
                .at_most(what(&multiple), "x", one.p50_us / floor, limit)
                .because(format!("the nodes spend {:.0} us of processor time on each write", one.cpu_us())),
            Aim::Slowest => outcome.at_most(what("p99"), "us", one.p99_us, limit).because(format!(
                "a sync alone, on a majority, takes {:.0} us (p99) in this run, and a write that just missed one waits for two; {used}",
                floors.sync().p99
            )),
            // A single client writes one by one, so the rate depends on the latency and not on the processors.
            Aim::Rate if clients == 1 => {
                outcome.at_least(what("writes"), "a second", one.writes_per_second, limit).because(or_waited(1e6 / limit));
            }
            Aim::Rate => {
                let needed = limit * one.cpu_us() / 1e6;
                let each = time_for_each(clients as f64, limit, one.p50_us, floors, Floors::write_at_leader);
                outcome.at_least(what("writes"), "a second", one.writes_per_second, limit).because(format!(
                    "{each}; {used}, and at {:.1} us a write so many would take {needed:.1}",
                    one.cpu_us()
                ));
            }
            Aim::Cpu => {
                outcome.at_most(what("CPU time of all nodes"), "us a write", one.cpu_us(), limit).because(format!(
                    "that of the clients is in it; {:.1} writes share a sync, and with it the wake-ups around it",
                    one.writes_per_sync
                ));
            }
            Aim::Wire => {
                let wire = one.wire().unwrap_or(f64::NAN);
                outcome.at_most(what("sent between nodes"), "B a write", wire, limit).because(format!(
                    "{} B of it are the command itself, once for each follower",
                    found.size * (NODES - 1)
                ));
            }
            Aim::Memory => {
                let resident = one.taken.map_or(f64::NAN, |taken| taken.resident);
                let cached = (raft_core::Config::new(raft_core::NodeId(1), 0).max_cached_bytes * NODES) as f64 / 1e6;
                outcome.at_most(what("memory of all nodes"), "MB", resident / 1e6, limit).because(format!(
                    "up to {cached:.0} MB of it can be the newest entries, while a follower lacks them; the clients' is in it"
                ));
            }
            Aim::Syncs => {
                let each = counted(NODES as f64 / one.writes_per_sync);
                outcome.at_most(what("syncs of all nodes"), "a write", each, limit).because(format!(
                    "a sync carries {:.1} writes: those that came while the one before went on",
                    one.writes_per_sync
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meter::Latency;
    use crate::trials::onlooker::Taken;

    #[test]
    fn only_what_was_measured_has_targets_and_misses_have_their_figures() {
        let json = r#"{"size": 256, "seconds": 5, "idle": null, "spread": [{"engine": "journal", "groups": 1, "clients": 16, "writes_per_second": 20000.0,
            "p50_us": 700, "p99_us": 1100, "syncs_per_second": 3000, "writes_per_sync": 20, "cpu_percent": 150}]}"#;
        let mut found: Found = serde_json::from_str(json).unwrap();
        let sync = Latency { p50: 100.0, p99: 900.0, ..Latency::default() };
        let floors = Floors { lone_sync: sync, ..Floors::default() };
        found.spread[0].clients = 256;
        let mut outcome = Outcome::new("embedded", &std::env::temp_dir(), &["clients"]);
        aim(&mut outcome, &found, &floors);
        let text = outcome.render();
        for what in ["sent between nodes", "memory of all nodes"] {
            assert!(text.contains(&format!("UNKNOWN: 256 clients: {what}: no figure")), "{text}");
        }
        found.spread[0].taken = Some(Taken { resident: 350e6, bytes_per_second: 12e6 });
        let mut outcome = Outcome::new("embedded", &std::env::temp_dir(), &["clients"]);
        aim(&mut outcome, &found, &floors);
        let text = outcome.render();
        assert!(text.contains("met: 256 clients: sent between nodes: 600 B a write"), "{text}");
        assert!(text.contains("MISSED: 256 clients: memory of all nodes: 350 MB"), "{text}");
        assert!(text.contains("syncs of all nodes: 0.15 a write, should be at most 0.03"), "{text}");
        found.spread[0].writes_per_sync = 3.0 / 0.034;
        let mut outcome = Outcome::new("embedded", &std::env::temp_dir(), &["clients"]);
        aim(&mut outcome, &found, &floors);
        assert!(outcome.render().contains("MISSED: 256 clients: syncs of all nodes: 0.0340"), "{}", outcome.render());
        found.spread[0].clients = 1;
        let mut outcome = Outcome::new("embedded", &std::env::temp_dir(), &["clients"]);
        found.spread[0].writes_per_second = 5000.0;
        aim(&mut outcome, &found, &floors);
        let text = outcome.render();
        assert!(text.contains("at least 5500 a second: half of the writes take more than 7.00 times"), "{text}");
        found.spread[0].writes_per_second = 20_000.0;
        found.spread[0].clients = 16;
        let mut outcome = Outcome::new("embedded", &std::env::temp_dir(), &["clients"]);
        aim(&mut outcome, &found, &floors);
        let text = outcome.render();
        assert!(text.contains("met: 16 clients: p99: 1100 us"), "{text}");
        assert!(text.contains("at least 40000 a second: for that, each write may take 400 us, 4.0 times"), "{text}");
        assert!(text.contains("at 75.0 us a write so many would take 3.0") && !text.contains("64 clients"), "{text}");
        found.spread[0].p99_us = 1300.0;
        let mut outcome = Outcome::new("embedded", &std::env::temp_dir(), &["clients"]);
        aim(&mut outcome, &found, &Floors { lone_sync: Latency { p50: 170.0, ..sync }, ..floors });
        assert!(outcome.render().contains("a sync alone, on a majority, takes 900 us (p99)"), "{}", outcome.render());
    }
}
