//! The data directory: the names in it, its small files and markers, and the free space of its disk.

pub(crate) mod damage;
pub mod disk;
pub(crate) mod divergence;
pub mod layout;
pub(crate) mod marker;
pub(crate) mod reserve;
pub(crate) mod stored;

pub use raft_node_client::files::small_file;
