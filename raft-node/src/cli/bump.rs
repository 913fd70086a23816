//! `--bump-revision` of `restore` and `recover`, which replaces the default of how far the revision is raised.

use clap::Args;
use raft_node_runtime::Raise;

/// Most revisions that are skipped at once: those of a month with 385 000 writes a second.
const MOST: u64 = 1_000_000_000_000;

#[derive(Debug, Args)]
pub(super) struct RevisionArgs {
    /// Skip exactly this many revisions; 0 keeps the old numbers and the history. By default the revision is raised by
    /// the clock, and by 10^9 at least, so that watches end, caches start over, and no revision is used twice
    #[arg(long = "bump-revision", value_name = "N", value_parser = clap::value_parser!(u64).range(0..=MOST))]
    pub(super) by: Option<u64>,
}

impl RevisionArgs {
    pub(super) fn raise(&self) -> Raise {
        match self.by {
            None => Raise::as_of_now(),
            Some(0) => Raise::Keep,
            Some(step) => Raise::By(step),
        }
    }
}
