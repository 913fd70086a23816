//! The figures and targets of catching up.

use anyhow::Result;

use super::phases::Recorder;
use super::{Args, FILL_VALUE, Mode};
use crate::trials::outcome::{Better, Outcome, short};

/// Increase in stolen CPU time above which it counts as a reason for slow writes, in percent of one core.
const STOLEN: f64 = 10.0;
/// Highest rate of a snapshot while clients write, in bytes a second. The node limits it (`pace` in raft-node, rests
/// included), so that the writes do not suffer.
const BESIDE_WRITES: f64 = 36e6;
/// Highest rate of log entries to a follower that lacks many, while a majority does without it, in bytes a second.
/// Limited for the same reason (`open` in raft-node).
const OF_THE_LOG: f64 = 16e6;
/// Target for the rate of the transfer, and of catching up as a whole, in percent of the rate of the transport alone.
const OF_THE_LINK: f64 = 50.0;
/// Target for the writes' p99 while the follower catches up, as a multiple of the quiet p99.
pub(crate) const NOTICED: f64 = 2.0;

/// Results of the trial beside the recorded phases.
pub(super) struct Found {
    /// What the follower said about itself when it came back with an empty disk.
    pub(super) refusal: Option<String>,
    /// Bytes that it lacked: those of the snapshot, or of the values in the log.
    pub(super) lacked: u64,
    /// Rate of the snapshot's transfer in bytes a second, if there was one.
    pub(super) rate: Option<f64>,
    pub(super) seconds: f64,
    pub(super) elections: u64,
    /// The leader's counters of snapshots: sent, and broken off.
    pub(super) sent: u64,
    pub(super) failed: u64,
    /// Writes of the clients that were not sent, were refused, or got no answer.
    pub(super) not_served: u64,
    /// How many for which reason, as far as that is known.
    pub(super) errors: String,
    /// Whether the nodes were done with what was written before, when the quiet phases began.
    pub(super) is_idle: bool,
}

/// Columns of the table of phases.
const HEADER: [&str; 9] =
    ["phase", "s", "op/s", "p50 ms", "p99 ms", "max ms", "leader CPU %", "follower CPU %", "stolen CPU %"];

pub(super) fn report(args: &Args, recorder: &Recorder, found: &Found, bulk: f64) -> Result<Outcome> {
    let mut outcome = headed(args);
    for row in recorder.rows() {
        outcome.row(row);
    }
    outcome.lost_to_host(recorder.steal());
    add_notes(&mut outcome, recorder, found, bulk);
    if args.rate > 0 {
        recorder.chart(&mut outcome);
        let times = aim_at_latency(&mut outcome, recorder, args.requests())?;
        aim_at_rates(&mut outcome, found, bulk, times, recorder.longest());
        outcome
            .never(format!("{} that were not served", args.requests()), found.not_served)
            .because(found.errors.clone());
    }
    outcome.never("elections", found.elections);
    outcome.samples("seconds", Better::Less, [found.seconds]);
    outcome.samples("transfer_bytes_per_second", Better::More, found.rate);
    outcome.samples("whole_bytes_per_second", Better::More, [found.lacked as f64 / found.seconds]);
    outcome.samples("transport_bytes_per_second", Better::More, [bulk]);
    Ok(outcome)
}

/// An outcome with the name and the settings of the trial.
fn headed(args: &Args) -> Outcome {
    let mut outcome = Outcome::new("catchup", &args.stage.dir, &HEADER);
    outcome.setting("state GiB", args.gib.to_string());
    outcome.setting(if args.reads { "reads a second" } else { "writes a second" }, args.rate.to_string());
    outcome.setting("value bytes", args.value_size.to_string());
    outcome.setting("rest after the filling, s", args.settle.to_string());
    outcome.setting("mode", format!("{:?}", args.mode).to_lowercase());
    if args.mode == Mode::Behind {
        outcome.variant("behind");
    }
    if args.rate == 0 {
        outcome.variant("idle");
    }
    if let Some(link) = &args.link {
        outcome.setting("link", link.clone());
        outcome.variant("link");
    }
    if args.reads {
        outcome.variant("reads");
    }
    if let Some(most) = args.max_bytes_per_second {
        outcome.setting("configured limit, MB/s", (most as f64 / 1e6).to_string());
        outcome.variant("limited");
    }
    outcome.setting("bytes of a value in the state", args.state_value_size.to_string());
    if args.state_value_size != FILL_VALUE {
        outcome.variant("values");
    }
    if args.scattered {
        outcome.setting("keys of the state", "scattered".to_owned());
        outcome.variant("scattered");
    }
    if args.follower_dir.is_some() {
        outcome.setting("the follower's data", "in another place".to_owned());
        outcome.variant("apart");
    }
    outcome
}

fn add_notes(outcome: &mut Outcome, recorder: &Recorder, found: &Found, bulk: f64) {
    let Found { lacked, rate, seconds, sent, failed, is_idle, .. } = *found;
    if !is_idle {
        outcome.note("the nodes still wrote to the disk when the quiet phases began");
    }
    if let Some(why) = &found.refusal {
        outcome.note(format!("with its empty disk the follower was refused at first, and said: \"{why}\""));
    }
    outcome.note(format!(
        "caught up after {seconds:.1} s, from the follower's start to its last entry: {}; {sent} snapshots sent, {failed} broke off",
        recorder.shares()
    ));
    outcome.note(format!(
        "{} of {:.0} MB{}: {:.1} MB/s over the whole time; the transport alone takes {:.0} MB/s",
        if sent > 0 { "snapshot" } else { "values in the log" },
        lacked as f64 / 1e6,
        rate.map(|rate| format!(", {:.1} MB/s while it was transferred", rate / 1e6)).unwrap_or_default(),
        lacked as f64 / seconds / 1e6,
        bulk / 1e6,
    ));
    outcome.note("CPU: in percent of one core; stolen: what the host took from the machine meanwhile");
}

/// Adds the target for the clients' p99. Returns that as a multiple of the quiet one.
fn aim_at_latency(outcome: &mut Outcome, recorder: &Recorder, requests: &str) -> Result<f64> {
    let (quiet, during) = (recorder.quiet_p99_ms()?, recorder.p99_ms_of_catching_up()?);
    for note in recorder.short_and_slow(NOTICED * quiet) {
        outcome.note(note);
    }
    let what = format!(
        "p99 of {requests} in the worst phase of catching up, as a multiple of that in the quietest phase without it"
    );
    let reason = match recorder.stolen()?.filter(|(taken, usual)| *taken > usual + STOLEN) {
        Some((taken, usual)) => {
            format!(
                "the host took {taken:.0} % of a core from the machine meanwhile, and {usual:.0} % while it was quiet"
            )
        }
        None => recorder.slowest(),
    };
    outcome.at_most(what, "x", ratio(during, quiet), NOTICED).because(reason);
    outcome.samples("quiet_p99_ms", Better::Less, [quiet]);
    outcome.samples("p99_ms", Better::Less, [during]);
    eprintln!("catchup: p99 {} ms, quiet {} ms", short(during), short(quiet));
    Ok(ratio(during, quiet))
}

/// Adds the targets for the rates of the transfer and of catching up as a whole. `bulk` is the rate of the transport
/// alone, and `times` the clients' p99 as a multiple of the quiet one.
fn aim_at_rates(outcome: &mut Outcome, found: &Found, bulk: f64, times: f64, longest: String) {
    let percent = |rate: f64| ratio(rate, bulk) * 100.0;
    if let Some(rate) = found.rate {
        let what = "rate of the transfer phase, without restoring the snapshot, in percent of the transport alone";
        outcome.at_least(what, "%", percent(rate), OF_THE_LINK).because(held_back(rate, bulk, times));
    }
    let what = "rate over the whole of catching up, from the follower's start to its last entry, in percent of the transport alone";
    let whole = found.lacked as f64 / found.seconds;
    let wanted = bulk * OF_THE_LINK / 100.0 / 1e6;
    let (way, most) = match found.rate {
        Some(_) => ("a snapshot is sent", BESIDE_WRITES / 1e6),
        None => ("the log is sent", OF_THE_LOG / 1e6),
    };
    outcome.at_least(what, "%", percent(whole), OF_THE_LINK).because(if wanted > most {
        format!("{longest}; the target would be {wanted:.0} MB/s, and beside writes {way} at no more than {most:.0} MB/s in all, by design")
    } else {
        longest
    });
}

/// Reason why the transfer is slower than it should be. `rate` is its rate, and `bulk` that of the transport alone,
/// both in bytes a second; `times` is the clients' p99 as a multiple of the quiet one.
fn held_back(rate: f64, bulk: f64, times: f64) -> String {
    let (most, wanted, rate) = (BESIDE_WRITES / 1e6, bulk * OF_THE_LINK / 100.0 / 1e6, rate / 1e6);
    let noticed = if times <= NOTICED {
        format!("so that their p99 at most doubles: it was {times:.2} times the quiet one")
    } else {
        format!("and their p99 more than doubled all the same: it was {times:.2} times the quiet one")
    };
    if wanted > most {
        format!(
            "while clients write, a snapshot goes no faster than {most:.0} MB/s by design (a ninth more while they only read): on loopback, where sender, receiver and clients share processors and disk, more made their writes \
             slow. It went at {rate:.1} MB/s, and the clients' p99 was {times:.2} times the quiet one. The target would be {wanted:.0} MB/s; the run over a limited link (`--link 200`) is the one that tests this target"
        )
    } else {
        format!("a snapshot is held back while clients are served, {noticed}; it went at {rate:.1} MB/s")
    }
}

fn ratio(value: f64, of: f64) -> f64 {
    if of > 0.0 { value / of } else { f64::INFINITY }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trials::Stage;

    fn found() -> Found {
        Found {
            refusal: None,
            lacked: 1_000_000_000,
            rate: Some(15e6),
            seconds: 100.0,
            elections: 0,
            sent: 1,
            failed: 0,
            not_served: 0,
            errors: String::new(),
            is_idle: true,
        }
    }

    fn args() -> Args {
        Args {
            stage: Stage::nowhere(),
            gib: 1.0,
            state_value_size: FILL_VALUE,
            scattered: false,
            rate: 2000,
            value_size: 256,
            reads: false,
            mode: Mode::Wiped,
            quiet: 30.0,
            settle: 0.0,
            max_bytes_per_second: None,
            link: None,
            follower_dir: None,
        }
    }

    /// Otherwise a p99 of no writes at all would meet its target.
    #[test]
    fn an_idle_cluster_has_no_targets_for_latency_and_rate() {
        let text = |rate| {
            report(&Args { rate, ..args() }, &Recorder::new("writes", None, None), &found(), 1e9).unwrap().render()
        };
        for target in ["p99 of writes", "rate over the whole", "not served"] {
            assert!(text(1).contains(target) && !text(0).contains(target), "{}", text(0));
        }
    }

    #[test]
    fn a_write_that_is_not_served_or_an_election_is_a_failure() {
        let verdict =
            |found: &Found| report(&args(), &Recorder::new("writes", None, None), found, 1e9).unwrap().verdict();
        assert!(verdict(&found()).is_ok(), "however slow it was");
        for broken in [Found { not_served: 1, ..found() }, Found { elections: 1, ..found() }] {
            assert!(verdict(&broken).is_err());
        }
    }

    #[test]
    fn the_limit_beside_writes_is_a_reason_only_where_it_is_in_the_way() {
        let loopback = held_back(7e6, 400e6, 1.5);
        assert!(loopback.contains("no faster than 36 MB/s") && loopback.contains("would be 200 MB/s;"), "{loopback}");
        assert!(held_back(7e6, 50e6, 1.5).starts_with("a snapshot is held back"));
    }

    #[test]
    fn a_fast_transfer_does_not_make_up_for_a_slow_restoring() {
        let text = |found: &Found, bulk| {
            let mut outcome = Outcome::new("catchup", &std::env::temp_dir(), &HEADER);
            aim_at_rates(&mut outcome, found, bulk, 1.0, "the phase `restoring` took longest".to_owned());
            outcome.render()
        };
        let slow = text(&found(), 25e6);
        assert!(slow.contains("met: rate of the transfer phase") && slow.contains("alone: 60 %"), "{slow}");
        assert!(slow.contains("MISSED: rate over the whole of catching up"), "{slow}");
        assert!(slow.contains("alone: 40 %, should be at least 50 %: the phase `restoring` took longest\n"), "{slow}");
        let fast = text(&found(), 400e6);
        assert!(
            fast.contains(
                "took longest; the target would be 200 MB/s, and beside writes a snapshot is sent at no more than 36"
            ),
            "{fast}"
        );
        // The log alone has no transfer of its own.
        let by_log = text(&Found { rate: None, seconds: 60.0, ..found() }, 25e6);
        assert!(by_log.contains("met: rate over the whole") && !by_log.contains("transfer phase"), "{by_log}");
    }

    #[test]
    fn clients_that_noticed_are_not_said_not_to() {
        assert!(held_back(7e6, 50e6, 2.0).contains("so that their p99 at most doubles: it was 2.00 times"));
        let noticed = held_back(7e6, 50e6, 3.1);
        assert!(noticed.contains("more than doubled all the same: it was 3.1"), "{noticed}");
        assert!(!noticed.contains("at most doubles"), "{noticed}");
        let loopback = held_back(7e6, 400e6, 3.1);
        assert!(loopback.contains("p99 was 3.10 times") && !loopback.contains("at most doubles"), "{loopback}");
    }
}
