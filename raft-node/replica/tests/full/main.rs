//! The slow tests of `Replica` and `Remote`, with real nodes in this process.

mod bootstrap;
mod calculator;
mod calls;
mod changes;
mod cheap_copy;
mod checksums;
mod disk;
mod groups;
mod membership;
mod monitoring;
mod remote;
#[cfg(feature = "sqlite")]
mod sqlite;
mod support;
mod time;
mod versions;
mod without_udp;
