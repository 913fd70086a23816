//! A cluster of processes on `raft-core` alone, with UDP, plain files, restarts and snapshots. Its state is a set of
//! numbers from 0 to 255.
//!
//! Run it in three terminals, with the ids 1, 2 and 3, and type numbers. The leader answers whether each was added. A follower
//! refuses them, and names the leader. Type `?` at any server for a linearizable read. Kill and restart any of the processes.
//!
//! ```text
//! mkdir data-1
//! cargo run -p raft-core --features serde --example processes -- 1 data-1 127.0.0.1:7401 127.0.0.1:7402 127.0.0.1:7403
//! ```
//!
//! It believes every sender, writes its short log anew for each change, and sends a snapshot in one datagram. A server
//! whose folder was emptied has forgotten its votes, and must not return under its id.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "the driver does the core's I/O")]

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write as _};
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::mpsc::{Receiver, sync_channel};
use std::{fs, thread, time};

use raft_core::{
    Config, EntryKind, Envelope, Event, Input, Instant, LogId, LogIndex, Membership, NodeId, Raft, ReadOutcome,
};
use raft_core::{RecoveredLog, Segment, SendSnapshot, SnapshotId, SnapshotMeta, SnapshotReceived, Write};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Entries between two snapshots: few, so that snapshots are soon seen.
const SNAPSHOT_EVERY: u64 = 8;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;
type Numbers = BTreeSet<u8>;

#[derive(Serialize, Deserialize)]
enum Packet {
    Message(Envelope),
    Snapshot(SnapshotReceived, Numbers),
}

enum Arrival {
    Packet(Packet),
    Number(u8),
    Read,
    EndOfInput,
}

fn main() -> Result {
    run(&std::env::args().skip(1).collect::<Vec<_>>())
}

pub(crate) fn run(arguments: &[String]) -> Result {
    let [id, dir, addresses @ ..] = arguments else { return Err("usage: ID FOLDER ADDRESS...".into()) };
    let id = NodeId(id.parse()?);
    let dir = Path::new(dir);
    let mut peers = BTreeMap::new();
    for (peer, address) in (1..).map(NodeId).zip(addresses) {
        peers.insert(peer, address.parse::<SocketAddr>()?);
    }
    let socket = UdpSocket::bind(peers.get(&id).ok_or("the id has no address")?)?;
    let inbox = listen(socket.try_clone()?);
    // Errors count as lost packets: the core repeats itself.
    let send = |to, packet: Packet| socket.send_to(&postcard::to_vec(&packet).ok()?, peers.get(&to)?).ok();

    // A killed process may have renamed a file without making that durable.
    fs::File::open(dir).map_err(|error| format!("{}: {error}", dir.display()))?.sync_all()?;
    let mut log: Log = load(dir, "log")?;
    let mut snapshot: (SnapshotMeta, Numbers) = load(dir, "snapshot")?;
    let mut numbers = snapshot.1.clone();
    let founders = Membership::of_voters(peers.keys().copied());
    let recovered = log.outline.clone().into_recovered(founders, snapshot.0.last.index, Some(snapshot.0.clone()));
    let origin = time::Instant::now();
    let now = || Instant(0) + origin.elapsed();
    let seed = RandomState::new().hash_one(id);
    let mut raft = Raft::new(Config { max_append_bytes: 1000, ..Config::new(id, seed) }, recovered, now())?;

    let mut pending = Pending::default();
    let mut shown = LogIndex::ZERO;
    loop {
        let mut received = BTreeMap::new();
        let first = inbox.recv_timeout(raft.deadline().since(now())).ok();
        for arrival in first.into_iter().chain(inbox.try_iter().take(256)) {
            match arrival {
                Arrival::Packet(Packet::Message(message)) => raft.step(now(), Input::Message(message)),
                Arrival::Packet(Packet::Snapshot(header, state)) => {
                    received.insert(header.id, state);
                    raft.step(now(), Input::SnapshotReceived(header));
                }
                Arrival::Number(number) => match raft.propose(now(), &[[number]]) {
                    Ok(proposed) => pending.numbers.push((LogId::new(proposed.term, proposed.first), number)),
                    Err(refusal) => println!("{refusal:?}"),
                },
                Arrival::Read => _ = raft.read_index(now()).inspect_err(|refusal| println!("{refusal:?}")),
                Arrival::EndOfInput => return Ok(()),
            }
        }
        raft.step(now(), Input::Wake);
        while raft.has_output() {
            let output = raft.take_output();
            if output.events.iter().any(|event| matches!(event, Event::CommittedConflict { .. })) {
                return Err("the leader has another history".into());
            }
            for message in output.messages {
                send(message.to, Packet::Message(message));
            }
            for SendSnapshot { to, term, epoch, .. } in output.snapshots {
                let (meta, state) = snapshot.clone();
                let last = meta.last;
                let header = SnapshotReceived { from: id, term, epoch, meta, id: SnapshotId(last.index.0) };
                send(to, Packet::Snapshot(header, state));
                // If it is lost on the way, the follower rejects the next entries, and the core asks again.
                raft.step(now(), Input::SnapshotSent { to, epoch, last: Some(last) });
            }
            if let Some(write) = output.write {
                log.change(&write)?;
                store(dir, "log", &log)?;
                raft.step(now(), Input::Persisted(write.seq));
            }
            for fetch in output.fetches {
                let holder = log.segments.iter().find(|segment| segment.get(fetch.first).is_some());
                let wanted = holder.and_then(|segment| segment.slice(fetch.first, fetch.last));
                let entries = wanted.map_or_default(|segment| segment.prefix(fetch.max_bytes).into());
                raft.step(now(), Input::Fetched { id: fetch.id, entries });
            }
            if let Some(last) = output.apply.iter().last() {
                let commands = output.apply.iter().filter(|entry| entry.kind == EntryKind::Command);
                numbers.extend(commands.flat_map(|entry| entry.payload));
                output.apply.iter().for_each(|entry| pending.applied(entry.id()));
                raft.step(now(), Input::Applied(last.index));
                if last.index - snapshot.0.last.index >= SNAPSHOT_EVERY {
                    let membership = raft.membership_at(last.index).ok_or("no membership")?.clone();
                    snapshot = (SnapshotMeta { last: last.id(), membership }, numbers.clone());
                    store(dir, "snapshot", &snapshot)?;
                    raft.compact(last.index);
                }
            }
            if let Some(restore) = output.restore {
                numbers = received.remove(&restore.id).ok_or("no such snapshot")?;
                pending.restored(restore.meta.last.index);
                snapshot = (restore.meta, numbers.clone());
                store(dir, "snapshot", &snapshot)?;
                raft.step(now(), Input::Restored(restore.id));
                println!("took over a snapshot");
            }
            pending.answer_reads(output.reads, raft.applied_index(), &numbers);
        }
        if raft.applied_index() > shown {
            shown = raft.applied_index();
            println!("after entry {shown}: {numbers:?}");
        }
    }
}

/// The requests that wait for an answer.
#[derive(Default)]
struct Pending {
    /// The numbers that were proposed here, with their entries.
    numbers: Vec<(LogId, u8)>,
    /// For each confirmed read, the entry that must be applied first.
    reads: Vec<LogIndex>,
}

impl Pending {
    /// An entry decides the proposal with its index, and all proposals of earlier terms: those can no longer follow it.
    fn applied(&mut self, entry: LogId) {
        for (at, number) in self.numbers.extract_if(.., |(at, _)| at.index == entry.index || at.term < entry.term) {
            println!("{number} was {}", if at == entry { "added" } else { "overwritten by another leader" });
        }
    }

    /// A snapshot does not tell which entries it contains.
    fn restored(&mut self, last: LogIndex) {
        for (_, number) in self.numbers.extract_if(.., |(at, _)| at.index <= last) {
            println!("the outcome for {number} is unknown");
        }
    }

    fn answer_reads(&mut self, outcomes: Vec<ReadOutcome>, applied: LogIndex, numbers: &Numbers) {
        for outcome in outcomes {
            match outcome {
                ReadOutcome::Ready { index, .. } => self.reads.push(index),
                ReadOutcome::Lost { .. } => println!("no leader has confirmed the read"),
            }
        }
        self.reads.extract_if(.., |index| *index <= applied).for_each(|_| println!("read: {numbers:?}"));
    }
}

/// Reads the socket and the standard input, each on a thread.
fn listen(socket: UdpSocket) -> Receiver<Arrival> {
    let (packets, inbox) = sync_channel(256);
    let lines = packets.clone();
    thread::spawn(move || {
        let parse = |line: String| match line.as_str() {
            "?" => Some(Arrival::Read),
            number => number.parse().map(Arrival::Number).inspect_err(|error| println!("{error}")).ok(),
        };
        let typed = io::stdin().lines().map_while(io::Result::ok).filter_map(parse);
        typed.chain([Arrival::EndOfInput]).try_for_each(|arrival| lines.send(arrival)).ok()
    });
    thread::spawn(move || {
        let mut buffer = [0; 8192];
        while let Ok(size) = socket.recv(&mut buffer) {
            // Deserialising checks the bytes. What fails is dropped.
            let _ = postcard::from_bytes(&buffer[..size]).map(|packet| packets.send(Arrival::Packet(packet)));
        }
    });
    inbox
}

/// The contents of the file `log`.
#[derive(Default, Serialize, Deserialize)]
struct Log {
    outline: RecoveredLog,
    segments: Vec<Segment>,
}

impl Log {
    fn change(&mut self, write: &Write) -> Result {
        if self.outline.advance(write)? {
            self.segments.clear();
        }
        let first = self.outline.log_start.index.next();
        let last = write.truncate_from.map_or(LogIndex::MAX, LogIndex::prev);
        self.segments = self.segments.iter().filter_map(|segment| segment.slice(first, last)).collect();
        self.segments.extend_from_slice(write.entries.segments());
        Ok(())
    }
}

fn load<T: Default + DeserializeOwned>(dir: &Path, name: &str) -> Result<T> {
    match fs::read(dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        bytes => Ok(postcard::from_bytes(&bytes?).map_err(|_| format!("the file `{name}` is damaged"))?),
    }
}

/// Replaces a file durably. A crash leaves the old file or the new one.
fn store(dir: &Path, name: &str, value: &impl Serialize) -> Result {
    let mut file = fs::File::create(dir.join("new"))?;
    file.write_all(&postcard::to_vec(value)?)?;
    file.sync_all()?;
    fs::rename(dir.join("new"), dir.join(name))?;
    Ok(fs::File::open(dir)?.sync_all()?)
}
