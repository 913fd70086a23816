//! The slow tests of the server: clusters of real processes, and the faults that they must survive.

mod backups;
mod containers;
mod corruption;
mod lifecycle;
mod membership;
mod operation;
mod replication;
mod snapshots;
