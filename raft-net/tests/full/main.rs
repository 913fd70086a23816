//! The tests of admission once more, with each connection over TCP.

#[path = "../it/admission/mod.rs"]
mod admission;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../it/support/mod.rs"]
mod support;

const OVER_TCP: bool = true;
