//! What the log's writer and a start do about an operator's [request for a new cluster](Marker::NewCluster).

use std::path::Path;

use raft_core::GroupId;
use raft_storage::{RecoveredLog, Storage, StorageError, Store};

use crate::base::files::marker::Marker;

/// Deletes the request durably, if there is one.
pub(crate) fn delete(data_dir: &Path) -> Result<(), StorageError> {
    Marker::NewCluster.delete(data_dir).map_err(|error| StorageError::engine("end the bootstrap", error))
}

/// Lets a node become a founder that was started to join a cluster, and has never heard from one.
pub(crate) fn stop_joining(storage: &mut Store) -> Result<(), StorageError> {
    let joins = storage.founders(GroupId::FIRST)?.is_some_and(|founders| founders.is_empty());
    if joins && storage.recover(GroupId::FIRST)? == RecoveredLog::default() {
        storage.unpin_founders(GroupId::FIRST)?;
    }
    Ok(())
}
