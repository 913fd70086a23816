//! The example `ledger`, as processes that only the program `raft-node` administers.

#[path = "../../../../examples/ledger/app.rs"]
#[expect(dead_code, reason = "the nodes run in processes of their own")]
mod app;
mod deployment;
mod growth;
mod process;
