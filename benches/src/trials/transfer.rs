//! Leadership is handed over while many clients write: how long they wait.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use raft_core::NodeId;
use raft_node::client::Error;
use xtask_cluster::flags::TransferArgs;

use super::outcome::{Outcome, TIMES, millis};
use super::writers::{Ack, Writers, longest_gap, longest_write};
use super::{Arena, SETTLED_WITHIN};

/// How long after a transfer the writes are still watched for what it does to them.
const AFTERMATH: Duration = Duration::from_millis(300);
/// Rest between two transfers. It is as long, and shows the pauses that writes make without a transfer.
const REST: Duration = Duration::from_millis(300);
/// Time limit for the request that transfers leadership.
const PATIENCE: Duration = Duration::from_secs(10);

pub(super) async fn run(args: &TransferArgs) -> Result<Outcome> {
    let TransferArgs { stage, transfers, nodes, clients, value_size } = args;
    let mut outcome = Outcome::new("transfer", &stage.dir, &TIMES);
    outcome.setting("times", transfers);
    outcome.setting("nodes", nodes);
    outcome.setting("clients", clients);
    outcome.setting("value bytes", value_size);
    let (mut arena, _) = Arena::open(stage, &stage.dir, *nodes, "").await?;
    let writers = Writers::start(&arena.nodes, *clients as usize, *value_size)?;
    let operator = arena.nodes.client(|config| config.timeout = PATIENCE)?;
    let (mut watched, mut took, mut pauses, mut quiet) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let mut timed_out = 0_u32;
    let begun = Instant::now();
    for number in 1..=*transfers {
        let before = arena.settled().await?;
        let rest = Instant::now();
        tokio::time::sleep(REST).await;
        quiet.push(millis(longest_gap(&writers.acks_beyond(rest, SETTLED_WITHIN).await?)));
        let to = next(&arena.nodes.ids(), before.leader);
        let begin = Instant::now();
        match operator.transfer_leadership(Some(to)).await {
            Ok(leads) => ensure!(leads == to, "node {leads} leads, not node {to}"),
            // The transfer has failed, and the old leader goes on. That is a pause for the writes, too.
            Err(Error::BadRequest(why)) => {
                eprintln!("transfer: from {before} to node {to}: {why}");
                timed_out += 1;
            }
            Err(error) => return Err(error).with_context(|| format!("from {before} to node {to}")),
        }
        let done = Instant::now();
        tokio::time::sleep(AFTERMATH).await;
        watched.push((begin, Instant::now()));
        took.push(millis(done - begin));
        pauses.push(millis(longest_gap(&writers.acks_beyond(begin, SETTLED_WITHIN).await?)));
        if number % 10 == 0 || number == *transfers {
            eprintln!("transfer: {number} of {transfers}");
        }
    }
    let (count, seconds) = (writers.count(), begun.elapsed().as_secs_f64());
    // After all other transfers there was a rest, too.
    tokio::time::sleep(REST).await;
    let longest = longest_writes(&watched, &writers.acks_beyond(begun, SETTLED_WITHIN).await?);
    let failures = writers.stop().await;
    operator.close().await;
    arena.close().await;
    outcome.times("transfer", &took);
    outcome.times("no write acknowledged", &pauses);
    outcome.times("the same without a transfer", &quiet);
    outcome.times("longest write", &longest);
    outcome.note(format!("{count} writes, {:.0} a second with all transfers", count as f64 / seconds));
    outcome.note(format!("transfers that timed out: {timed_out}"));
    outcome.failed_writes(&failures);
    Ok(outcome)
}

/// The longest write of each transfer, in milliseconds. `watched` has the beginning and the end of the time in which the
/// writes were watched: those count that were in flight then, even if they were acknowledged later.
fn longest_writes(watched: &[(Instant, Instant)], acks: &[Ack]) -> Vec<f64> {
    let acked_before = |at: Instant| acks.partition_point(|ack| ack.end < at);
    let longest = |(number, &(begin, end)): (usize, &(Instant, Instant))| {
        let next = watched.get(number + 1).map_or(acks.len(), |next| acked_before(next.0));
        let own = acks[acked_before(begin)..next].iter().filter(|ack| ack.begin < end);
        millis(longest_write(&own.copied().collect::<Vec<_>>()))
    };
    watched.iter().enumerate().map(longest).collect()
}

/// The node with the next higher id than `leader`; after the last one, the first.
fn next(ids: &[NodeId], leader: NodeId) -> NodeId {
    let later = ids.iter().find(|id| **id > leader);
    later.or(ids.first()).copied().unwrap_or(leader)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::short;

    /// Writes that a transfer held up for longer than [`AFTERMATH`] once counted for no transfer at all.
    #[test]
    fn a_write_counts_for_its_transfer_however_late_it_is_acknowledged() {
        let origin = Instant::now();
        let at = |millis| origin + Duration::from_millis(millis);
        // The fourth begins in the rest between the transfers.
        let acks = [(90, 99), (100, 110), (100, 550), (420, 950), (1000, 1020)];
        let acks = acks.map(|(begin, end)| Ack { begin: at(begin), end: at(end) });
        let longest = longest_writes(&[(at(100), at(410)), (at(1000), at(1310))], &acks);
        assert_eq!(longest.iter().copied().map(short).collect::<Vec<_>>(), ["450", "20"]);
    }
}
