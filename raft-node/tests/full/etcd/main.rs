//! etcd's API and etcd mode, with real processes of `raft-node` and of etcd.

mod commands;
mod etcd_mode;
mod keys;
mod maintenance;
mod old_formats;
mod oracle;
mod port;
mod users;
