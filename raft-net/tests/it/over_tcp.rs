//! The tests of who may become a peer once more, with TCP on every way.
#![allow(clippy::duplicate_mod, reason = "that is the purpose")]

#[path = "founding.rs"]
mod founding;
#[path = "hostile.rs"]
mod hostile;
#[path = "hosts.rs"]
mod hosts;
#[path = "introductions.rs"]
mod introductions;
#[path = "refusals.rs"]
mod refusals;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "support.rs"]
mod support;

const OVER_TCP: bool = true;
