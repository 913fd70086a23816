//! Operating a cluster that serves etcd's API: members, backups, recovery and upgrades.

mod calls;
mod revisions;
mod upgrade;
