//! Receives snapshots from other nodes: collects them in a file, has them checked, and reports them to the core.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use raft_core::{GroupId, LogIndex, NodeId, SnapshotReceived, Term};
use raft_net::snapshot::{
    RECEIVED_CHUNK, ReceiveError, SnapshotHeader, SnapshotProgress, SnapshotReceiver, SnapshotSink,
};
use raft_node_api::Staged;

use super::directory::Directory;
use super::event::{Events, SnapshotEvent};
use super::file::FileHeader;
use super::removal::remove;
use super::source::Growth;
use super::staging::{Handle, Intake};
use super::writers::Shelf;
use crate::base::disk_id::DiskId;
use crate::base::error::SnapshotFileError;
use crate::base::files::reserve::Reserve;
use crate::base::metrics::{SnapshotMetrics, count};

/// Receives the snapshots that the transport delivers, for all groups.
#[derive(Debug, Default)]
pub(crate) struct Incoming {
    /// The open groups, which accept snapshots.
    shelves: Arc<Mutex<BTreeMap<GroupId, Shelf>>>,
    /// The transfers under way, by the path of their part file.
    busy: Arc<Mutex<BTreeMap<PathBuf, Busy>>>,
}

/// A transfer under way.
#[derive(Debug, Default)]
struct Busy {
    /// Bytes of disk space that are reserved: for the rest of the file, and for what the state machine writes when it
    /// is restored.
    promised: u64,
    /// Set once an intake reads the file. What it has staged takes up its disk space already.
    intake: Option<Handle>,
}

impl Busy {
    /// Reserved bytes that have not been written yet.
    fn lacks(&self) -> u64 {
        self.promised.saturating_sub(self.intake.as_ref().map_or(0, Handle::staged))
    }
}

impl Incoming {
    /// Accepts snapshots for this group from now on.
    pub(crate) fn add(&self, group: GroupId, shelf: Shelf) {
        self.shelves.lock().insert(group, shelf);
    }

    /// Accepts no more snapshots for this group. Never waits for the disk.
    pub(crate) fn remove(&self, group: GroupId) {
        self.shelves.lock().remove(&group);
    }

    /// Ends the transfers under way for a group that was [removed](Self::remove). May wait for the disk.
    pub(crate) fn call_off(&self, group: GroupId, directory: &Directory) {
        let busy = self.busy.lock();
        let intakes = busy.values().filter_map(|busy| busy.intake.as_ref());
        intakes.filter(|intake| intake.header().group == group).for_each(Handle::call_off);
        drop(busy);
        // A transfer may have broken off just now, and its intake be parked.
        directory.unpark(LogIndex(u64::MAX));
    }
}

impl SnapshotReceiver for Incoming {
    fn begin(&self, from: NodeId, header: &SnapshotHeader) -> Result<(u64, Box<dyn SnapshotSink>), ReceiveError> {
        self.begin_from(from, 0, header)
    }

    fn begin_from(
        &self,
        from: NodeId,
        data_dir: u128,
        header: &SnapshotHeader,
    ) -> Result<(u64, Box<dyn SnapshotSink>), ReceiveError> {
        let shelf = self.shelves.lock().get(&header.group).cloned();
        // `presence` is bound first, so that it is dropped last.
        let Some(Shelf { presence, directory: Some(directory), events, metrics, stager }) = shelf else {
            return Err(format!("{:#} is not here", header.group.name()).into());
        };
        let expected = FileHeader { group: header.group, id: header.id, meta: header.meta.clone() };
        let part = directory.part(&expected);
        let mut busy = self.busy.lock();
        if busy.contains_key(&part) {
            return Err("it is being received already".into());
        }
        busy.insert(part.clone(), Busy::default());
        let claim = Claim {
            part,
            expected,
            busy: self.busy.clone(),
            shelves: self.shelves.clone(),
            from,
            disk: DiskId(data_dir),
            metrics,
            progress: SnapshotProgress::of(if header.is_growing { 0 } else { header.size }),
        };
        let expected = &claim.expected;
        // Only after the check for a transfer under way. If the same leader is elected again and offers the same file,
        // this call would note the new term, and the transfer under way would end as that of a former leader.
        if !directory.is_newest(header.term) {
            drop(busy);
            return Err(OVER.into());
        }
        directory.forget_parts(|path| !busy.contains_key(path));
        drop(busy);
        directory.forget_ignored(expected);
        let (file, offset, intake) = match directory.whole(expected) {
            // The file has arrived already. The answer to that was lost, it seems.
            Some(stored) if header.is_growing || stored.size == header.size => {
                // No other transfer will be continued.
                directory.unpark(LogIndex(u64::MAX));
                let size = stored.size;
                let is_staged = directory.is_staged(&stored);
                let needed = if is_staged { 0 } else { directory.needs(expected, size).saturating_sub(size) };
                claim.make_room(&directory, &stored.path, needed)?;
                // The file was whole once, so it is only checked, not staged. If it is offered again, restoring the
                // staged state may have failed; now the state machine is restored from the file.
                (None, size, Intake::begin(Growth::of(stored), None, presence)?)
            }
            _ => {
                let (file, here, parked) = claim.go_on(&directory, header)?;
                let begin = || {
                    let growth = Growth::begin(claim.part.clone(), expected.clone());
                    growth.grows(here);
                    Intake::begin(growth, stager, presence)
                };
                (Some(file), here, parked.map_or_else(begin, Ok)?)
            }
        };
        claim.is_read_by(&intake);
        // The group may have been removed before the intake was registered, and then `call_off` has not cancelled it.
        if !self.shelves.lock().contains_key(&header.group) {
            return Err(STOPPED.into());
        }
        claim.progress.reach(offset);
        claim.metrics.incoming.lock().insert(from, claim.progress.clone());
        tracing::info!(group = %header.group.name(), %from, last = %header.meta.last, bytes = header.size, offset,
            "a snapshot arrives");
        let parking = Parking { directory: Arc::downgrade(&directory), intake: Some(intake), term: header.term };
        let header = header.clone();
        Ok((offset, Box::new(Sink { events, header, file, offset, parking, claim })))
    }
}

/// Why a transfer is refused when a newer leader also sends a snapshot.
const OVER: &str = "another leader sends a snapshot";
const STOPPED: &str = "the group has been stopped";

/// The exclusive right to write a part file, until this is dropped.
struct Claim {
    part: PathBuf,
    /// The snapshot that it will be.
    expected: FileHeader,
    busy: Arc<Mutex<BTreeMap<PathBuf, Busy>>>,
    shelves: Arc<Mutex<BTreeMap<GroupId, Shelf>>>,
    from: NodeId,
    /// The sender's.
    disk: DiskId,
    metrics: Arc<SnapshotMetrics>,
    /// In `metrics` from when the transfer begins.
    progress: Arc<SnapshotProgress>,
}

impl Claim {
    /// Opens the part file and reserves disk space for the rest of it.
    ///
    /// Returns the file, the bytes of it that have arrived already, and the parked intake that can continue with them.
    fn go_on(&self, directory: &Directory, header: &SnapshotHeader) -> std::io::Result<(File, u64, Option<Intake>)> {
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(&self.part)?;
        let mut here = file.metadata()?.len();
        // Longer than the snapshot: it cannot be a part of it.
        if here > header.size && !header.is_growing {
            file.set_len(0)?;
            here = 0;
        }
        let parked = directory.resume(&self.expected, here);
        parked.iter().for_each(|intake| self.is_read_by(intake));
        // Better no transfer than one that ends with a full disk.
        let needed = directory.needs(&self.expected, header.size).saturating_sub(here);
        let Err(error) = self.make_room(directory, &self.part, needed) else { return Ok((file, here, parked)) };
        // The part file stays if the disk has room for the rest, apart from what is reserved for other transfers: that
        // may be free again later.
        let lacks = needed.saturating_sub(parked.as_ref().map_or(0, |intake| intake.handle().staged()));
        let is_short = || Reserve::full(&self.part).and_then(|it| it.check(&self.part, lacks)).is_err();
        if here == 0 || is_short() {
            remove(&self.part);
        }
        parked.into_iter().for_each(|intake| directory.park(intake));
        Err(error)
    }

    fn is_read_by(&self, intake: &Intake) {
        if let Some(busy) = self.busy.lock().get_mut(&self.part) {
            busy.intake = Some(intake.handle());
        }
    }

    /// Reserves disk space for `bytes` more, on the disk of `path`.
    ///
    /// Space that is reserved for other transfers, or [owed](Self::owed) to state machines, does not count as free. If
    /// there is too little, files that nobody needs are removed.
    ///
    /// A snapshot that has just arrived is counted in at least one of the two sums, because `busy` stays locked.
    fn make_room(&self, directory: &Directory, path: &Path, bytes: u64) -> std::io::Result<()> {
        let has_room = || {
            let mut busy = self.busy.lock();
            // The entry exists as long as this claim does.
            let own = busy.entry(self.part.clone()).or_default();
            let before = std::mem::replace(&mut own.promised, bytes);
            let all = busy.values().map(Busy::lacks).fold(self.owed(), u64::saturating_add);
            let has_room = Reserve::full(path).and_then(|reserve| reserve.check(path, all));
            if has_room.is_err() {
                busy.entry(self.part.clone()).or_default().promised = before;
            }
            has_room
        };
        has_room().or_else(|_: std::io::Error| {
            directory.make_room(path);
            has_room()
        })
    }

    /// Bytes that state machines will write when they are restored from snapshots that have arrived, not counting this
    /// one.
    fn owed(&self) -> u64 {
        let shelves = self.shelves.lock();
        let directories: Vec<_> = shelves.values().filter_map(|shelf| shelf.directory.clone()).collect();
        drop(shelves);
        directories.iter().map(|directory| directory.owes(&self.expected)).sum()
    }

    /// Adjusts the reservation: `bytes` are still to be written, or have been staged. The number only falls, unless the
    /// snapshot turns out larger than announced; then more disk space is reserved.
    fn needs(&self, directory: &Directory, bytes: u64) -> std::io::Result<()> {
        let is_promised = self.busy.lock().get_mut(&self.part).is_some_and(|busy| {
            let is_enough = busy.promised >= bytes;
            busy.promised = bytes.min(busy.promised);
            is_enough
        });
        if is_promised { Ok(()) } else { self.make_room(directory, &self.part, bytes) }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.busy.lock().remove(&self.part);
        // A later transfer from the same node may have taken this place.
        let mut incoming = self.metrics.incoming.lock();
        if incoming.get(&self.from).is_some_and(|progress| Arc::ptr_eq(progress, &self.progress)) {
            incoming.remove(&self.from);
        }
    }
}

struct Sink {
    events: Events,
    header: SnapshotHeader,
    /// `None` when all of it is here already, under its final name.
    file: Option<File>,
    offset: u64,
    parking: Parking,
    claim: Claim,
}

/// Parks the intake if the transfer breaks off, so that the next attempt can continue with it.
struct Parking {
    /// Gone once the group is stopped.
    directory: Weak<Directory>,
    /// `None` once the whole file has arrived.
    intake: Option<Intake>,
    /// Of the leader that sends.
    term: Term,
}

impl Parking {
    fn directory(&self) -> Result<Arc<Directory>, ReceiveError> {
        self.directory.upgrade().ok_or_else(|| STOPPED.into())
    }
}

impl Drop for Parking {
    fn drop(&mut self) {
        if let (Some(intake), Some(directory)) = (self.intake.take(), self.directory.upgrade()) {
            // A newer leader began while this part was still in use, and so has left it alone. Without it the intake ends.
            if !directory.is_newest(self.term) {
                directory.forget_parts(|part| part == intake.path());
            }
            directory.park(intake);
        }
    }
}

impl SnapshotSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> Result<(), ReceiveError> {
        let Sink { header, file, offset, parking, claim, .. } = self;
        // If the group has been stopped, the part file stays, for when the group is opened again.
        let directory = parking.directory()?;
        if file.is_some() && !directory.is_newest(header.term) {
            // This part must not take up the disk space that was reserved for the newer leader's snapshot.
            remove(&claim.part);
            return Err(OVER.into());
        }
        // Removes the part file after an error. If the disk is full, the log needs the space more: without any, the
        // node could not even start again. After a sync that has failed, nobody knows what is on the disk, and the next
        // sync would succeed.
        let give_up = |_: &std::io::Error| remove(&claim.part);
        if file.is_some() {
            let length = chunk.len() as u64;
            Reserve::full(&claim.part)?.check(&claim.part, length).inspect_err(give_up)?;
            // The final size of a snapshot that is still being made is unknown, so more may have to be reserved. If
            // there is no room for it, the part file stays: the transfer may continue when there is more.
            let size = header.size.max(*offset + length);
            claim.needs(&directory, directory.needs(&claim.expected, size).saturating_sub(*offset))?;
        }
        for piece in chunk.chunks(RECEIVED_CHUNK) {
            if let Some(file) = file {
                file.write_all_at(piece, *offset).and_then(|()| file.sync_data()).inspect_err(give_up)?;
            }
            *offset += piece.len() as u64;
            claim.progress.reach(*offset);
            parking.intake.iter().for_each(|intake| intake.grows(piece.len() as u64));
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<(), ReceiveError> {
        let Sink { events, mut header, file, offset, mut parking, claim, .. } = *self;
        header.size = offset;
        claim.progress.ends_at(offset);
        if let Some(file) = file {
            file.sync_all().inspect_err(|_| remove(&claim.part))?;
        }
        let Some(intake) = parking.intake.take() else { return Err(STOPPED.into()) };
        let path = intake.path().to_owned();
        let checked = intake.finish(offset);
        // Taken only now, not before the wait: the group may have been stopped and opened again meanwhile, and then it
        // has another `Directory`.
        let directory = parking.directory()?;
        let staged = checked.inspect_err(|error| {
            // After an I/O error the file stays: it may be readable later. After any other error it is removed, and the
            // next transfer begins at the start.
            if !matches!(error, SnapshotFileError::Io { .. }) {
                directory.discard(&path);
            }
        })?;
        arrived(&directory, &events, header, &claim, staged)
    }
}

/// Registers a snapshot that has arrived and passed its checks, and reports it to the core.
fn arrived(
    directory: &Directory,
    events: &Events,
    header: SnapshotHeader,
    claim: &Claim,
    staged: Option<Staged>,
) -> Result<(), ReceiveError> {
    let id = directory.arrived(&claim.part, claim.expected.clone(), header.size, staged)?;
    count(&claim.metrics.received);
    let SnapshotHeader { term, epoch, meta, .. } = header;
    tracing::info!(group = %directory.group().name(), from = %claim.from, last = %meta.last, "a snapshot has arrived");
    let received = SnapshotReceived { from: claim.from, term, epoch, meta, id };
    events.send(SnapshotEvent::Received(received, claim.disk));
    Ok(())
}

#[cfg(test)]
mod tests;
