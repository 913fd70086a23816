//! The subcommands of `raft-node shards`, with the texts of `--help`.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use raft_core::NodeId;
use raft_node::ShardId;
use raft_node::config::flags::parse_peer_address;

use crate::cli::{ClientArgs, parse_duration};

/// A cluster has no more shards.
const LONGEST_RANGE: u32 = 10_000;

/// The options of a client may stand before the subcommand or after it.
#[derive(Debug, Args)]
#[command(mut_args(|arg| arg.required(false).global(true)))]
pub(in crate::cli) struct ShardsArgs {
    #[command(flatten)]
    pub(in crate::cli) client: ClientArgs,
    /// How long to wait while no copy arrives or leaves: 90s, 1h [default: 10m; for `verify`, 30s for a copy that lags]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(super) wait: Option<Duration>,
    #[command(subcommand)]
    pub(super) command: ShardsCommand,
}

#[derive(Debug, Subcommand)]
pub(super) enum ShardsCommand {
    /// Show the nodes, and where the copies of each shard are
    Placement,
    /// Show what each node finds wrong with shards, with the details and the remedies
    ///
    /// The exit code is 4 if a shard takes no commands, and 1 for any other problem.
    Troubles,
    /// Compare the copies of one shard, or of each; fails unless they agree
    Verify {
        /// Id of the shard [default: all]
        #[arg(value_parser = parse_shard)]
        shard: Option<ShardId>,
    },
    /// Write all shards into a new directory on this machine, with every command that was acknowledged before
    Backup {
        /// The new directory
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Leave these shards out, such as one that has no quorum: 7, or 0-3,7
        #[arg(long, value_name = "SHARD", value_delimiter = ',', value_parser = parse_range)]
        except: Vec<RangeInclusive<u32>>,
        /// Save only the copies at this node. That needs no quorum, so the backup may lack acknowledged commands
        #[arg(long, value_name = "ID", value_parser = parse_node)]
        local: Option<NodeId>,
    },
    #[command(flatten)]
    Change(Change),
    #[command(flatten)]
    Destructive(Destructive),
}

/// The commands that change the cluster, and lose no data.
#[derive(Debug, Subcommand)]
pub(super) enum Change {
    /// Create shards, and wait until each has a leader; one that exists already is no error
    Create {
        /// Ids, and ranges such as 0-7
        #[arg(required = true, value_name = "SHARD", value_delimiter = ',', value_parser = parse_range)]
        shards: Vec<RangeInclusive<u32>>,
        /// How many copies each shard gets
        #[arg(long, value_name = "N", default_value_t = 3)]
        copies: usize,
    },
    /// Move one copy of a shard; the shard serves meanwhile
    Move {
        /// Id of the shard
        #[arg(value_parser = parse_shard)]
        shard: ShardId,
        /// The node that has the copy
        #[arg(value_parser = parse_node)]
        from: NodeId,
        /// The node that gets it
        #[arg(value_parser = parse_node)]
        to: NodeId,
    },
    /// Move all copies off a node, which may be down; it gets none until `undrain`
    Drain {
        /// Id of the node
        #[arg(value_parser = parse_node)]
        node: NodeId,
    },
    /// Let a drained node get copies again, from new shards and from `balance`
    Undrain {
        /// Id of the node
        #[arg(value_parser = parse_node)]
        node: NodeId,
    },
    /// Move copies until the nodes have as equal numbers as their zones allow
    Balance,
    /// Add a node that was started with an empty data directory; `balance` then gives it copies
    AddNode {
        /// Id of the node
        #[arg(value_parser = parse_node)]
        id: NodeId,
        /// Where the other nodes reach it, `host:port`
        #[arg(value_parser = parse_peer_address)]
        address: String,
    },
    /// Replace a node, which may be lost, by one that was started with an empty data directory
    ReplaceNode {
        /// Id of the node that leaves
        #[arg(value_parser = parse_node)]
        old: NodeId,
        /// Id of the new node; it may be the same
        #[arg(value_parser = parse_node)]
        new: NodeId,
        /// Where the other nodes reach the new one, `host:port`
        #[arg(value_parser = parse_peer_address)]
        address: String,
    },
    /// Drain a node, which may be down, and remove it from the cluster
    RemoveNode {
        /// Id of the node
        #[arg(value_parser = parse_node)]
        id: NodeId,
    },
    /// Rebuild one failed or corrupt copy from the shard's other copies
    Repair {
        /// Id of the shard
        #[arg(value_parser = parse_shard)]
        shard: ShardId,
        /// The node with that copy
        #[arg(long, value_name = "ID", value_parser = parse_node)]
        node: NodeId,
    },
    /// Restore a backup from this machine in a new cluster; after an interruption, repeat the command
    ///
    /// In a cluster that has the backup's shards, it restores only those that have lost all copies.
    Restore {
        /// The directory of the backup
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// How many copies each shard gets [default: as many as it had]
        #[arg(long, value_name = "N")]
        copies: Option<usize>,
    },
}

/// The commands that give up data, and need `--force`.
#[derive(Debug, Subcommand)]
pub(super) enum Destructive {
    /// Delete a shard with all its data; its id cannot be used again
    Delete {
        #[command(flatten)]
        target: Target,
    },
    /// Recover a shard from one copy after permanent quorum loss; what only the other copies had is lost
    Recover {
        #[command(flatten)]
        renewed: Renewed,
        /// The node with that copy [default: the one with the newest]
        #[arg(long, value_name = "ID", value_parser = parse_node)]
        node: Option<NodeId>,
        /// Even if a newer copy has failed, or the node's copy was set aside by an earlier recovery
        #[arg(long, requires = "node")]
        from_older_copy: bool,
    },
    /// Restart a shard that has no quorum under its id, without its data
    BeginEmpty {
        #[command(flatten)]
        renewed: Renewed,
    },
    /// Delete the copies of a shard that a node has set aside after a recovery
    DiscardOlderCopies {
        #[command(flatten)]
        target: Target,
        /// The node with those copies
        #[arg(long, value_name = "ID", value_parser = parse_node)]
        node: NodeId,
    },
    /// Restore one shard that has no quorum; its commands since the backup are lost
    RestoreShard {
        /// The directory of the backup
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        #[command(flatten)]
        renewed: Renewed,
    },
}

/// A shard that is to lose data.
#[derive(Debug, Args)]
pub(super) struct Target {
    /// Id of the shard
    #[arg(value_parser = parse_shard)]
    pub(super) shard: ShardId,
    /// Make the change, instead of only showing what would follow
    #[arg(long)]
    pub(super) force: bool,
}

/// A shard that is to get a new generation.
#[derive(Debug, Args)]
pub(super) struct Renewed {
    #[command(flatten)]
    pub(super) target: Target,
    /// How many copies the shard gets [default: as many as it should have now, or else 3]
    #[arg(long, value_name = "N")]
    pub(super) copies: Option<usize>,
}

pub(super) fn shards_in(ranges: &[RangeInclusive<u32>]) -> BTreeSet<ShardId> {
    ranges.iter().cloned().flatten().map(ShardId).collect()
}

fn parse_node(text: &str) -> Result<NodeId, &'static str> {
    text.trim().parse().ok().filter(|id| *id > 0).map(NodeId).ok_or("must be the id of a node, from 1")
}

fn parse_shard(text: &str) -> Result<ShardId, &'static str> {
    text.trim().parse().map(ShardId).map_err(|_| "must be the id of a shard, from 0 to 4294967295")
}

fn parse_range(text: &str) -> Result<RangeInclusive<u32>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = parse_shard(first).and_then(|first| Ok(first.0..=parse_shard(last)?.0)).ok();
    let is_usable = |range: &RangeInclusive<u32>| !range.is_empty() && range.end() - range.start() < LONGEST_RANGE;
    range.filter(is_usable).ok_or("must be the id of a shard, or a rising range of at most 10000 ids, such as 0-7")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_rises_and_has_a_limit() {
        assert_eq!(["7", "0-7", "5-10004"].map(parse_range), [Ok(7..=7), Ok(0..=7), Ok(5..=10_004)]);
        for bad in ["", "-1", "1-", "7-0", "1-2-3", "a", "0-10000", "4294967296"] {
            assert!(parse_range(bad).is_err(), "{bad}");
        }
    }
}
