//! Keeps a replica's [digest](crate::base::digest) over restarts, in the file `digest` of its data directory.
//!
//! ```text
//! crc32c u32 BE of the rest | postcard: format, incarnation, origin, term, index, sum, [(peer, identity, index)] | zeros
//! ```
//!
//! The file is written before the log is compacted, so a start finds the entries after it in the log. It is one sector,
//! overwritten in place. A file that does not fit the log is ignored: the digest then has a later origin, so the node is
//! not compared for a moment, but is never taken to differ.
//!
//! The file is also kept within half a second of the applied entries. After a crash it tells the node which entries are
//! committed, although its state machine has lost them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raft_core::{GroupId, LogId, LogIndex, NodeId, Term};
use raft_storage::{RecoveredLog, StorageError, StorageReader};

use crate::base::digest::{Checkpoint, Digest};
use crate::base::disk_id::DiskId;
use crate::base::files::layout::DIGEST;
use crate::snapshot::names::sync_dir;

const FORMAT: u8 = 1;
const SECTOR: usize = 512;
/// Most differing peers that are stored. They fit whatever their numbers.
pub(crate) const MOST_PEERS: usize = 14;
/// Bytes of the log that are read at a time.
const PIECE: usize = 1 << 20;

/// The identity of each peer that was found to differ, and the index at which it was.
pub(crate) type Differing = BTreeMap<NodeId, (u64, LogIndex)>;

type StoredDigest = (u8, DiskId, u64, u64, u64, u64, Vec<(u64, u64, u64)>);

/// A digest with its file. The applier adds to it, and another thread compares it.
#[derive(Debug)]
pub(crate) struct DigestFile {
    pub(crate) digest: Mutex<Digest>,
    pub(crate) differing: Mutex<Differing>,
    disk: DiskId,
    /// Locked while the file is written, and before the others.
    saved: Mutex<Saved>,
}

#[derive(Debug)]
struct Saved {
    data_dir: PathBuf,
    /// The last entry in the file, once that was written in this life of the node.
    last: Option<LogId>,
    /// Whether the last attempt has failed, so that a full disk is logged once.
    has_failed: bool,
}

impl Saved {
    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let file =
            File::options().write(true).create(true).truncate(false).mode(0o600).open(self.data_dir.join(DIGEST))?;
        file.write_all_at(bytes, 0)?;
        file.sync_data()?;
        if self.last.is_none() {
            sync_dir(&self.data_dir)?;
        }
        Ok(())
    }
}

impl DigestFile {
    /// Reads the file, and then the log up to the last entry that the state machine has `applied`.
    pub(crate) fn open(
        data_dir: &Path,
        disk: DiskId,
        (log, reader): (&RecoveredLog, &impl StorageReader),
        applied: LogId,
    ) -> Result<Self, StorageError> {
        let path = data_dir.join(DIGEST);
        let is_in_log = |id: LogId| log.term_at(id.index) == Some(id.term);
        let (stored, differing) = fs::read(&path).ok().and_then(|bytes| decode(&bytes, disk)).unzip();
        let from = stored.filter(|stored| is_in_log(stored.last)).unwrap_or(Checkpoint::after(log.log_start));
        // Otherwise the machine has taken over a snapshot, and the log is about to follow.
        let mut digest = Digest::new(if is_in_log(applied) { from } else { Checkpoint::after(applied) });
        while digest.checkpoint().last.index < applied.index {
            let first = digest.checkpoint().last.index.next();
            let entries = reader.entries(GroupId::FIRST, first, applied.index, PIECE)?;
            if entries.is_empty() {
                digest = Digest::new(Checkpoint::after(applied));
            }
            digest.add(&entries);
        }
        let differing = Mutex::new(differing.unwrap_or_default());
        let saved = Mutex::new(Saved { data_dir: data_dir.to_owned(), last: None, has_failed: false });
        Ok(DigestFile { digest: Mutex::new(digest), differing, disk, saved })
    }

    /// The last entry that is known to have been applied, in this life of the node or in an earlier one.
    pub(crate) fn last_applied(&self) -> LogId {
        self.digest.lock().checkpoint().last
    }

    /// [Saves](Self::save) the digest if entries were applied since the last time.
    pub(crate) fn save_progress(&self) {
        let saved = self.saved.lock().last;
        if saved.unwrap_or(LogId::ZERO) != self.last_applied() {
            self.save();
        }
    }

    /// Makes the present digest durable. A failure is only logged.
    pub(crate) fn save(&self) {
        let mut saved = self.saved.lock();
        let checkpoint = self.digest.lock().checkpoint();
        let bytes = encode(self.disk, checkpoint, &self.differing.lock());
        let written = saved.write(&bytes);
        match &written {
            Ok(()) => saved.last = Some(checkpoint.last),
            Err(_) if saved.has_failed => {}
            Err(error) => tracing::warn!(dir = %saved.data_dir.display(), %error, "the digest is not saved"),
        }
        saved.has_failed = written.is_err();
    }
}

/// The last applied entry according to the file, whether or not the log has it.
pub(crate) fn stored_applied(data_dir: &Path, disk: DiskId) -> Option<LogId> {
    let (checkpoint, _) = decode(&fs::read(data_dir.join(DIGEST)).ok()?, disk)?;
    Some(checkpoint.last)
}

pub(crate) fn encode(disk: DiskId, Checkpoint { origin, last, sum }: Checkpoint, differing: &Differing) -> Vec<u8> {
    let peers = differing.iter().take(MOST_PEERS).map(|(id, (identity, index))| (id.0, *identity, index.0));
    let stored: StoredDigest = (FORMAT, disk, origin.0, last.term.0, last.index.0, sum, peers.collect());
    // Numbers can always be encoded.
    let mut body = postcard::to_vec(&stored).unwrap_or_default();
    body.resize(SECTOR - 4, 0);
    [&crc32c::crc32c(&body).to_be_bytes(), &body[..]].concat()
}

/// `None` if the file is damaged, of another format, or was left by another log.
pub(crate) fn decode(bytes: &[u8], disk: DiskId) -> Option<(Checkpoint, Differing)> {
    let (_, body) = bytes.split_first_chunk().filter(|(crc, body)| **crc == crc32c::crc32c(body).to_be_bytes())?;
    let (format, owner, origin, term, index, sum, peers): StoredDigest = postcard::from_bytes(body).ok()?;
    let checkpoint = Checkpoint { origin: LogIndex(origin), last: LogId::new(Term(term), LogIndex(index)), sum };
    let differing = peers.into_iter().map(|(id, identity, index)| (NodeId(id), (identity, LogIndex(index))));
    (format == FORMAT && owner == disk).then(|| (checkpoint, differing.collect()))
}

#[cfg(test)]
mod tests {
    use raft_core::{Entries, HardState, Membership, SnapshotMeta, Write, WriteSeq};
    use raft_storage::{MemoryStorage, Storage as _};

    use super::*;
    use crate::base::digest::tests::{digest, entries};

    /// Opens the file beside a log with the entries after 20 up to 100.
    fn open(dir: &Path, disk: DiskId, applied: u64) -> DigestFile {
        let (mut storage, id) = (MemoryStorage::default(), |index| LogId::new(Term(1), LogIndex(index)));
        let hard_state = Some(HardState { current_term: Term(1), voted_for: None });
        let write =
            |entries, log_start| Write { seq: WriteSeq(1), hard_state, log_start, truncate_from: None, entries };
        let start = SnapshotMeta { last: id(20), membership: Membership::of_voters([NodeId(1)]) };
        let writes = [write(entries(1, 100, 0), None), write(Entries::new(), Some(start))];
        storage.write(&writes.map(|write| (GroupId::FIRST, write))).unwrap();
        let log = storage.recover(GroupId::FIRST).unwrap();
        DigestFile::open(dir, disk, (&log, &storage.reader()), id(applied)).unwrap()
    }

    #[test]
    fn a_digest_goes_on_from_its_file_only_if_that_fits_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let found = |disk, applied| open(dir.path(), DiskId(disk), applied).digest.lock().checkpoint();
        let store =
            |checkpoint| fs::write(dir.path().join(DIGEST), encode(DiskId(7), checkpoint, &Differing::new())).unwrap();
        let [saved, whole, from_the_log] =
            [(0, 50), (0, 80), (20, 80)].map(|(from, to)| digest(from, to, 0).checkpoint());
        assert_eq!(found(7, 80), from_the_log, "there is no file");
        store(saved);
        assert_eq!((found(7, 80), found(7, 30)), (whole, saved));
        assert_eq!(found(8, 80), from_the_log, "it was left by another log");
        assert_eq!(found(7, 200).origin, LogIndex(200), "a snapshot beyond the log");
        for other in [digest(0, 10, 0).checkpoint(), Checkpoint { last: LogId::new(Term(2), LogIndex(50)), ..saved }] {
            store(other);
            assert_eq!(found(7, 80), from_the_log, "{other:?}");
        }
    }

    #[test]
    fn differing_peers_are_kept_and_every_flipped_bit_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let peers = (0..MOST_PEERS as u64).map(|id| (NodeId(u64::MAX - id), (u64::MAX, LogIndex(u64::MAX))));
        let (file, peers) = (open(dir.path(), DiskId(u128::MAX), 80), peers.collect::<Differing>());
        file.differing.lock().clone_from(&peers);
        file.save();
        assert_eq!(*open(dir.path(), DiskId(u128::MAX), 80).differing.lock(), peers);
        let good = fs::read(dir.path().join(DIGEST)).unwrap();
        for bit in 0..SECTOR * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bad, DiskId(u128::MAX)), None, "{bit}");
        }
    }
}
