//! Turns snapshots into files for the database, if possible while the snapshots arrive. The store then only has to add
//! these files to its database.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raft_core::GroupId;
use raft_node_api::{RestoreError, Staged, Stager};

use super::snapshot::{invalid, read_end, read_item};
use super::{Backend, Record, Tag};
use crate::base::error::KvError;
use crate::db::files::Files;
use crate::db::layout::{DATA, SESSION, group_key};
use crate::db::open::KvOptions;
use crate::db::tables::{FILE_BYTES, TableError, Tables};
use crate::db::tuning::database_options;

/// The spaces of restored states begin here; the numbers of groups are below.
const RESTORED_SPACES: u64 = 1 << 63;

/// Say whether the items of a snapshot that the backend does not decode are valid, given their key and value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Validators {
    pub(crate) session: fn(&[u8], &[u8]) -> bool,
    pub(crate) tagged: fn(Tag, &[u8], &[u8]) -> bool,
}

/// Shared by the store and the threads that receive snapshots.
#[derive(Debug)]
pub(crate) struct Staging {
    dir: PathBuf,
    options: KvOptions,
    validators: Validators,
    /// The space that was given out last.
    space: Mutex<GroupId>,
}

/// A snapshot as files, and the space in which their keys are.
pub(crate) type StagedFiles = (GroupId, Files);

impl Backend {
    /// Snapshots get the spaces after the present one, so a backend must have only one of these.
    pub(crate) fn staging(&self, validators: Validators) -> Staging {
        Staging { dir: self.dir.clone(), options: self.options.clone(), validators, space: Mutex::new(self.space) }
    }
}

impl Staging {
    /// Makes files of a snapshot, in a space of its own.
    pub(crate) fn read(&self, data: &mut dyn Read) -> Result<StagedFiles, RestoreError<KvError>> {
        let space = {
            let mut last = self.space.lock();
            *last = next_space(*last);
            *last
        };
        Ok((space, read(&self.dir, &self.options, self.validators, space, data)?))
    }
}

impl Stager for Staging {
    fn stage(&self, data: &mut dyn Read) -> io::Result<Staged> {
        Ok(Box::new(self.read(data).map_err(io::Error::other)?))
    }
}

/// The space after this one, for a restored state.
fn next_space(space: GroupId) -> GroupId {
    GroupId((space.0 | RESTORED_SPACES).wrapping_add(1) | RESTORED_SPACES)
}

/// Makes files of the snapshot in `data`, with keys in `space`.
///
/// That space does not count yet: if the node crashes after the database has taken over the files, and before the
/// [switch](Backend::switch), the next start clears them away.
fn read(
    dir: &Path,
    options: &KvOptions,
    validators: Validators,
    space: GroupId,
    data: &mut dyn Read,
) -> Result<Files, RestoreError<KvError>> {
    let failed = |error| match error {
        TableError::NotAscending => senseless(error.to_string()),
        _ => RestoreError::Machine(error.of_store(dir, "restoring")),
    };
    let options = database_options(options).map_err(|error| failed(error.into()))?;
    let mut tables = Tables::create(&options, dir, FILE_BYTES).map_err(|error| failed(error.into()))?;
    let mut items = 0u64;
    let (mut name, mut key, mut value) = (Vec::new(), Vec::new(), Vec::new());
    while let Some(tag) = read_item(data, &mut name, &mut value)? {
        key.clear();
        key.extend_from_slice(&group_key(space, tag));
        key.extend_from_slice(&name);
        // After the switch it would be too late: the store could not even be opened again.
        if tag == SESSION && !(validators.session)(&name, &value) {
            return Err(senseless("a session cannot be decoded".into()));
        }
        let is_valid = match tag {
            DATA => Record::decode(&value).is_some(),
            _ => tag == SESSION || Tag::of(tag).is_some_and(|tag| (validators.tagged)(tag, &name, &value)),
        };
        if !is_valid {
            return Err(senseless(format!("an item of kind {tag} cannot be decoded")));
        }
        tables.put(&key, &value).map_err(failed)?;
        items += 1;
    }
    read_end(data, items)?;
    tables.finish().map_err(failed)
}

fn senseless(what: String) -> RestoreError<KvError> {
    RestoreError::Data(invalid(what))
}
