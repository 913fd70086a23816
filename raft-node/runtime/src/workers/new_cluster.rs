//! The file by which an operator asks for a new cluster.
//!
//! It lies in the data directory, so a disk that is lost takes it along. It is deleted once the node has an entry, so
//! a first start that fails or is stopped can be repeated.

use std::path::Path;
use std::{fs, io};

use raft_core::GroupId;
use raft_net::durable;
use raft_storage::{RecoveredLog, Storage, StorageError, Store};

use crate::base::files::layout::NEW_CLUSTER;

/// Deletes the file durably, if it is there.
pub(crate) fn delete(data_dir: &Path) -> Result<(), StorageError> {
    let file = data_dir.join(NEW_CLUSTER);
    let deleted = match fs::remove_file(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        deleted => deleted.and_then(|()| durable::sync_name(&file)),
    };
    deleted.map_err(|error| StorageError::engine("delete the file NEW_CLUSTER", error))
}

/// Lets a node become a founder that was started to join a cluster, and has never heard from one.
pub(crate) fn stop_joining(storage: &mut Store) -> Result<(), StorageError> {
    let joins = storage.founders(GroupId::FIRST)?.is_some_and(|founders| founders.is_empty());
    if joins && storage.recover(GroupId::FIRST)? == RecoveredLog::default() {
        storage.unpin_founders(GroupId::FIRST)?;
    }
    Ok(())
}
