//! What nodes and clients share of backups: the download from a node, and the directory with a backup of shards.

mod copy;
mod download;
pub mod folder;

pub use copy::{Copied, CopyError, copy, fill};
pub use download::Download;
pub(crate) use download::{back_up, from_node};
