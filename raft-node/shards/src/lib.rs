//! [`Shards`]: many Raft groups of one `App` or `DiskApp` on a set of nodes, each with its own few copies.
//!
//! The nodes keep a *map* in a group of which all are members. The map says which shards there are, and where their copies
//! should be. Calls change the map, and the nodes follow it, so a move outlasts its caller and any crash. Each shard has
//! all that a `Replica` has, and every node reaches every shard. The application chooses the shard of a command: there are
//! no key ranges, no splits, and no transactions across shards.
//!
//! ```no_run
//! # use raft_node_replica::{App, NodeId, TlsIdentity};
//! use raft_node_shards::{ShardId, Shards};
//! # #[derive(Default, serde::Serialize, serde::Deserialize)]
//! # struct Counter(u64);
//! # impl App for Counter {
//! #     type Command = u64;
//! #     type Reply = u64;
//! #     fn apply(&mut self, add: u64) -> u64 { self.0 += add; self.0 }
//! # }
//!
//! # async fn example(tls: TlsIdentity, peers: Vec<(NodeId, String)>) -> Result<(), Box<dyn std::error::Error>> {
//! let node = Shards::builder(|_| Counter::default()).tls(tls).data_dir("data").peers(peers).start().await?;
//! for shard in (0..16).map(ShardId) {
//!     node.create(shard, 3).await?;
//! }
//! let sum = node.shard(ShardId(7)).submit(2).await?;
//! # Ok(())
//! # }
//! ```
//!
//! The crate `raft-node` re-exports all of this.
#![forbid(unsafe_code)]

// Each module imports only those above it.
mod map;

mod copies;
mod placement;
mod steps;

mod host;
mod overview;

mod condition;
mod count;
mod outdated;
mod route;

mod follow;
mod shard;

mod troubles;

mod report;

mod handle;

mod leadership;
mod placing;

mod operation;

mod admin;

mod builder;
mod testing;

#[cfg(test)]
mod tests;

pub use builder::ShardsBuilder;
pub use handle::Shards;
pub use raft_node_api::ShardId;
pub use raft_node_remote::{NodePlacement, Placement, ShardPlacement, Trouble};
pub use shard::Shard;
