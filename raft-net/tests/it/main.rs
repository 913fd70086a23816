//! Integration tests of `raft-net`: real sockets on the loopback interface, real certificates.

mod addresses;
mod bridge;
mod certificates;
mod client;
mod cluster;
mod distance;
mod founding;
mod fuzz;
mod golden;
mod hostile;
mod hosts;
mod introductions;
mod moves;
mod over_tcp;
mod refusals;
mod relay;
mod reports;
mod requests;
mod revocation;
mod snapshots;
mod support;
mod tcp;

/// For `support`. See `over_tcp`.
const OVER_TCP: bool = false;
