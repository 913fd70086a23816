//! The file by which a data directory says that it is a replica's, and what it requires of the application.
//!
//! The log and the snapshots say the latter, too. With this file, a program that is too old does not even start.

use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use raft_net::durable;
use raft_node_runtime::StartError;
use raft_node_runtime::layout::REPLICA;
use serde::Deserialize;

/// TOML. Later versions may add keys.
#[derive(Deserialize)]
struct Content {
    required_version: u32,
    /// The required version, once the agreed time is on. The other key then has the highest value, which keeps out the
    /// libraries that do not know this one.
    required_version_with_time: Option<u32>,
}

#[derive(Clone, Copy, Default, PartialEq)]
struct Required {
    version: u32,
    time: bool,
}

impl From<Content> for Required {
    fn from(content: Content) -> Self {
        let with_time = content.required_version_with_time;
        Required { version: with_time.unwrap_or(content.required_version), time: with_time.is_some() }
    }
}

pub(super) struct Marker {
    dir: PathBuf,
    /// What the file says, if there is one.
    written: Mutex<Option<Required>>,
}

impl Marker {
    pub(super) fn read(dir: &Path) -> Result<Self, StartError> {
        let written = match fs::read(dir.join(REPLICA)) {
            Ok(text) => toml::from_slice::<Content>(&text).map(|content| Some(content.into())).map_err(|_| {
                let why = format!("its file `{REPLICA}` is damaged: delete that, and the node writes it anew");
                io::Error::new(io::ErrorKind::InvalidData, why)
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        };
        let written = written.map_err(|source| StartError::data_dir(dir, source))?;
        Ok(Marker { dir: dir.to_owned(), written: Mutex::new(written) })
    }

    pub(super) fn required_version(&self) -> u32 {
        self.written.lock().unwrap_or_default().version
    }

    pub(super) fn requires_time(&self) -> bool {
        self.written.lock().unwrap_or_default().time
    }

    pub(super) fn raise(&self, version: u32) {
        self.update(|required| required.version = required.version.max(version));
    }

    pub(super) fn require_time(&self) {
        self.update(|required| required.time = true);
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

    fn write(&self, Required { version, time }: Required) -> io::Result<()> {
        let keys = if time {
            format!("required_version = {}\nrequired_version_with_time = {version}", u32::MAX)
        } else {
            format!("required_version = {version}")
        };
        let text = format!("# This is the data directory of a `Replica`.\n{keys}\n");
        durable::write(&self.dir.join(REPLICA), text, durable::ORDINARY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_keeps_older_libraries_out_and_the_version_stays() {
        let dir = tempfile::tempdir().unwrap();
        let marker = Marker::read(dir.path()).unwrap();
        marker.raise(1);
        assert!(!Marker::read(dir.path()).unwrap().requires_time());
        marker.require_time();
        marker.raise(2);
        let marker = Marker::read(dir.path()).unwrap();
        assert_eq!((marker.required_version(), marker.requires_time()), (2, true));
        let content: Content = toml::from_slice(&fs::read(dir.path().join(REPLICA)).unwrap()).unwrap();
        assert_eq!(content.required_version, u32::MAX);
    }

    #[test]
    fn the_version_only_rises_and_a_damaged_file_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let marker = Marker::read(dir.path()).unwrap();
        for version in [0, 2, 1] {
            marker.raise(version);
        }
        assert_eq!(Marker::read(dir.path()).unwrap().required_version(), 2);
        for damaged in [&b""[..], b"required_version = -1", b"\xff"] {
            fs::write(dir.path().join(REPLICA), damaged).unwrap();
            assert!(Marker::read(dir.path()).is_err_and(|error| error.to_string().contains("`replica` is damaged")));
        }
    }
}
