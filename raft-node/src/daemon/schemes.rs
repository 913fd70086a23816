//! The file that says which members have peer URLs with http. Beside an authority, only these may show the secret.
//!
//! The store has the URLs too, but it goes back after a crash, and a repair empties it. The flags may have the URLs of
//! years ago. Both would let a secret count again for a member that has changed to https.

use std::{fs, io};

use anyhow::{Context as _, Result};
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::{DropIn, PeerSchemes};
use raft_node_runtime::small_file;

use super::layout::PEER_SCHEMES;

/// See [`small_file::encode`]. The value is the cluster's name, and then the [`PeerSchemes`].
const FORMAT: u8 = 1;

/// `None` if the file is missing, or is that of another cluster.
pub(super) fn read(config: &NodeConfig) -> Result<Option<PeerSchemes>> {
    let path = config.data_dir.join(PEER_SCHEMES);
    let bytes = match fs::read(&path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let (cluster, schemes): (String, PeerSchemes) = small_file::decode(FORMAT, &bytes).with_context(|| {
        format!("{} is corrupt, or from a newer version\ndelete it, and the node writes it anew", path.display())
    })?;
    Ok((cluster == config.cluster).then_some(schemes))
}

pub(super) fn write(config: &NodeConfig, schemes: &PeerSchemes) -> Result<()> {
    let path = config.data_dir.join(PEER_SCHEMES);
    raft_net::durable::write(
        &path,
        small_file::encode(FORMAT, &(&config.cluster, schemes)),
        raft_net::durable::ORDINARY,
    )
    .with_context(|| format!("cannot write {}", path.display()))
}

/// What is known before the store is open. Without the file, no member is known to have http.
pub(super) fn at_start(config: &NodeConfig, drop_in: &DropIn) -> Result<PeerSchemes> {
    let unknown = PeerSchemes { has_https: drop_in.initial_schemes.has_https, ..PeerSchemes::default() };
    Ok(read(config)?.unwrap_or(unknown))
}
