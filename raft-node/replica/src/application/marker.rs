//! The file by which a data directory says whose it is, and what it requires of the application.
//!
//! The log and the snapshots say the latter, too. With this file, a program that is too old does not even start.

use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use raft_net::durable;
use raft_node_runtime::StartError;
use raft_node_runtime::layout::{GROUPS, KV, REPLICA, STATE};
use serde::Deserialize;

/// TOML. Later versions may add keys.
#[derive(Deserialize)]
struct Content {
    required_version: u32,
    /// The required version, once the agreed time is on. The other key then has the highest value, which keeps out the
    /// libraries that do not know this one.
    required_version_with_time: Option<u32>,
    /// The required version, in the directory of a node with shards. It keeps older libraries out in the same way.
    map_version: Option<u32>,
    /// The number of shards, once the map has stored it.
    shard_count: Option<u32>,
}

/// What runs in a directory. Each would stop at the commands of the other, or add its own to their log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    /// Also in the folder of a shard's copy.
    Replica,
    Shards,
}

impl Owner {
    /// Refuses the directory of another owner. Changes nothing.
    pub(crate) fn check(self, dir: &Path) -> Result<(), StartError> {
        let has = |name| dir.join(name).exists();
        let is_foreign = match read(dir) {
            Ok(Some(content)) => content.map_version.is_some() != (self == Owner::Shards),
            // The file is missing or damaged.
            _ if self == Owner::Shards => has(STATE) || has(KV),
            _ => has(GROUPS),
        };
        if !is_foreign {
            return Ok(());
        }
        let why = match self {
            Owner::Replica => "is that of `Shards`, and cannot become that of a `Replica`",
            Owner::Shards => "is that of a `Replica` or of the key-value store, and cannot become that of `Shards`",
        };
        Err(StartError::Setting(format!("the data directory {} {why}. Nothing was changed", dir.display())))
    }
}

fn read(dir: &Path) -> io::Result<Option<Content>> {
    match fs::read(dir.join(REPLICA)) {
        Ok(text) => toml::from_slice(&text).map(Some).map_err(|_| {
            let why = format!("its file `{REPLICA}` is corrupt: delete that file, and the node writes a new one");
            io::Error::new(io::ErrorKind::InvalidData, why)
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// What the copies of shards in the data directory `dir` require together.
///
/// A copy whose file cannot be read does not count: it fails alone, when it is opened.
pub(crate) fn required_by_copies(dir: &Path) -> io::Result<Required> {
    let mut all = Required::default();
    let folders = match fs::read_dir(dir.join(GROUPS)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(all),
        folders => folders?,
    };
    for folder in folders {
        let of_copy = read(&folder?.path()).ok().flatten().map_or_default(Required::from);
        all.version = all.version.max(of_copy.version);
        all.time |= of_copy.time;
    }
    Ok(all)
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct Required {
    pub(crate) version: u32,
    pub(crate) time: bool,
    pub(crate) shard_count: Option<u32>,
}

impl From<Content> for Required {
    fn from(content: Content) -> Self {
        let with_time = content.required_version_with_time;
        let version = content.map_version.or(with_time).unwrap_or(content.required_version);
        Required { version, time: with_time.is_some(), shard_count: content.shard_count }
    }
}

pub(crate) struct Marker {
    dir: PathBuf,
    owner: Owner,
    /// What the file says, if there is one.
    written: Mutex<Option<Required>>,
}

impl Marker {
    pub(crate) fn read(dir: &Path, owner: Owner) -> Result<Self, StartError> {
        owner.check(dir)?;
        let written = read(dir).map_err(|source| StartError::data_dir(dir, source))?;
        Ok(Marker { dir: dir.to_owned(), owner, written: Mutex::new(written.map(Required::from)) })
    }

    pub(crate) fn required_version(&self) -> u32 {
        self.written.lock().unwrap_or_default().version
    }

    pub(crate) fn requires_time(&self) -> bool {
        self.written.lock().unwrap_or_default().time
    }

    pub(crate) fn shard_count(&self) -> Option<u32> {
        self.written.lock().unwrap_or_default().shard_count
    }

    pub(crate) fn raise(&self, version: u32) {
        self.update(|required| required.version = required.version.max(version));
    }

    pub(crate) fn require_time(&self) {
        self.update(|required| required.time = true);
    }

    pub(crate) fn require_shard_count(&self, count: u32) {
        self.update(|required| required.shard_count = Some(count));
    }

    /// Writes the file, unless it says the same already. The node can do without, so a failure is only logged.
    fn update(&self, change: impl FnOnce(&mut Required)) {
        let mut written = self.written.lock();
        let mut required = written.unwrap_or_default();
        change(&mut required);
        if *written != Some(required) {
            match self.write(required) {
                Ok(()) => *written = Some(required),
                Err(error) => tracing::warn!(dir = %self.dir.display(), %error, "cannot write the file `{REPLICA}`"),
            }
        }
    }

    fn write(&self, Required { version, time, shard_count }: Required) -> io::Result<()> {
        let name = if self.owner == Owner::Shards { "`Shards`" } else { "a `Replica`" };
        let keys = if self.owner == Owner::Shards {
            let count = shard_count.map_or_default(|count| format!("\nshard_count = {count}"));
            format!("required_version = {}\nmap_version = {version}{count}", u32::MAX)
        } else if time {
            format!("required_version = {}\nrequired_version_with_time = {version}", u32::MAX)
        } else {
            format!("required_version = {version}")
        };
        let text = format!("# This is the data directory of {name}.\n{keys}\n");
        durable::write(&self.dir.join(REPLICA), text, durable::ORDINARY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_keeps_older_libraries_out_and_the_version_stays() {
        let dir = tempfile::tempdir().unwrap();
        let marker = Marker::read(dir.path(), Owner::Replica).unwrap();
        marker.raise(1);
        assert!(!Marker::read(dir.path(), Owner::Replica).unwrap().requires_time());
        marker.require_time();
        marker.raise(2);
        let marker = Marker::read(dir.path(), Owner::Replica).unwrap();
        assert_eq!((marker.required_version(), marker.requires_time()), (2, true));
        let content: Content = toml::from_slice(&fs::read(dir.path().join(REPLICA)).unwrap()).unwrap();
        assert_eq!(content.required_version, u32::MAX);
    }

    #[test]
    fn shards_keep_older_libraries_out() {
        let dir = tempfile::tempdir().unwrap();
        Marker::read(dir.path(), Owner::Shards).unwrap().raise(0);
        assert_eq!(read(dir.path()).unwrap().unwrap().required_version, u32::MAX);
        assert_eq!(Marker::read(dir.path(), Owner::Shards).unwrap().required_version(), 0);
    }

    #[test]
    fn the_number_of_shards_is_written_only_once_it_is_stored() {
        let dir = tempfile::tempdir().unwrap();
        let text = || fs::read_to_string(dir.path().join(REPLICA)).unwrap();
        let marker = Marker::read(dir.path(), Owner::Shards).unwrap();
        marker.raise(0);
        assert!(text().ends_with("\nrequired_version = 4294967295\nmap_version = 0\n"));
        marker.require_shard_count(8);
        marker.raise(1);
        assert!(text().ends_with("\nrequired_version = 4294967295\nmap_version = 1\nshard_count = 8\n"));
        assert_eq!(Marker::read(dir.path(), Owner::Shards).unwrap().shard_count(), Some(8));
    }

    #[test]
    fn without_the_file_the_folders_tell_the_owner() {
        for (folder, refused) in [(GROUPS, Owner::Replica), (STATE, Owner::Shards), (KV, Owner::Shards)] {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join(folder)).unwrap();
            for owner in [Owner::Replica, Owner::Shards] {
                assert_eq!(Marker::read(dir.path(), owner).is_err(), owner == refused, "{folder}");
            }
        }
    }

    #[test]
    fn a_folder_of_the_application_is_not_taken_for_that_of_shards() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("groups")).unwrap();
        assert!(Marker::read(dir.path(), Owner::Replica).is_ok());
    }

    #[test]
    fn the_version_only_rises_and_a_damaged_file_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let marker = Marker::read(dir.path(), Owner::Replica).unwrap();
        for version in [0, 2, 1] {
            marker.raise(version);
        }
        assert_eq!(Marker::read(dir.path(), Owner::Replica).unwrap().required_version(), 2);
        for damaged in [&b""[..], b"required_version = -1", b"\xff"] {
            fs::write(dir.path().join(REPLICA), damaged).unwrap();
            assert!(
                Marker::read(dir.path(), Owner::Replica)
                    .is_err_and(|error| error.to_string().contains("`replica` is corrupt"))
            );
        }
    }
}
