//! Integration tests of `raft-net`: real sockets on the loopback interface, real certificates.

mod addresses;
mod certificates;
mod client;
mod cluster;
#[path = "../../../raft-core/tests/it/corpus.rs"]
mod corpus;
mod distance;
mod founding;
mod frugal;
mod fuzz;
mod golden;
mod hostile;
mod hosts;
mod introductions;
mod moves;
mod refusals;
mod relay;
mod reports;
mod snapshots;
mod support;
