//! The leader is killed or paused, again and again: how long nobody's writes are acknowledged.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use xtask_cluster::flags::{FailoverArgs, FailoverMode, Timeouts};

use super::outcome::{Outcome, TIMES, millis};
use super::writers::{Writers, longest_write};
use super::{Arena, SETTLED_WITHIN};

/// Longest pause before the next kill, in milliseconds. It is random, so that kills do not always meet the same moment
/// between two heartbeats.
const REST_MILLIS: u64 = 300;

pub(super) async fn run(args: &FailoverArgs) -> Result<Outcome> {
    let FailoverArgs { stage, kills, mode, nodes, clients, value_size, timeouts } = args;
    let mut outcome = Outcome::new("failover", &stage.dir, &TIMES);
    if *mode == FailoverMode::Pause {
        outcome.variant("pause");
    }
    outcome.setting("times", kills);
    outcome.setting("nodes", nodes);
    outcome.setting("clients", clients);
    outcome.setting("value bytes", value_size);
    outcome
        .note("lan: heartbeats every 50 ms, elections after 150 to 300 ms, clients give up a silent node after 150 ms");
    let mut failures = Vec::new();
    for &timeouts in timeouts {
        failures.extend(
            measure(args, timeouts, &mut outcome).await.with_context(|| format!("timeouts {}", timeouts.name()))?,
        );
    }
    outcome.failed_writes(&failures);
    Ok(outcome)
}

/// Adds the rows for one setting of the timeouts. Returns the errors of the writes that failed.
async fn measure(args: &FailoverArgs, timeouts: Timeouts, outcome: &mut Outcome) -> Result<Vec<String>> {
    let dir = args.stage.dir.join(timeouts.name());
    let (mut arena, _) = Arena::open(&args.stage, &dir, args.nodes, timeouts.settings()).await?;
    let writers = Writers::start_with(&arena.nodes, args.clients as usize, args.value_size, |config| {
        config.silence_timeout = timeouts.silence(config.silence_timeout);
    })?;
    let (mut gaps, mut longest) = (Vec::new(), Vec::new());
    for number in 1..=args.kills {
        let before = arena.settled().await?;
        tokio::time::sleep(Duration::from_millis(rand::random_range(0..REST_MILLIS))).await;
        let killed = Instant::now();
        match args.mode {
            FailoverMode::Kill => arena.nodes.kill(before.leader).await?,
            FailoverMode::Pause => arena.nodes.pause(before.leader)?,
        }
        let ack = writers.next_ack(Instant::now(), SETTLED_WITHIN).await?;
        gaps.push(millis(ack.end - killed));
        match args.mode {
            FailoverMode::Kill => arena.nodes.spawn(before.leader, false)?,
            FailoverMode::Pause => arena.nodes.resume(before.leader)?,
        }
        let after = arena.settled().await?;
        ensure!(after.term > before.term, "the leader was gone, and there was no election: {after} after {before}");
        longest.push(millis(longest_write(&writers.acks_since(killed))));
        if number % 10 == 0 || number == args.kills {
            eprintln!("failover: {number} of {}, timeouts {}", args.kills, timeouts.name());
        }
    }
    outcome.times(&format!("{} timeouts: until the next write", timeouts.name()), &gaps);
    outcome.times(&format!("{} timeouts: longest write", timeouts.name()), &longest);
    let failures = writers.stop().await;
    arena.close().await;
    Ok(failures)
}
