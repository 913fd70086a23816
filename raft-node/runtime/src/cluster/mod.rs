//! What a node asks of the other members: the way to the leader, their status, and the rules for new ones.

// Each module imports only those above it.
pub mod address;

pub mod route;
pub mod status;
pub use raft_node_api::trouble;

pub mod members;
pub mod verify;
