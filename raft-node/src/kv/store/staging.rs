//! Turns snapshots into files for the database, if possible while the snapshots arrive. The store then only has to add
//! these files to its database.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raft_core::GroupId;

use super::snapshot::{next_space, read};
use crate::kv::base::error::KvError;
use crate::kv::db::files::Files;
use crate::kv::db::open::KvOptions;
use crate::{RestoreError, Staged, Stager};

/// Shared by the store and the threads that receive snapshots.
#[derive(Debug)]
pub(super) struct Staging {
    dir: PathBuf,
    options: KvOptions,
    /// The space that was given out last.
    space: Mutex<GroupId>,
}

/// A snapshot as files, and the space in which their keys are.
pub(super) type Content = (GroupId, Files);

impl Staging {
    /// For the store in `dir`.
    pub(super) fn new(dir: &Path, options: &KvOptions) -> Self {
        Staging { dir: dir.to_owned(), options: options.clone(), space: Mutex::default() }
    }

    /// Sets the space that the store's data are in. Snapshots get the spaces after it.
    pub(super) fn begin_behind(&self, space: GroupId) {
        *self.space.lock() = space;
    }

    /// Makes files of a snapshot, in a space of its own.
    pub(super) fn read(&self, data: &mut dyn Read) -> Result<Content, RestoreError<KvError>> {
        let space = {
            let mut last = self.space.lock();
            *last = next_space(*last);
            *last
        };
        Ok((space, read(&self.dir, &self.options, space, data)?))
    }
}

impl Stager for Staging {
    fn stage(&self, data: &mut dyn Read) -> io::Result<Staged> {
        Ok(Box::new(self.read(data).map_err(io::Error::other)?))
    }
}
