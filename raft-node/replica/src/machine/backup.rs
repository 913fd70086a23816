//! Restores a backup into an empty data directory.

use std::cell::OnceCell;
use std::io::{self, Read, Write};
use std::path::Path;

use raft_node_api::RestoreError;
use raft_node_runtime::{Backup, EmptyNode, Raise, StartError};

use super::{Failure, Machine};
use crate::application::replicated::Application;
use crate::application::{format, stamp};

/// Bytes at the beginning of a snapshot within which it states what it requires.
const HEAD_BYTES: u64 = 1024;

/// Says what this program lacks for the snapshot that begins with `head`, if anything.
fn lack<A: Application>(mut head: &[u8]) -> io::Result<Option<String>> {
    let (time, mut rest) = stamp::read_snapshot_head(&mut head)?;
    let (required, own) = (format::read_version_head(&mut rest)?.0, A::VERSION);
    if required > own {
        return Ok(Some(format!("requires version {required} of the application, but this program has version {own}")));
    }
    Ok((time.is_some() && !A::USES_TIME).then(|| "uses the agreed time, but this program does not".to_owned()))
}

/// A program that is too old for the backup is refused before the directory gets a log.
pub(crate) fn restore<A: Application>(node: EmptyNode<Machine<A>>, backup: &Path) -> Result<Backup, StartError> {
    let lacking = OnceCell::new();
    let copy = |data: &mut dyn Read, out: &mut dyn Write| {
        let mut head = Vec::new();
        data.take(HEAD_BYTES).read_to_end(&mut head)?;
        if let Some(what) = lack::<A>(&head)? {
            lacking.get_or_init(|| what);
            return Err(io::ErrorKind::Unsupported.into());
        }
        out.write_all(&head)?;
        io::copy(data, out).map(drop)
    };
    // A reader of changes may know an index that is lost. Below the raised index it learns that it has missed changes.
    let error = match node.restore_backup(backup, Raise::as_of_now(), copy) {
        Ok(restored) => return Ok(restored),
        Err(error) => error,
    };
    let why = match (lacking.get(), &error) {
        (Some(what), _) if !error.is_damage() => {
            format!("the backup {what}. Nothing was restored: restore it with a newer program")
        }
        (_, StartError::Restore(cause)) => {
            // The failure's own advice, to start the node again, would give a node without the backup's state.
            let cause = match cause.downcast_ref::<RestoreError<Failure>>() {
                Some(RestoreError::Machine(Failure::Application { why, .. })) => why.clone(),
                _ => cause.to_string(),
            };
            format!("{cause}. Fix the cause, and restore the backup into a new directory")
        }
        _ => return Err(error),
    };
    Err(StartError::Restore(why.into()))
}
