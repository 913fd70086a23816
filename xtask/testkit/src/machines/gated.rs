//! A state machine whose calls a test can observe, block or fail.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::BytesMut;
use parking_lot::Mutex;
use raft_core::{Entries, EntryKind, LogIndex, SnapshotMeta};
use raft_node_api::{Cut, Replies, RestoreError, Stager, StateMachine, Work};

use super::{Counter, Gate};

/// Wraps a state machine, and passes a [`Gate`] of its [`Probe`] before each call.
#[derive(Debug)]
pub struct Gated<M = Counter> {
    inner: M,
    probe: Arc<Probe>,
    is_prompt: bool,
    is_durable: bool,
    stager: Option<Arc<dyn Stager>>,
    fault: Option<(Vec<u8>, Fault)>,
}

/// What a [`Gated`] machine does with a batch of entries that contains a certain command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Returns an error with the text "as asked".
    Error,
    /// Panics with the text "as asked".
    Panic,
    /// Applies the batch, but omits the reply to that command.
    NoReply,
}

/// The test's end of a [`Gated`] machine.
#[derive(Debug, Default)]
pub struct Probe {
    /// Before the machine reports its applied index, which it first does when its group is opened. It cannot fail.
    pub opening: Gate,
    /// Before a batch of entries is applied.
    pub applying: Gate,
    /// Before a query is answered.
    pub querying: Gate,
    /// Before a snapshot is written, on the thread that writes it.
    pub writing: Gate,
    /// Before a snapshot is restored.
    pub restoring: Gate,
    /// When the machine is dropped. It cannot fail.
    pub dropping: Gate,
    record: Mutex<Record>,
}

#[derive(Debug, Default)]
struct Record {
    applied: LogIndex,
    entries: u64,
    restores: u64,
    catching_up: Vec<bool>,
}

impl Probe {
    /// The machine's applied index. Unlike a request to the node, this wakes nothing.
    pub fn applied(&self) -> LogIndex {
        self.record.lock().applied
    }

    /// How many entries the machine has applied, of any kind.
    pub fn entries(&self) -> u64 {
        self.record.lock().entries
    }

    /// How many snapshots the machine has restored completely.
    pub fn restores(&self) -> u64 {
        self.record.lock().restores
    }

    /// The argument of each call of [`StateMachine::set_catching_up`].
    pub fn catching_up(&self) -> Vec<bool> {
        self.record.lock().catching_up.clone()
    }
}

impl Gated {
    /// A gated [`Counter`].
    pub fn counter() -> Gated {
        Gated::new(Counter::default())
    }
}

impl<M> Gated<M> {
    /// All gates are open.
    pub fn new(inner: M) -> Self {
        Gated { inner, probe: Arc::default(), is_prompt: false, is_durable: false, stager: None, fault: None }
    }

    /// The gates, and what the machine has done.
    pub fn probe(&self) -> Arc<Probe> {
        self.probe.clone()
    }

    /// Claims that all its work is [prompt](StateMachine::is_prompt), so that the node's loop may do it.
    #[must_use]
    pub fn prompt(mut self) -> Self {
        self.is_prompt = true;
        self
    }

    /// Claims that all it has applied is [durable](StateMachine::durable).
    #[must_use]
    pub fn on_disk(mut self) -> Self {
        self.is_durable = true;
        self
    }

    /// Offers this [stager](StateMachine::stager), but does not implement `restore_staged`.
    #[must_use]
    pub fn with_stager(mut self, stager: Arc<dyn Stager>) -> Self {
        self.stager = Some(stager);
        self
    }

    /// Has a `fault` whenever it applies this command.
    #[must_use]
    pub fn with_fault(mut self, command: impl Into<Vec<u8>>, fault: Fault) -> Self {
        self.fault = Some((command.into(), fault));
        self
    }
}

impl<M: StateMachine<Error = io::Error>> StateMachine for Gated<M> {
    type Error = io::Error;

    fn applied(&self) -> LogIndex {
        let _ = self.probe.opening.pass();
        self.inner.applied()
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> io::Result<()> {
        self.probe.applying.pass()?;
        let commands = || entries.iter().filter(|entry| entry.kind == EntryKind::Command).map(|entry| entry.payload);
        match self.fault.as_ref().filter(|(faulty, _)| commands().any(|command| command == faulty)) {
            None => self.inner.apply(entries, replies)?,
            Some((_, Fault::Error)) => return Err(io::Error::other("as asked")),
            Some((_, Fault::Panic)) => panic!("as asked"),
            Some((faulty, Fault::NoReply)) => {
                let mut all = Replies::new(true);
                self.inner.apply(entries, &mut all)?;
                for (n, _) in commands().enumerate().filter(|(_, command)| command != faulty) {
                    replies.push(all.get(n).expect("a reply for each command"));
                }
            }
        }
        let mut record = self.probe.record.lock();
        record.entries += entries.iter().count() as u64;
        record.applied = self.inner.applied();
        Ok(())
    }

    fn query(&mut self, query: &[u8], answer: &mut BytesMut) -> io::Result<()> {
        self.probe.querying.pass()?;
        self.inner.query(query, answer)
    }

    fn is_prompt(&self, _: Work<'_>) -> bool {
        self.is_prompt
    }

    fn set_catching_up(&mut self, is_catching_up: bool) {
        self.probe.record.lock().catching_up.push(is_catching_up);
    }

    fn durable(&mut self) -> Option<LogIndex> {
        self.is_durable.then(|| self.inner.applied())
    }

    fn cut(&mut self) -> io::Result<Option<Box<dyn Cut>>> {
        let Some(inner) = self.inner.cut()? else { return Ok(None) };
        Ok(Some(Box::new(GatedCut { inner, gate: self.probe.writing.clone() })))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<io::Error>> {
        self.probe.restoring.pass().map_err(RestoreError::Machine)?;
        self.inner.restore(meta, data)?;
        let mut record = self.probe.record.lock();
        record.restores += 1;
        record.applied = self.inner.applied();
        Ok(())
    }

    fn stager(&self) -> Option<Arc<dyn Stager>> {
        self.stager.clone()
    }
}

impl<M> Drop for Gated<M> {
    fn drop(&mut self) {
        let _ = self.probe.dropping.pass();
    }
}

struct GatedCut {
    inner: Box<dyn Cut>,
    gate: Gate,
}

impl Cut for GatedCut {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        self.gate.pass()?;
        self.inner.write_to(out)
    }
}
