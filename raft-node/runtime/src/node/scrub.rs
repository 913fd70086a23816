//! The scrub: reads a node's files again and again at a fixed rate, so that damage is found before they are needed.

use std::io::{self, Read as _};
use std::sync::Weak;
use std::time::{Duration, SystemTime};

use raft_storage::background::yield_to_others;
use raft_storage::{Pace, StorageError, StorageReader as _, StoreReader};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use super::settings::ScrubPass;
use crate::base::error::{Fatal, SnapshotFileError};
use crate::event_loop::control::{Asked, Control, GroupFiles};
use crate::handle::Raft;
use crate::snapshot::directory::Directory;
use crate::snapshot::file::{CHUNK, FileReader};
use crate::workers::inbox::{Inbox, News};
use crate::workers::periodic::Periodic;

/// Bytes of the log that are read at a time.
const PIECE: usize = 256 << 10;
/// Least time between two passes, so that a node without data does not spin.
const LEAST_PAUSE: Duration = Duration::from_millis(10);

pub(super) struct Settings {
    /// 0: there is no scrub.
    pub(super) bytes_per_second: u64,
    pub(super) pause: Duration,
    pub(super) machine: Option<ScrubPass>,
}

/// The checks of the `home` group show the progress.
pub(super) fn spawn(
    home: Raft,
    Settings { bytes_per_second, pause, mut machine }: Settings,
    log: StoreReader,
    node: UnboundedSender<Asked>,
    inbox: Inbox,
) -> io::Result<Periodic> {
    Periodic::spawn("raft-scrub", move |timer| {
        yield_to_others();
        let pace = &mut |bytes: u64| {
            home.note_checks(|checks| checks.scrub_bytes += bytes);
            timer.sleep(Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64))
        };
        while timer.sleep(pause.max(LEAST_PAUSE)) {
            let Some(groups) = open_groups(&node) else { return };
            let has_read_log = match read_log(&log, &groups, pace) {
                Ok(()) => true,
                Err(error) if error.is_damage() => return inbox.send(News::Fatal(Fatal::Storage(error))),
                // A lack of descriptors, say, is no reason to stop a node.
                Err(error) => {
                    tracing::warn!(%error, "the scrub cannot read the log");
                    false
                }
            };
            let mut has_read_snapshots = true;
            for group in &groups {
                has_read_snapshots &= read_snapshots(&group.snapshots, pace);
            }
            let has_read = [has_read_log, has_read_snapshots, machine.as_mut().is_none_or(|it| it(pace))];
            if has_read == [true; 3] && pace(0) {
                home.note_checks(|checks| {
                    checks.scrub_passes += 1;
                    checks.scrub_finished = Some(SystemTime::now());
                });
            }
        }
    })
}

/// `None` if the node has ended.
fn open_groups(node: &UnboundedSender<Asked>) -> Option<Vec<GroupFiles>> {
    let (sender, groups) = oneshot::channel();
    node.send(Asked::Node(Control::Files(sender))).ok()?;
    groups.blocking_recv().ok()
}

fn read_log(log: &StoreReader, groups: &[GroupFiles], pace: Pace<'_>) -> Result<(), StorageError> {
    for GroupFiles { raft, .. } in groups {
        // A group that has ended may have been deleted since.
        if let Err(error) = read_entries(log, raft, pace)
            && raft.blocking_status().is_some()
        {
            return Err(error);
        }
        if !pace(0) {
            return Ok(());
        }
    }
    log.scrub_files(pace)
}

/// Reads the entries that a group has committed by now, newer ones in the next pass. Those that are compacted meanwhile
/// are passed over.
fn read_entries(log: &StoreReader, raft: &Raft, pace: Pace<'_>) -> Result<(), StorageError> {
    let Some(status) = raft.blocking_status() else { return Ok(()) };
    let (mut first, last) = (status.log_start.index.next(), status.commit_index.min(status.durable_index));
    while first <= last {
        let entries = log.entries(raft.group(), first, last, PIECE)?;
        let log_start = || raft.blocking_status().map_or(last, |status| status.log_start.index.max(first));
        first = entries.last_index().unwrap_or_else(log_start).next();
        if !pace(entries.byte_len() as u64) {
            break;
        }
    }
    Ok(())
}

/// Returns whether all snapshots could be read.
fn read_snapshots(directory: &Weak<Directory>, pace: Pace<'_>) -> bool {
    // Only the paths are kept: a snapshot that is in use would not be removed.
    let listed = || -> Vec<_> {
        let all = directory.upgrade().map_or_default(|directory| directory.all());
        all.into_iter().map(|stored| stored.path).collect()
    };
    let mut are_whole = true;
    for path in listed() {
        // A snapshot is cut short piece by piece once it has left the list.
        let is_listed = || listed().contains(&path);
        let mut read = || {
            let (mut file, mut chunk) = (FileReader::open(&path)?, vec![0; CHUNK]);
            while let Ok(bytes @ 1..) = file.read(&mut chunk) {
                if !pace(bytes as u64) || !is_listed() {
                    return Ok(());
                }
            }
            file.check_rest()
        };
        // Twice: the same snapshot may have been removed, and have arrived again.
        let outcome: Result<(), SnapshotFileError> = read().or_else(|_| read());
        if let Some(error) = outcome.err().filter(|_| is_listed())
            && let Some(directory) = directory.upgrade()
        {
            tracing::error!(%error, "the scrub cannot read a snapshot");
            directory.note_damage(&error);
            are_whole = false;
        }
    }
    are_whole
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::sync::Arc;

    use raft_core::{GroupId, LogId, LogIndex, Membership, NodeId, SnapshotMeta, Term};

    use super::*;

    #[test]
    fn a_snapshot_that_is_cut_short_is_damaged_unless_it_is_being_removed() {
        for is_removed in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let directory = Arc::new(Directory::open(dir.path(), GroupId::FIRST, Arc::default()).unwrap());
            for index in [7, 8] {
                let (last, membership) = (LogId::new(Term(1), LogIndex(index)), Membership::of_voters([NodeId(1)]));
                directory.make(SnapshotMeta { last, membership }, |file| file.write_all(b"state")).unwrap();
            }
            assert!(read_snapshots(&Arc::downgrade(&directory), &mut |_| true));
            // The last one is cut while the first is being read.
            let path = directory.all().pop().unwrap().path;
            let are_whole = read_snapshots(&Arc::downgrade(&directory), &mut |_| {
                if is_removed {
                    directory.leave_out(&path);
                }
                std::fs::File::options().write(true).open(&path).unwrap().set_len(10).unwrap();
                true
            });
            assert_eq!((are_whole, directory.damage.get().is_none()), (is_removed, is_removed));
        }
    }
}
