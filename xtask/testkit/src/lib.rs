//! The fixtures that the tests of all crates share. `docs/internals/writing-tests.md` says where a new test goes.
//!
//! A fixture that cannot do its job panics, and so fails the test.

#![allow(clippy::missing_errors_doc, reason = "tests unwrap an error, or it is their subject")]

#[cfg(feature = "library")]
pub mod apps;
#[cfg(feature = "server")]
mod cluster;
#[cfg(feature = "server")]
pub mod etcd;
#[cfg(feature = "library")]
pub mod files;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
#[cfg(feature = "library")]
mod load;
#[cfg(feature = "library")]
pub mod machines;
#[cfg(feature = "library")]
pub mod nodes;
pub mod reference;
mod relay;
#[cfg(feature = "client")]
pub mod scripted;
#[cfg(feature = "net")]
mod site;
mod strace;
#[cfg(feature = "library")]
mod tcp_only;
mod wait;

#[cfg(feature = "server")]
pub use self::cluster::*;
#[cfg(feature = "library")]
pub use self::load::*;
pub use self::relay::*;
#[cfg(feature = "net")]
pub use self::site::*;
pub use self::strace::*;
#[cfg(feature = "library")]
pub use self::tcp_only::*;
pub use self::wait::*;

/// How often to repeat something: `long` times with `cargo xtask test --long`.
pub fn rounds(short: u64, long: u64) -> u64 {
    if std::env::var_os("RAFT_TEST_LONG").is_some() { long } else { short }
}
