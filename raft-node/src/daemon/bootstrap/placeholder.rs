//! `snap/db` and the empty folder `wal`, which supervisors of etcd take for the sign that a member has joined.
//!
//! `snap/db` is a socket that nobody listens at, so it cannot be opened: a job that copies it as a backup fails, and etcd
//! does not start. Where no socket can be made it is a short text, as version 0.3.0 has written it. A note lies beside it.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use raft_net::durable;
use raft_node_etcd::files::{DATABASE, SNAP, WAL};

/// By this line the text is recognised. It must never change.
const FIRST_LINE: &str = "This is a placeholder of raft-node, and no database of etcd.\n";
const ADVICE: &str = "It has no data, so a copy of it is no backup. Use `etcdctl snapshot save`.\n";

const NOTE: &str = "snap/README";
const NOTE_TEXT: &str = "`db` is a placeholder of raft-node, and no database of etcd. It has no data, so it cannot be \
    copied as a backup.\nFor a backup, run `etcdctl snapshot save FILE`, or `raft-node backup`.\nThis member's data are \
    in the other folders of `member`, and not in `snap` or `wal`.\n";

/// The socket until it has its name.
const UNFINISHED: &str = "snap/db.socket";

/// Whether `snap/db` in the folder `member` is a placeholder of either kind.
pub(super) fn is_in(folder: &Path) -> Result<bool> {
    let path = folder.join(DATABASE);
    Ok(is_socket(&path) || is_text(&path).with_context(|| format!("cannot read {}", path.display()))?)
}

/// Whether the folder `member` has the note. An archive has that even if it has left the socket out.
pub(super) fn has_note(folder: &Path) -> bool {
    folder.join(NOTE).is_file()
}

fn is_socket(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.file_type().is_socket())
}

fn is_text(path: &Path) -> io::Result<bool> {
    if !path.is_file() {
        return Ok(false);
    }
    let mut start = Vec::new();
    File::open(path)?.take(FIRST_LINE.len() as u64).read_to_end(&mut start)?;
    Ok(start == FIRST_LINE.as_bytes())
}

/// Durably makes what is missing of the placeholders, and replaces the text by a socket.
pub(super) fn write(folder: &Path) -> Result<()> {
    let made = write_with(folder, make_socket);
    made.with_context(|| format!("cannot make `{DATABASE}` and `{WAL}` in {}", folder.display()))
}

fn write_with(folder: &Path, make_socket: fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let database = folder.join(DATABASE);
    let is_missing = !database.try_exists()?;
    if is_missing || is_text(&database)? {
        durable::create_dir_all(&folder.join(SNAP), 0o700)?;
        let unfinished = folder.join(UNFINISHED);
        // A crash may have left it.
        let _ = fs::remove_file(&unfinished);
        match make_socket(&unfinished).and_then(|()| fs::rename(&unfinished, &database)) {
            Ok(()) => durable::sync_name(&database)?,
            Err(error) => {
                tracing::warn!(%error, "`{DATABASE}` cannot be a socket here, so a copy of it succeeds, and has no data");
                if is_missing {
                    durable::write(&database, [FIRST_LINE, ADVICE].concat(), durable::ORDINARY)?;
                }
            }
        }
    }
    // A member on a full disk can run without the note.
    if !has_note(folder)
        && let Err(error) = durable::write(&folder.join(NOTE), NOTE_TEXT, durable::ORDINARY)
    {
        tracing::warn!(%error, "cannot write `{NOTE}`");
    }
    if !folder.join(WAL).try_exists()? {
        durable::create_dir_all(&folder.join(WAL), 0o700)?;
    }
    Ok(())
}

/// Unlike binding a socket, this takes a path of any length.
#[cfg(target_os = "linux")]
fn make_socket(path: &Path) -> io::Result<()> {
    use rustix::fs::{CWD, FileType, Mode, mknodat};
    Ok(mknodat(CWD, path, FileType::Socket, Mode::RUSR | Mode::WUSR, 0)?)
}

#[cfg(not(target_os = "linux"))]
fn make_socket(path: &Path) -> io::Result<()> {
    std::os::unix::net::UnixListener::bind(path).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_stands_in_until_a_socket_can_be_made() {
        let root = tempfile::tempdir().unwrap();
        // Longer than the address of a socket may be.
        let folder = root.path().join("member".repeat(30));
        let copy = || fs::copy(folder.join(DATABASE), root.path().join("copy"));
        write_with(&folder, |_| Err(io::ErrorKind::Unsupported.into())).unwrap();
        assert!(is_in(&folder).unwrap() && has_note(&folder) && copy().is_ok());
        for _ in 0..2 {
            write(&folder).unwrap();
            assert!(is_in(&folder).unwrap() && has_note(&folder) && copy().is_err());
        }
    }

    #[test]
    fn a_database_is_no_placeholder_and_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let database = folder.path().join(DATABASE);
        fs::create_dir(folder.path().join(SNAP)).and_then(|()| fs::write(&database, "data")).unwrap();
        write(folder.path()).unwrap();
        assert!(!is_in(folder.path()).unwrap());
        assert_eq!(fs::read(database).unwrap(), b"data");
    }
}
