//! The findings with which every form of `raft-node status` fails.

use anyhow::{Result, bail};
use raft_node_cluster::monitoring::split_brain;

use crate::cli::shards::Answers;
use crate::cli::verify;

/// Fails if the nodes belong to separate clusters, or have committed different entries.
pub(super) fn check(answers: &Answers) -> Result<()> {
    if let Some([one, other]) = split_brain(answers) {
        bail!(
            "split brain: nodes {one} and {other} are in separate clusters, whose data differ\n\
             Keep one. Move the other's data directories aside, start its nodes, and run `raft-node member add`."
        );
    }
    verify::check_histories(answers.values().flatten())
}
