//! `snap/db` and the empty folder `wal`, which supervisors of etcd take for the sign that a member has joined.
//!
//! `snap/db` has no data, so it must pass `test -f` and yet fail to be copied as a backup. It is a symbolic link to
//! `/proc/self/mem`: a regular file for every process, which cannot be read from its beginning. Archives keep the link, and
//! etcd does not start on it. The node never opens it. Where no such link can be made it is a short text. A note lies beside it.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use raft_net::durable;
use raft_node_etcd::files::{DATABASE, SNAP, WAL};
use raft_node_runtime::startup::Stored;

const UNREADABLE: &str = "/proc/self/mem";

/// By this line the text is recognised. It must never change.
const FIRST_LINE: &str = "This is a placeholder of raft-node, and no database of etcd.\n";
const ADVICE: &str = "It has no data, so a copy of it is no backup. Use `etcdctl snapshot save`.\n";

const NOTE: &str = "snap/README";
const NOTE_TEXT: &str = "`db` is a placeholder of raft-node, and no database of etcd. It has no data, so it cannot be \
    copied as a backup.\nFor a backup, run `etcdctl snapshot save FILE`, or `raft-node backup`.\nThis member's data are \
    in the other folders of `member`, and not in `snap` or `wal`.\n";

/// The link until it has its name.
const UNFINISHED: &str = "snap/db.link";

/// What is at `snap/db`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlaceholderState {
    Missing,
    /// The link.
    Link,
    /// The text, which versions up to 0.3.0 have written everywhere.
    Text,
    /// The socket of version 0.4.0, or what a tool has made of the link: an empty file, or a link with another prefix.
    Remnant,
    /// Anything else, which may be etcd's data.
    Database,
}

fn look(folder: &Path) -> io::Result<PlaceholderState> {
    let path = folder.join(DATABASE);
    let found = match path.symlink_metadata() {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(PlaceholderState::Missing);
        }
        found => found?,
    };
    if found.is_symlink() {
        let target = fs::read_link(&path)?;
        if target.ends_with(UNREADABLE.trim_start_matches('/')) {
            return Ok(if target == Path::new(UNREADABLE) {
                PlaceholderState::Link
            } else {
                PlaceholderState::Remnant
            });
        }
    }
    let is_own_folder = || has_note(folder) || Stored::read(folder).has_identity;
    if found.file_type().is_socket() || found.is_file() && found.len() == 0 && is_own_folder() {
        return Ok(PlaceholderState::Remnant);
    }
    Ok(if is_text(&path)? { PlaceholderState::Text } else { PlaceholderState::Database })
}

/// Whether `snap/db` in the folder `member` is a placeholder of any kind.
pub(super) fn is_in(folder: &Path) -> Result<bool> {
    let found = look(folder).with_context(|| format!("cannot read {}", folder.join(DATABASE).display()))?;
    Ok(!matches!(found, PlaceholderState::Missing | PlaceholderState::Database))
}

/// Whether the folder `member` has the note. An archive has that even if it has left the placeholder out.
pub(super) fn has_note(folder: &Path) -> bool {
    folder.join(NOTE).is_file()
}

fn is_text(path: &Path) -> io::Result<bool> {
    if !path.is_file() {
        return Ok(false);
    }
    let mut start = Vec::new();
    File::open(path)?.take(FIRST_LINE.len() as u64).read_to_end(&mut start)?;
    Ok(start == FIRST_LINE.as_bytes())
}

/// Durably makes what is missing of the placeholders, and replaces any other kind by the link.
pub(super) fn write(folder: &Path) -> Result<()> {
    let made = write_with(folder, make_link);
    made.with_context(|| format!("cannot make `{DATABASE}` and `{WAL}` in {}", folder.display()))
}

fn write_with(folder: &Path, make_link: fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let database = folder.join(DATABASE);
    let found = look(folder)?;
    if !matches!(found, PlaceholderState::Link | PlaceholderState::Database) {
        durable::create_dir_all(&folder.join(SNAP), 0o700)?;
        let unfinished = folder.join(UNFINISHED);
        // A crash may have left it.
        let _ = fs::remove_file(&unfinished);
        match make_link(&unfinished).and_then(|()| fs::rename(&unfinished, &database)) {
            Ok(()) => durable::sync_name(&database)?,
            Err(error) => {
                tracing::warn!(%error, "`{DATABASE}` cannot be a link here, so a copy of it may succeed, and has no data");
                if found == PlaceholderState::Missing {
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

fn make_link(path: &Path) -> io::Result<()> {
    if !cfg!(target_os = "linux") {
        return Err(io::ErrorKind::Unsupported.into());
    }
    std::os::unix::fs::symlink(UNREADABLE, path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn every_kind_of_placeholder_becomes_a_regular_file_that_cannot_be_copied() {
        type Make = fn(&Path) -> io::Result<()>;
        let kinds: [(&str, Make); 5] = [
            ("none", |_| Ok(())),
            ("the text", |path| fs::write(path, FIRST_LINE)),
            ("the socket", |path| UnixListener::bind(path).map(drop)),
            ("an empty file from `tar -h`", |path| fs::write(path, "")),
            ("a link that a tool has defused", |path| symlink("/rsyncd-munged//proc/self/mem", path)),
        ];
        for (kind, make) in kinds {
            let root = tempfile::tempdir().unwrap();
            let (folder, database) = (root.path(), root.path().join(DATABASE));
            write(folder).unwrap();
            fs::remove_file(&database).and_then(|()| make(&database)).unwrap();
            assert_eq!(is_in(folder).unwrap(), kind != "none", "{kind}");
            for _ in 0..2 {
                write(folder).unwrap();
                assert!(is_in(folder).unwrap() && database.is_file() && fs::read(&database).is_err(), "{kind}");
            }
        }
    }

    #[test]
    fn the_text_stands_in_where_no_link_can_be_made() {
        let folder = tempfile::tempdir().unwrap();
        write_with(folder.path(), |_| Err(io::ErrorKind::Unsupported.into())).unwrap();
        assert!(look(folder.path()).unwrap() == PlaceholderState::Text && has_note(folder.path()));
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
