//! One quick test with real nodes for each part of a replica.

mod calls;
mod changes;
mod disk;
mod remote;
mod time;
