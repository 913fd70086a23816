//! Backups of shards, and their restore.

mod lost_shards;
mod new_cluster;
mod remotes;
