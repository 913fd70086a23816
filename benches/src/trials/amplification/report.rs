//! Report of the trial: tables, curves, and the limits for what nodes write and store.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use hdrhistogram::Histogram;
use raft_storage::JournalOptions;

use super::super::outcome::{Outcome, short};
use super::{Args, Found, MIB, NODES, Span};
use crate::meter::{Latency, latency};
use crate::plot::{Axis, Scale, Series};
use crate::workload::Workload;

/// Length of the beginning and of the end of the run, which are compared.
const BESIDE: Duration = Duration::from_mins(10);
/// Bytes in the log for each byte proposed, about. What exceeds 1 are headers of entries and frames.
const RECORD: f64 = 1.2;
/// Largest size of the database until it is compacted, as a multiple of the state.
const STATE: f64 = 4.0;
/// Most bytes on the disk for each byte proposed: those of the log's records; 3 for the state, which is written out and
/// then compacted; and 7.7 since a sync writes whole blocks of 4 KiB.
///
/// With commands of 270 bytes, hardly more than every second one should need a sync of its own.
const DISK: f64 = 12.0;

fn row(args: &Args, name: String, span: &Span) -> Result<Vec<String>> {
    let ([log, disk], latency) = (span.amplification(args)?, latency(&span.latencies));
    let millis = |micros: f64| short(micros / 1e3);
    Ok(vec![
        name,
        format!("{:.0}", span.writes as f64 / span.seconds),
        millis(latency.p50),
        millis(latency.p99),
        millis(latency.p999),
        millis(latency.max),
        format!("{:.0}", span.proposed(args)? as f64 / MIB),
        format!("{log:.2}"),
        format!("{disk:.2}"),
        format!("{:.0}", span.size as f64 / MIB),
        format!("{:.0}", span.resident as f64 / MIB),
        span.written.snapshots.to_string(),
        span.written.compactions.to_string(),
    ])
}

pub(super) fn report(args: &Args, found: &Found) -> Result<Outcome> {
    let header = [
        "when",
        "op/s",
        "p50 ms",
        "p99 ms",
        "p99.9 ms",
        "max ms",
        "MiB proposed",
        "log B a byte",
        "disk B a byte",
        "MiB on disks",
        "MiB of memory",
        "snapshots",
        "compactions",
    ];
    let mut outcome = Outcome::new("amplification", &args.stage.dir, &header);
    outcome.setting("nodes", NODES.to_string());
    let reached = found.spans.last().map_or(0.0, |span| span.end);
    let is_cut_short = found.lost.is_some() || found.failure.is_some();
    outcome.setting("minutes", if is_cut_short { format!("{reached:.1}") } else { args.minutes.to_string() });
    outcome.setting("writes a second", args.rate.to_string());
    outcome.setting("value bytes", args.value_size.to_string());
    outcome.setting("keys", args.keys.to_string());
    outcome.setting("snapshot after entries", args.snapshot_entries.to_string());
    outcome.setting("entries kept", args.keep_entries.to_string());
    if let Some(why) = &found.lost {
        outcome.note(format!("the load ended with the leadership, after {reached:.1} minutes: {why}"));
    }
    if !found.spans.is_empty() {
        compare(args, found, &mut outcome)?;
        curves(args, &found.spans, &mut outcome)?;
    }
    if found.missed > 0 {
        outcome.note(format!("looks at the nodes that failed: {}; the next one told of that time, too", found.missed));
    }
    if let Some(why) = &found.failure {
        outcome.note(format!("the figures are those of the first {reached:.1} minutes"));
        outcome.never("failures while the nodes were watched", 1).because(why);
    }
    // If the nodes could not be asked in the end, it is not known that there was no election.
    if found.failure.is_none() || found.elections > 0 {
        let elections = outcome.never("elections", found.elections);
        found.lost.iter().for_each(|why| elections.because(why));
    }
    // When leadership is lost, the outcome of writes in flight is unknown, which breaks no promise.
    if found.lost.is_none() {
        let unanswered = found.errors.get("unanswered").copied().unwrap_or(0);
        let goal = outcome.never("writes without an answer", unanswered);
        found.failure.iter().for_each(|why| goal.because(why));
    }
    Ok(outcome)
}

/// Compares the end of the run with its beginning.
fn compare(args: &Args, found: &Found, outcome: &mut Outcome) -> Result<()> {
    // At most a third of the run, so that there is something between them.
    let spans = &found.spans;
    let beside = (BESIDE.as_secs_f64() / args.interval()).round() as usize;
    let beside = beside.clamp(1, (spans.len() / 3).max(1));
    let (first, last, all) = (Span::of(&spans[..beside])?, Span::of(&spans[spans.len() - beside..])?, Span::of(spans)?);
    for (name, span) in [("first", &first), ("last", &last)] {
        outcome.row(row(args, format!("{name} {} min", short(span.seconds / 60.0)), span)?);
    }
    outcome.row(row(args, "all of it".to_owned(), &all)?);
    notes(args, found, &all, outcome)?;
    limits(args, found, &all, outcome)?;
    // A single interval is both beginning and end.
    if spans.len() < 2 {
        return Ok(());
    }
    let ([early_log, early], [late_log, late]) = (first.amplification(args)?, last.amplification(args)?);
    let compactions = (first.written.compactions, last.written.compactions);
    let goal = outcome.at_most(
        "bytes on the disk for a byte in the end, as a multiple of those in the beginning",
        "x",
        late / early,
        1.25,
    );
    goal.because(format!(
        "the log's records took {early_log:.2} B a byte in the beginning and {late_log:.2} in the end; the rest is what the database and the state write, \
         with {} compactions of the log and then {}",
        compactions.0, compactions.1
    ));
    let p99 = |latencies: &Histogram<u64>| latency(latencies).p99;
    let (early, late) = (p99(&first.latencies), p99(&last.latencies));
    let goal = outcome.at_most("p99 in the end, as a multiple of that in the beginning", "x", late / early, 2.0);
    goal.because(format!(
        "{} ms after {}; over the whole run it was {} ms in seconds in which a node made its state durable or compacted its log, and {} in all others",
        short(late / 1e3),
        short(early / 1e3),
        short(p99(&found.busy) / 1e3),
        short(p99(&found.quiet) / 1e3)
    ));
    Ok(())
}

/// Adds the limits that hold even if nothing grows during the run.
fn limits(args: &Args, found: &Found, all: &Span, outcome: &mut Outcome) -> Result<()> {
    let [log, disk] = all.amplification(args)?;
    let goal = outcome.at_most("bytes on the disk of a node for each byte proposed", "", disk, DISK);
    goal.because(format!(
        "the log's records are {log:.2} of them; the rest is whole blocks, and what the database and the state write"
    ));
    let largest = found.at_rest.iter().max().map_or(f64::NAN, |bytes| *bytes as f64 / MIB);
    outcome.at_most("data directory of a node at rest", "MiB", largest.round(), (at_rest(args)? / MIB).round());
    outcome.note(format!(
        "the limits: {DISK} bytes for each byte proposed are {RECORD} for the log's records, 3 for a state that is written out and then compacted, and the rest for whole blocks of 4 KiB, of which many \
         a write needs one of its own; at rest there is the log up to its next compaction, the journal's segments that are ready, and {STATE} times the state"
    ));
    Ok(())
}

/// What a data directory may take at rest, in bytes: the log up to its next compaction, the segments of a journal that are ready, and a few times the state.
fn at_rest(args: &Args) -> Result<f64> {
    let each = Workload::command_bytes(args.value_size)? as f64;
    let journal = JournalOptions::default();
    // The segment that is written, the next one, which is prepared, and spare ones.
    let segments = if args.stage.engine.as_deref() == Some("journal") { 2 + journal.spare_segments } else { 0 };
    let log = (args.snapshot_entries + args.keep_entries) as f64 * each * RECORD;
    Ok(log + segments as f64 * journal.segment_bytes as f64 + args.keys as f64 * each * STATE)
}

fn notes(args: &Args, found: &Found, all: &Span, outcome: &mut Outcome) -> Result<()> {
    outcome.note("a byte is one that a client proposes: key and value; log and disk are what one node writes for it, the mean of the three: log counts the records \
         that are handed to the log, and disk whatever reaches the disk, whole blocks and all other files included; at each compaction a node has made its state durable and forgets its log up to there; snapshots are files for followers that need one");
    let [busy, quiet] = [&found.busy, &found.quiet].map(latency);
    outcome.note(format!(
        "p50 and p99 of the seconds in which a node made a snapshot or compacted its log: {} and {} ms; of all other seconds: {} and {} ms",
        short(busy.p50 / 1e3),
        short(busy.p99 / 1e3),
        short(quiet.p50 / 1e3),
        short(quiet.p99 / 1e3)
    ));
    if !found.at_rest.is_empty() {
        let sizes: Vec<String> = found.at_rest.iter().map(|bytes| format!("{:.0}", *bytes as f64 / MIB)).collect();
        outcome.note(format!(
            "at rest, after {:.0} MiB were proposed, the data directories have {} MiB; the state is {:.0} MiB of keys and values",
            all.proposed(args)? as f64 / MIB,
            sizes.join(", "),
            args.keys as f64 * Workload::command_bytes(args.value_size)? as f64 / MIB,
        ));
    }
    for (what, times) in found.errors.iter().filter(|(_, times)| **times > 0) {
        outcome.note(format!("{times} x {what}"));
    }
    Ok(())
}

fn curves(args: &Args, spans: &[Span], outcome: &mut Outcome) -> Result<()> {
    let minutes = || Axis::new("minutes", Scale::Linear);
    let values = |figure: &dyn Fn(&Span) -> f64| -> Vec<f64> { spans.iter().map(figure).collect() };
    let pairs: Vec<[f64; 2]> = spans.iter().map(|span| span.amplification(args)).collect::<Result<_>>()?;
    let quantiles: Vec<Latency> = spans.iter().map(|span| latency(&span.latencies)).collect();
    let all = [
        ("log_bytes_a_byte", pairs.iter().map(|pair| pair[0]).collect()),
        ("disk_bytes_a_byte", pairs.iter().map(|pair| pair[1]).collect()),
        ("p50_us", quantiles.iter().map(|one| one.p50).collect()),
        ("p99_us", quantiles.iter().map(|one| one.p99).collect()),
        ("p999_us", quantiles.iter().map(|one| one.p999).collect()),
        ("disk_mib", values(&|span| span.size as f64 / MIB)),
        ("memory_mib", values(&|span| span.resident as f64 / MIB)),
        ("snapshots", values(&|span| span.written.snapshots as f64)),
        ("compactions", values(&|span| span.written.compactions as f64)),
        ("proposed_bytes", spans.iter().map(|span| Ok(span.proposed(args)? as f64)).collect::<Result<_>>()?),
        ("log_bytes", values(&|span| span.written.log as f64)),
        ("disk_bytes", values(&|span| span.written.disk as f64)),
        ("end_minutes", values(&|span| span.end)),
    ];
    let all: BTreeMap<&str, Vec<f64>> = all.into();
    let series = |name: &str, color, figure: &str| {
        let points = spans.iter().zip(&all[figure]).map(|(span, value)| (span.end, *value));
        Series { marked: false, ..Series::new(name, color, points) }
    };
    let linear = |label: &str| Axis::new(label, Scale::Linear);
    let written = vec![series("disk", 0, "disk_bytes_a_byte"), series("log records", 1, "log_bytes_a_byte")];
    outcome.chart("what a node writes", minutes(), linear("bytes for each byte proposed"), written);
    let latency = vec![series("p50", 0, "p50_us"), series("p99", 1, "p99_us"), series("p99.9", 2, "p999_us")];
    outcome.chart("latency of writes", minutes(), Axis::new("microseconds", Scale::Log), latency);
    outcome.chart(
        "data of all nodes",
        minutes(),
        linear("MiB on the disks"),
        vec![series("data directories", 0, "disk_mib")],
    );
    let memory = vec![series("resident", 0, "memory_mib")];
    outcome.chart("memory of all nodes", minutes(), linear("MiB"), memory);
    let work = vec![series("compactions of logs", 0, "compactions"), series("snapshots", 1, "snapshots")];
    outcome.chart("housekeeping of all nodes", minutes(), linear("times in an interval"), work);
    for (name, values) in all {
        outcome.course(name, values);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{Stage, Written};
    use super::*;
    use crate::meter::histogram;

    fn args() -> Args {
        let stage = Stage { engine: Some("journal".to_owned()), ..Stage::nowhere() };
        Args {
            stage,
            minutes: 6.0,
            rate: 1000,
            interval: Some(60.0),
            value_size: 256,
            keys: 10,
            snapshot_entries: 1000,
            keep_entries: 10,
        }
    }

    fn span(minute: u64, disk: u64) -> Span {
        let mut latencies = histogram().unwrap();
        latencies.record(1_000_000 * minute).unwrap();
        let bytes = 1000 * Workload::command_bytes(256).unwrap();
        let written = Written { log: bytes * 3, disk: bytes * 3 * disk, snapshots: 0, compactions: 3 };
        Span { end: minute as f64, seconds: 60.0, writes: 1000, latencies, written, size: 3 << 20, resident: 3 << 20 }
    }

    #[test]
    fn the_end_is_put_beside_the_beginning() {
        let spans = [2, 2, 3, 3, 4, 4].into_iter().zip(1..).map(|(disk, minute)| span(minute, disk)).collect();
        let errors = BTreeMap::from([("busy".to_owned(), 7)]);
        let mut found = Found { spans, errors, at_rest: vec![1 << 20; 3], ..Found::new().unwrap() };
        let outcome = report(&args(), &found).unwrap();
        let text = outcome.render();
        for part in ["| first 2 min |", "| last 2 min", "7 x busy", "have 1, 1, 1 MiB"] {
            assert!(text.contains(part), "{part} is missing in {text}");
        }
        assert!(
            text.contains(
                "MISSED: bytes on the disk for a byte in the end, as a multiple of those in the beginning: 2 x"
            ),
            "{text}"
        );
        assert!(text.contains("MISSED: p99 in the end") && outcome.verdict().is_ok(), "{text}");
        assert!(!text.contains("not explained"), "{text}");
        assert!(
            text.contains("met: bytes on the disk of a node for each byte proposed: 3, should be at most 12"),
            "{text}"
        );
        assert!(text.contains("met: data directory of a node at rest: 1 MiB, should be at most 384 MiB"), "{text}");
        (found.elections, found.lost) = (1, Some("the leader closed the connection".to_owned()));
        let outcome = report(&args(), &found).unwrap();
        assert!(outcome.render().contains("| last 2 min") && outcome.verdict().is_err());
        found.spans.clear();
        assert!(report(&args(), &found).unwrap().render().contains("MISSED: elections: 1, should be at most 0: the"));
    }

    #[test]
    fn a_failure_in_the_end_keeps_what_was_measured() {
        let mut found = Found { spans: vec![span(1, 2), span(2, 2)], ..Found::new().unwrap() };
        assert_eq!(found.kept(Ok(7)), 7);
        assert!(found.kept::<Vec<u64>>(Err(anyhow::anyhow!("node 2 ended"))).is_empty());
        assert_eq!(found.kept::<u64>(Err(anyhow::anyhow!("node 2 does not answer"))), 0);
        let outcome = report(&args(), &found).unwrap();
        let text = outcome.render();
        assert!(text.contains("| all of it") && text.contains("the first 2.0 minutes"), "{text}");
        assert!(text.contains("should be at most 0: node 2 ended\n") && outcome.verdict().is_err(), "{text}");
        assert!(text.contains("a multiple of those in the beginning: 1 x"), "{text}");
        // A single interval was once compared with itself, and met both targets.
        found.spans.pop();
        let text = report(&args(), &found).unwrap().render();
        assert!(text.contains("| all of it") && !text.contains("in the beginning"), "{text}");
    }

    #[test]
    fn too_much_on_the_disk_is_a_miss_even_if_it_does_not_grow() {
        let spans = (1..=6).map(|minute| span(minute, 20)).collect();
        let found = Found { spans, at_rest: vec![1 << 20, 500 << 20], ..Found::new().unwrap() };
        let text = |args: &Args| report(args, &found).unwrap().render();
        let journal = text(&args());
        assert!(journal.contains("met: bytes on the disk for a byte in the end"), "{journal}");
        assert!(journal.contains("MISSED: bytes on the disk of a node for each byte proposed: 20,"), "{journal}");
        assert!(journal.contains("MISSED: data directory of a node at rest: 500 MiB"), "{journal}");
        let usual = Args { keys: 100_000, snapshot_entries: 100_000, keep_entries: 10_000, ..args() };
        assert!(text(&usual).contains("met: data directory of a node at rest: 500 MiB"));
        assert!(
            text(&Args { stage: Stage::nowhere(), ..usual })
                .contains("MISSED: data directory of a node at rest: 500 MiB")
        );
    }
}
