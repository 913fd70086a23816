//! How an application is opened in the directory of its replica.

use std::fmt;
use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use raft_node_runtime::{StartError, layout, prepare_data_dir};

use super::{Failure, Machine, ShardCountOf, check_time, check_version};
use crate::application::app::App;
use crate::application::disk::{AppError, DiskApp, FolderLock, OnDisk};
use crate::application::marker::{Marker, Owner, required_by_copies};
use crate::application::replicated::Replicated;
use crate::error::caught;
use crate::state::home::RequiredVersion;
use crate::state::readers::joined;

type Open<A> = Box<dyn FnOnce(&Path) -> Result<A, StartError> + Send>;

/// Makes the application of one replica.
pub struct Opener<A> {
    open: Open<A>,
    shard_count_of: ShardCountOf<A>,
}

impl<A> Opener<A> {
    fn new(open: Open<A>) -> Self {
        Opener { open, shard_count_of: |_| None }
    }
}

impl<A: App> Opener<A> {
    /// `make` returns the state before the first command.
    pub fn in_memory(make: impl FnOnce() -> A + Send + 'static) -> Self {
        Opener::new(Box::new(|_| Ok(make())))
    }
}

impl<D: DiskApp> Opener<OnDisk<D>> {
    /// `open` gets the folder `state` in the replica's directory: see [`Replica::on_disk`](crate::Replica::on_disk).
    pub fn on_disk(open: impl FnOnce(&Path) -> Result<D, AppError> + Send + 'static) -> Self {
        Opener::new(Box::new(|dir| {
            prepare_data_dir(dir)?;
            let folder = dir.join(layout::STATE);
            let created = fs::create_dir_all(&folder).and_then(|()| File::open(dir)?.sync_all());
            created.map_err(|source| StartError::data_dir(dir, source))?;
            let lock = FolderLock::take(&folder)?;
            let app = open(&folder).map_err(|error| Failure::of("open its database", &error))?;
            Ok(OnDisk::new(app, Some(lock)))
        }))
    }
}

impl<A: Replicated> Opener<A> {
    /// The same for a home group, which is not opened if the application `S` is too old for a copy in its directory. What
    /// the copies require is noted in `required`.
    pub(crate) fn beside_copies_of<S: Replicated>(
        self,
        required: RequiredVersion,
        shard_count_of: ShardCountOf<A>,
    ) -> Self {
        let open: Open<A> = Box::new(move |dir| {
            let by_copies = required_by_copies(dir).map_err(|source| StartError::data_dir(dir, source))?;
            check_time::<S>(by_copies.time)?;
            check_version::<S>(by_copies.version)?;
            required.raise(by_copies.version);
            (self.open)(dir)
        });
        Opener { open, shard_count_of }
    }

    /// The same, but a panic of the application becomes an error.
    pub(crate) fn catching_panics(self) -> Self {
        let failure = |text| Failure::of("open", &format!("it has panicked: {text}").into());
        Opener { open: Box::new(move |dir| caught(|| (self.open)(dir)).map_err(failure)?), ..self }
    }

    /// Puts the application into the `machine`, unless the directory has another owner, or the program is too old for
    /// it. Blocks.
    pub(crate) fn open(
        self,
        mut machine: Machine<A>,
        dir: &Path,
        owner: Owner,
    ) -> Result<(Machine<A>, Arc<Marker>), StartError> {
        let marker = Arc::new(Marker::read(dir, owner)?);
        check_time::<A>(marker.requires_time())?;
        check_version::<A>(marker.required_version())?;
        marker.shard_count().map_or(Ok(()), |stored| machine.require_shard_count(stored))?;
        machine.shard_count_of = self.shard_count_of;
        machine.open((self.open)(dir)?, Some(marker.clone()))?;
        Ok((machine, marker))
    }
}

impl<A> fmt::Debug for Opener<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opener").finish_non_exhaustive()
    }
}

/// Opens or restores an application on a thread for blocking work, since that takes long with a large state.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    joined(tokio::task::spawn_blocking(work).await).unwrap_or(Err(StartError::Died))
}
