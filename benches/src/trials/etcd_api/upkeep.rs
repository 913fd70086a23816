//! What a cluster costs its operator: disk space, and the times of a restart, a backup and a new member.
//!
//! These are measured after the clusters are filled and before the loads, while both have the same keys and history.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use raft_node_etcd_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use xtask_cluster::flags::OURS;

use super::side::{NODES, Side};
use super::{QUIET_WITHIN, page_cache};
use crate::figures::Summary;
use crate::peers::grpc;
use crate::ratio::Ratio;
use crate::table::{ratio, short};
use crate::trials::ETCD;
use crate::trials::outcome::Outcome;
use crate::trials::quiet::quiet_processes;
use crate::turns;

/// Attempts at one round. Only a new member of etcd needs more than one, see [`Side::replace_follower`].
const ATTEMPTS: u32 = 12;

#[derive(Clone, Copy)]
pub(super) enum Cost {
    Disk,
    Restart,
    Backup,
    NewMember,
}

impl Cost {
    const ALL: [Cost; 4] = [Cost::Disk, Cost::Restart, Cost::Backup, Cost::NewMember];

    fn name(self) -> &'static str {
        match self {
            Cost::Disk => "disk of a member, MB",
            Cost::Restart => "a killed follower serves again, s",
            Cost::Backup => "a backup, s",
            Cost::NewMember => "a new member serves, s",
        }
    }

    /// Few, since with a million keys a round of etcd takes a minute. The time of a new member varies most.
    fn rounds(self) -> u32 {
        match self {
            Cost::Disk => 1,
            Cost::Restart | Cost::Backup => 3,
            Cost::NewMember => 5,
        }
    }

    /// The name under which the samples of one side are kept.
    fn samples(self, keys: &str, cluster: &str) -> String {
        format!("{keys} keys, {cluster}, {}", self.name())
    }

    /// `None` if the measurement must be made again.
    pub(super) async fn measure(self, side: &mut Side) -> Result<Option<f64>> {
        Ok(match self {
            Cost::Disk => Some(disk_bytes(side.dir())? as f64 / NODES as f64 / 1e6),
            Cost::Restart => Some(side.restart_follower().await?.as_secs_f64()),
            Cost::Backup => {
                let begin = Instant::now();
                back_up(side).await?;
                Some(begin.elapsed().as_secs_f64())
            }
            Cost::NewMember => side.replace_follower().await?.map(|time| time.as_secs_f64()),
        })
    }
}

/// Measures each cost for both sides in turn, and adds the samples to the outcome.
pub(super) async fn measure(sides: &mut [Side; 2], keys: u32, outcome: &mut Outcome) -> Result<()> {
    let mut repeated = 0;
    for cost in Cost::ALL {
        for turn in turns::all(cost.rounds(), 1, sides.len()) {
            let name = cost.samples(&keys.to_string(), sides[turn.side].name());
            let figure = round(cost, sides, turn.side, &mut repeated).await.with_context(|| name.clone())?;
            eprintln!("round {}: {name}: {figure:.2}", turn.round + 1);
            outcome.samples.add(name, [figure]);
        }
    }
    if repeated > 0 {
        outcome
            .note(format!("{keys} keys: rounds made again, since etcd's new member waited for a timeout: {repeated}"));
    }
    Ok(())
}

/// One round of the side with the index `at`. Counts the attempts that are `repeated`.
async fn round(cost: Cost, sides: &mut [Side; 2], at: usize, repeated: &mut u32) -> Result<f64> {
    for _ in 0..ATTEMPTS {
        let pids: Vec<u32> = sides.iter().flat_map(Side::pids).collect();
        quiet_processes(&pids, sides.len(), QUIET_WITHIN.1).await;
        page_cache::prepare(sides[at].dir(), false)?;
        if let Some(figure) = cost.measure(&mut sides[at]).await? {
            return Ok(figure);
        }
        *repeated += 1;
    }
    bail!("the new member waited for a timeout in each of {ATTEMPTS} attempts")
}

/// Reads a snapshot from the leader, and keeps nothing of it.
async fn back_up(side: &mut Side) -> Result<()> {
    let leader = side.leadership().await?.leader;
    let client = side.client(Some(leader), 0).await?;
    let mut pieces = client.channel().download(grpc::SNAPSHOT, &SnapshotRequest {}).await?;
    let mut bytes = 0;
    while let Some(piece) = pieces.try_next::<SnapshotResponse>().await? {
        bytes += piece.blob.len();
    }
    // The values are cut from one pool, so a backup may be much shorter than they are.
    ensure!(bytes > client.keys.count() as usize, "a backup of {bytes} bytes cannot have all keys");
    Ok(())
}

/// The blocks that the files below `path` occupy. A file that a node removes meanwhile has none.
fn disk_bytes(path: &Path) -> io::Result<u64> {
    let count = || {
        let metadata = fs::symlink_metadata(path)?;
        if !metadata.is_dir() {
            return Ok(metadata.blocks() * 512);
        }
        fs::read_dir(path)?.map(|entry| disk_bytes(&entry?.path())).sum()
    };
    count().or_else(|error: io::Error| if error.kind() == io::ErrorKind::NotFound { Ok(0) } else { Err(error) })
}

/// The costs with this number of keys as Markdown, if they were measured.
pub(super) fn table(keys: &str, outcome: &Outcome) -> Option<String> {
    let mut lines = vec![format!("| with {keys} keys | ours | etcd | ratio |"), "|---|--:|--:|--:|".to_owned()];
    for cost in Cost::ALL {
        let [ours, theirs] = [OURS, ETCD].map(|cluster| outcome.samples.of(&cost.samples(keys, cluster)));
        let our_median = Summary::of(ours.iter().copied())?.median;
        let their_median = Summary::of(theirs.iter().copied())?.median;
        let times = match Ratio::of_pairs(&ours, &theirs) {
            Some(times) => ratio(Some(times)),
            None => format!("{:.2}", our_median / their_median),
        };
        lines.push(format!("| {} | {} | {} | {times} |", cost.name(), short(our_median), short(their_median)));
    }
    Some(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cost_with_one_sample_has_no_interval() {
        let mut outcome = Outcome::new("etcd-api", ".".as_ref(), &[]);
        assert_eq!(table("1000", &outcome), None);
        for cost in Cost::ALL {
            let count = if matches!(cost, Cost::Disk) { 1 } else { 3 };
            outcome.samples.add(cost.samples("1000", OURS), vec![2.0; count]);
            outcome.samples.add(cost.samples("1000", ETCD), vec![8.0; count]);
        }
        let table = table("1000", &outcome).unwrap();
        assert!(table.contains("| disk of a member, MB | 2 | 8 | 0.25 |\n"), "{table}");
        assert!(table.ends_with("| a new member serves, s | 2 | 8 | 0.25 (0.25 .. 0.25) |"), "{table}");
    }
}
