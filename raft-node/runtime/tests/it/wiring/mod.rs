//! One test for each wiring.

mod backups;
mod callers_runtime;
mod groups;
mod membership;
mod routing;
mod snapshots;
mod start;
