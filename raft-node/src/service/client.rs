//! A client from its configuration file.

use std::path::Path;

use raft_node_replica::{Remote, RemoteOptions};

use super::error::ServiceError;
use crate::config::{ClientFile, ConfigError};

/// Connects a [`Remote`] with a client's configuration file, such as `raft-node init client` writes. The certificate is renewed
/// when its files are replaced. The file's `timeout_ms` replaces the timeout of the `options`, and `read_from` is not used.
///
/// # Errors
/// The file or the certificate cannot be used, or as for [`Remote::connect`].
pub async fn connect<Command, Reply, Query, Answer>(
    config: impl AsRef<Path>,
    mut options: RemoteOptions,
) -> Result<Remote<Command, Reply, Query, Answer>, ServiceError> {
    let path = config.as_ref().to_owned();
    let file = ClientFile::load(&path)?;
    let renewed = file.tls.watch()?;
    let tls = renewed.borrow().clone();
    if tls.name().cluster != file.cluster {
        let problem = format!("is `{}`, but the certificate is for {}", file.cluster, tls.name());
        return Err(ConfigError::Invalid { path, key: "cluster".to_owned(), problem }.into());
    }
    if let Some(timeout) = file.timeout {
        options = options.timeout(timeout);
    }
    Ok(Remote::connect_with(file.nodes.into_values(), tls, options.renewed_tls(renewed)).await?)
}
