//! The file `RECOVERING`, which spans the durable steps of a recovery that raises the log's index.
//!
//! The step that makes the node the only voter comes first, because only then may the state machine apply entries that
//! were not committed. A node that served before the last step would give out numbers that its clients have seen.

use std::path::Path;
use std::{fs, io};

use raft_net::durable;

use super::layout::RECOVERING;

/// Notes durably in the data directory `dir` that a recovery begins.
///
/// # Errors
/// Those of the disk.
pub fn mark(dir: &Path) -> io::Result<()> {
    let file = dir.join(RECOVERING);
    fs::write(&file, "A recovery is under way. The node does not serve until that is finished.\n")?;
    durable::sync(&file)
}

/// Whether a recovery has begun, and is not known to be finished.
pub fn is_marked(dir: &Path) -> bool {
    dir.join(RECOVERING).exists()
}

/// Notes durably that no recovery is under way.
///
/// # Errors
/// Those of the disk.
pub fn unmark(dir: &Path) -> io::Result<()> {
    let file = dir.join(RECOVERING);
    match fs::remove_file(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| durable::sync_name(&file)),
    }
}
