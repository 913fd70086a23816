//! Why a call of a [`Replica`](crate::Replica) has failed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_net::harmless;
pub use raft_node_remote::ReplicaError;

/// Turns a panic into its message.
pub(super) fn caught<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        harmless(text.unwrap_or("no message"))
    })
}
