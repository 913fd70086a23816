//! `raft-node init`, `new-cluster`, `dev` and settings from the environment, used as the docs say.

mod dev;
mod init;
mod new_cluster;
mod variables;
