//! A model of a database, which fails at a chosen call, and loses what was not synced when the power fails.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use raft_core::{LogId, Membership, NodeId, Segment, Term};
use raft_node_api::sessions::{Route, Session};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::application::disk::{DiskApp, OnDisk, Record, SnapshotWriter};

#[cfg(target_os = "linux")]
mod fairness;
mod quick;

#[derive(Clone, Debug, Default)]
struct Tables {
    /// Every command that has taken effect, in order.
    journal: Vec<u8>,
    records: BTreeMap<u32, Vec<u8>>,
}

#[derive(Default)]
struct Disk {
    synced: Tables,
    /// The tables after each commit since the last sync.
    unsynced: Vec<Tables>,
    /// Each call has two steps, before and after its effect.
    steps: usize,
    fails_at: Vec<usize>,
    has_undone_a_transaction: bool,
}

impl Disk {
    fn committed(&self) -> Tables {
        self.unsynced.last().unwrap_or(&self.synced).clone()
    }

    fn step(&mut self) -> Result<(), AppError> {
        self.steps += 1;
        if self.fails_at.contains(&self.steps) { Err("no space left on device".into()) } else { Ok(()) }
    }

    fn call(&mut self, effect: impl FnOnce(&mut Disk)) -> Result<(), AppError> {
        self.step()?;
        effect(self);
        self.step()
    }
}

struct Journal<const VERSION: u32> {
    disk: Arc<Mutex<Disk>>,
    transaction: Option<Tables>,
}

impl<const VERSION: u32> DiskApp for Journal<VERSION> {
    type Command = u8;
    type Reply = usize;
    const VERSION: u32 = VERSION;

    fn begin(&mut self) -> Result<(), AppError> {
        assert!(self.transaction.is_none(), "a transaction is under way");
        self.disk.lock().call(|disk| self.transaction = Some(disk.committed()))
    }

    fn apply(&mut self, _: LogIndex, command: u8) -> Result<usize, AppError> {
        let journal = &mut self.transaction.as_mut().unwrap().journal;
        self.disk.lock().call(|_| journal.push(command)).map(|()| journal.len())
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        let mut tables = self.transaction.take().unwrap();
        tables.records.extend(records.iter().cloned());
        self.disk.lock().call(|disk| disk.unsynced.push(tables))
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        Ok(self.disk.lock().committed().records.into_iter().collect())
    }

    fn sync(&mut self) -> Result<(), AppError> {
        self.disk.lock().call(|disk| (disk.synced, disk.unsynced) = (disk.committed(), Vec::new()))
    }

    fn snapshot(&self) -> Result<SnapshotWriter, AppError> {
        let journal = self.disk.lock().committed().journal;
        Ok(Box::new(move |out| Ok(out.write_all(&journal)?)))
    }

    /// Fails, and takes a transaction that is under way with it.
    fn checksum(&self) -> Result<Option<u64>, AppError> {
        self.disk.lock().has_undone_a_transaction |= self.transaction.is_some();
        Err("no space left for sorting".into())
    }

    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError> {
        let mut journal = Vec::new();
        data.read_to_end(&mut journal)?;
        self.disk.lock().call(|_| self.transaction.as_mut().unwrap().journal = journal)
    }
}

type Node<const VERSION: u32> = Machine<OnDisk<Journal<VERSION>>>;

fn open<const VERSION: u32>(disk: &Arc<Mutex<Disk>>) -> Result<Node<VERSION>, StartError> {
    Machine::alone(OnDisk::new(Journal { disk: disk.clone(), transaction: None }, None))
}

/// Applies the entries of `log` after the machine's last one, up to the index `end`. Returns the replies.
fn apply(machine: &mut impl StateMachine<Error = Failure>, log: &[Bytes], end: usize) -> Result<Vec<Vec<u8>>, Failure> {
    let (first, mut replies) = (machine.applied().next(), Replies::new(true));
    let entries = Segment::pack(first, Term(1), EntryKind::Command, &log[first.0 as usize - 1..end]).unwrap();
    machine.apply(&entries.into(), &mut replies)?;
    Ok((0..replies.len()).map(|n| replies.get(n).unwrap().to_vec()).collect())
}

fn meta(index: usize) -> SnapshotMeta {
    SnapshotMeta { last: LogId::new(Term(1), LogIndex(index as u64)), membership: Membership::of_voters([NodeId(1)]) }
}

/// What a node that never fails has seen and done.
#[derive(Default)]
struct History {
    log: Vec<Bytes>,
    replies: Vec<Vec<u8>>,
    /// After each entry.
    snapshots: Vec<Vec<u8>>,
    /// The commands, each once.
    journal: Vec<u8>,
}

struct Leader(Mutex<(Node<1>, History)>);

impl Route for Leader {
    type Error = Infallible;

    #[expect(clippy::unused_async_trait_impl, reason = "the command takes effect only when the future is polled")]
    async fn send(&self, command: Bytes) -> Result<Bytes, Infallible> {
        let (machine, history) = &mut *self.0.lock();
        history.log.push(command);
        let reply = apply(machine, &history.log, history.log.len()).unwrap().remove(0);
        let mut snapshot = Vec::new();
        machine.cut().unwrap().unwrap().write_to(&mut snapshot).unwrap();
        history.snapshots.push(snapshot);
        history.replies.push(reply.clone());
        Ok(reply.into())
    }
}

fn done<T, E: std::fmt::Debug>(call: impl Future<Output = Result<T, E>>) -> T {
    call.now_or_never().unwrap().unwrap()
}

/// Sessions begin and end, and repeat their commands. Checksums are asked for. Half way, version 1 becomes required.
fn history(random: &mut StdRng) -> History {
    let leader = Leader(Mutex::new((open(&Arc::default()).unwrap(), History::default())));
    let mut sessions = Vec::new();
    for command in 0..20 {
        if command == 10 {
            done(leader.send(Entry::require_version(1)));
        }
        if random.random_ratio(1, 6) {
            done(leader.send(Entry::checksum(0)));
        }
        if sessions.is_empty() || random.random_ratio(1, 4) {
            sessions.push(done(Session::open(&leader)));
        }
        let which = random.random_range(..sessions.len());
        done(sessions[which].propose(&leader, &format::encode(format::COMMAND, &command).unwrap()));
        leader.0.lock().1.journal.push(command);
        let which = random.random_range(..sessions.len());
        if random.random_ratio(1, 5) {
            done(sessions.swap_remove(which).end(&leader));
        } else {
            // It is refused if the session has had no command yet.
            let _ = sessions[which].retry(&leader).now_or_never();
        }
    }
    leader.0.into_inner().1
}

/// What a node's log knows, which survives any crash.
#[derive(Default)]
struct Log {
    /// The entries up to this one are gone.
    start: LogIndex,
    restored: Option<SnapshotMeta>,
}

/// One life of a node, in which it does as the runtime would. Returns when it has applied everything, or has failed.
fn live(disk: &Arc<Mutex<Disk>>, log: &mut Log, history: &History, random: &mut StdRng) -> Result<(), String> {
    let mut machine = open::<1>(disk).map_err(|error| error.to_string())?;
    assert!(machine.applied() >= log.start, "entries are lost that the log has forgotten");
    assert!(machine.restored().map(|meta| meta.last) >= log.restored.as_ref().map(|meta| meta.last));
    loop {
        log.start = log.start.max(machine.durable().unwrap());
        let applied = machine.applied().0 as usize;
        if applied == history.log.len() {
            assert_eq!(machine.progress.required_version, 1);
            return Ok(());
        }
        let end = history.log.len().min(applied + random.random_range(1..6));
        match random.random_range(0..8) {
            0 => machine.persist().map_err(|error| error.to_string())?,
            1 => {
                machine.restore(&meta(end), &mut &history.snapshots[end - 1][..]).map_err(|error| error.to_string())?;
                *log = Log { start: LogIndex(end as u64), restored: Some(meta(end)) };
            }
            _ => {
                let replies = apply(&mut machine, &history.log, end);
                assert_eq!(replies.is_ok(), machine.state.read().is_some(), "readers must not see half a batch");
                assert_eq!(replies.map_err(|error| error.to_string())?, history.replies[applied..end]);
            }
        }
    }
}

/// Runs a node that fails at these steps. Returns the number of steps.
fn run(seed: u64, history: &History, fails_at: &[usize]) -> usize {
    let disk = Arc::new(Mutex::new(Disk { fails_at: fails_at.to_vec(), ..Disk::default() }));
    let (mut log, mut random) = (Log::default(), StdRng::seed_from_u64(seed));
    while let Err(why) = live(&disk, &mut log, history, &mut random) {
        assert!(why.contains("no space left on device") && why.contains("Nothing is lost"), "{why}");
        if random.random() {
            // The power fails.
            let unsynced = &mut disk.lock().unsynced;
            unsynced.truncate(random.random_range(0..=unsynced.len()));
        }
    }
    let disk = disk.lock();
    assert_eq!(disk.committed().journal, history.journal, "seed {seed}, failures at {fails_at:?}");
    assert!(!disk.has_undone_a_transaction, "a checksum was computed within a transaction");
    disk.steps
}

#[test]
fn each_command_takes_effect_once_wherever_a_durable_machine_stops() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let history = history(&mut random);
        for step in 1..=run(seed, &history, &[]) {
            // The second failure comes soon after the restart, when little is synced.
            run(seed, &history, &[step, step + random.random_range(1..12)]);
        }
    }
}

#[test]
fn an_application_that_is_too_old_says_so_and_changes_nothing() {
    let history = history(&mut StdRng::seed_from_u64(0));
    let (end, disk) = (history.log.len(), Arc::<Mutex<Disk>>::default());
    let is_too_old =
        |why: String| why.contains("requires version 1 of the application, but this program has version 0");
    assert!(is_too_old(apply(&mut open::<0>(&disk).unwrap(), &history.log, end).unwrap_err().to_string()));
    let restored = open::<0>(&disk).unwrap().restore(&meta(end), &mut &history.snapshots[end - 1][..]);
    assert!(is_too_old(restored.unwrap_err().to_string()));
    assert!(history.journal[..10].starts_with(&disk.lock().committed().journal), "it has passed the entry");

    apply(&mut open::<1>(&disk).unwrap(), &history.log, end).unwrap();
    assert!(open::<0>(&disk).is_err_and(|error| is_too_old(error.to_string())));
    assert_eq!(disk.lock().committed().journal, history.journal);
}

#[test]
fn a_database_that_has_lost_a_record_is_damaged() {
    let (history, disk) = (history(&mut StdRng::seed_from_u64(0)), Arc::<Mutex<Disk>>::default());
    apply(&mut open::<1>(&disk).unwrap(), &history.log, history.log.len()).unwrap();
    disk.lock().unsynced.last_mut().unwrap().records.remove(&1);
    assert!(open::<1>(&disk).is_err_and(|error| error.is_damage()));
}
