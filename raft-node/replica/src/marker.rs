//! The file by which a data directory says that it is a replica's, and which version of the application it needs.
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
}

pub(super) struct Marker {
    dir: PathBuf,
    /// What the file says, if there is one.
    written: Mutex<Option<u32>>,
}

impl Marker {
    pub(super) fn read(dir: &Path) -> Result<Self, StartError> {
        let written = match fs::read(dir.join(REPLICA)) {
            Ok(text) => {
                toml::from_slice::<Content>(&text).map(|content| Some(content.required_version)).map_err(|_| {
                    let why = format!("its file `{REPLICA}` is damaged: delete that, and the node writes it anew");
                    io::Error::new(io::ErrorKind::InvalidData, why)
                })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        };
        let written = written.map_err(|source| StartError::data_dir(dir, source))?;
        Ok(Marker { dir: dir.to_owned(), written: Mutex::new(written) })
    }

    pub(super) fn required_version(&self) -> u32 {
        self.written.lock().unwrap_or(0)
    }

    /// Writes the file, unless it requires this version already. The node can do without, so a failure is only logged.
    pub(super) fn raise(&self, version: u32) {
        let mut written = self.written.lock();
        if *written < Some(version) {
            match self.write(version) {
                Ok(()) => *written = Some(version),
                Err(error) => tracing::warn!(dir = %self.dir.display(), %error, "cannot write the file `{REPLICA}`"),
            }
        }
    }

    fn write(&self, version: u32) -> io::Result<()> {
        let text = format!("# This is the data directory of a `Replica`.\nrequired_version = {version}\n");
        durable::write(&self.dir.join(REPLICA), text, durable::ORDINARY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
