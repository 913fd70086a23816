//! Which cluster a node belongs to.
//!
//! Each founding of a cluster gets a random id: an empty start, a start from a snapshot, a restore and a recovery. The
//! first leader writes the id into the membership. A node is *bound* to the id once it knows that to be committed, and
//! keeps it in a file. Nodes state their ids when they connect, and the transport keeps those with different ids apart.
//!
//! Only a node with a home group, the built-in storage and the built-in transport takes part in this. The membership is
//! that of the home group, and the node's other groups take no part until the node is bound.

// Each module imports only those above it.
pub(crate) mod record;

pub mod rules;

pub use record::stored;
