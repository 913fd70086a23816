//! The tests that only `cargo xtask test --full` runs.

mod admin;
mod backups;
mod calls;
mod changes;
mod count;
#[cfg(feature = "monitoring")]
mod monitoring;
mod placement;
mod recovery;
mod repair;
mod storage;
mod versions;
