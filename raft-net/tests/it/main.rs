//! Integration tests of `raft-net`: real sockets on the loopback interface, real certificates.

mod admission;
mod clients;
mod fuzz;
mod golden;
mod paths;
mod peers;
mod snapshots;
mod support;
mod tls;

/// Whether `support` makes each connection over TCP, as it does in `tests/full`.
const OVER_TCP: bool = false;
