//! The markers: files that say something by being there. [`Stored`](super::stored::Stored) is their only reader.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use raft_net::durable;

/// A marker in a data directory. An empty file counts, so a marker can be written on a full disk, or with `touch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Marker {
    /// The operator asks the node to bootstrap a cluster. A lost disk takes the request along. It is deleted once the
    /// node has an entry, so a first start that fails can be repeated.
    NewCluster,
    /// etcd mode: the node is an initial member, and has not stored that in its log yet. It is no request, because
    /// etcd's flags say `new` at every start.
    FirstStart,
    /// etcd mode: `--force-new-cluster` has acted, and has been among the flags of each start since.
    Forced,
    /// A recovery has begun, and may not have raised the index and the revision yet.
    Recovering,
    /// etcd mode: the node's state is being made of etcd's.
    Converting,
    /// etcd mode: the files of version 0.2.0 are being moved into this directory.
    Moving,
    /// The node has found [corruption](crate::Damage). The text is the cause.
    Damaged,
    /// The node's history [differs](crate::Divergence) from that of its cluster. The text is the cause.
    Diverged,
    /// etcd mode: the node has bootstrapped although another cluster has it as a member. The text is an address there.
    OtherCluster,
}

impl Marker {
    pub(super) const ALL: [Marker; 9] = [
        Marker::NewCluster,
        Marker::FirstStart,
        Marker::Forced,
        Marker::Recovering,
        Marker::Converting,
        Marker::Moving,
        Marker::Damaged,
        Marker::Diverged,
        Marker::OtherCluster,
    ];

    /// The name of the file.
    pub const fn name(self) -> &'static str {
        match self {
            Marker::NewCluster => "NEW_CLUSTER",
            Marker::FirstStart => "FIRST_START",
            Marker::Forced => "FORCED",
            Marker::Recovering => "RECOVERING",
            Marker::Converting => "CONVERTING",
            Marker::Moving => "MOVING",
            Marker::Damaged => "DAMAGED",
            Marker::Diverged => "DIVERGED",
            Marker::OtherCluster => "OTHER_CLUSTER",
        }
    }

    /// The file in `dir`, for messages.
    pub fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.name())
    }

    /// Writes the marker durably, with a `text` for the operator. One that exists keeps its text.
    ///
    /// # Errors
    /// Those of the disk. The message names the file.
    pub fn write(self, dir: &Path, text: &str) -> io::Result<()> {
        let path = self.path(dir);
        let written = match File::create_new(&path) {
            Ok(mut file) => {
                let filled = writeln!(file, "{text}");
                durable::sync(&path).and(filled)
            }
            // Whoever has made it may not have synced it.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => durable::sync_name(&path),
            Err(error) => Err(error),
        };
        written.map_err(|error| failed("write", &path, &error))
    }

    /// Deletes the marker durably, if it exists.
    ///
    /// # Errors
    /// Those of the disk. The message names the file.
    pub fn delete(self, dir: &Path) -> io::Result<()> {
        let path = self.path(dir);
        let deleted = match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| durable::sync_name(&path)),
        };
        deleted.map_err(|error| failed("delete", &path, &error))
    }
}

fn failed(action: &str, path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot {action} {}: {error}", path.display()))
}
