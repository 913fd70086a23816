//! Sessions around a state machine that keeps nothing on a disk.

use std::io::{self, Read, Write};

use bytes::BytesMut;
use raft_core::{Entries, EntryKind, EntryRef, LogIndex, Segment, SnapshotMeta};

use super::envelope::{MARK, command_of, encode};
use super::{SessionLimits, Sessions};
use crate::state_machine::{Cut, Replies, RestoreError, StateMachine, Work};

/// Gives sessions to a state machine: what a [`Session`](super::Session) proposes takes effect once, however often it arrives.
///
/// The machine sees its own commands, each in a batch of its own, and no-ops in place of copies. Queries go to it as they are, and so does what is proposed
/// without a session. The table of the sessions is part of the snapshots, and these are not [staged](StateMachine::stager).
///
/// A machine that has a log and snapshots already can be wrapped, too. Both are as they would be without, until the first session is opened: by then it must be
/// wrapped on all nodes.
#[derive(Debug)]
pub struct Once<M> {
    machine: M,
    sessions: Sessions<Vec<u8>>,
    /// The reply to the last command. Reused, to save allocations.
    reply: Replies,
}

impl<M: StateMachine> Once<M> {
    /// Sessions for this machine, with the default [limits](SessionLimits).
    ///
    /// # Panics
    /// When the machine has [durable](StateMachine::durable) state of its own: it has to store the [`Sessions`] together with that, or a restart would forget
    /// them.
    pub fn new(machine: M) -> Self {
        Self::with_limits(machine, SessionLimits::default())
    }

    /// Sessions for this machine, with these limits.
    ///
    /// # Panics
    /// Like [`new`](Self::new).
    pub fn with_limits(mut machine: M, limits: SessionLimits) -> Self {
        let is_blank = machine.durable().is_none() && machine.applied() == LogIndex::ZERO;
        assert!(is_blank, "a machine with durable state has to keep the sessions there itself");
        Once { machine, sessions: Sessions::new(limits), reply: Replies::default() }
    }
}

/// Gives the machine one entry, and returns its reply.
fn feed<M: StateMachine>(
    machine: &mut M,
    reply: &mut Replies,
    entry: &EntryRef<'_>,
    kind: EntryKind,
    payload: &[u8],
) -> Result<Vec<u8>, M::Error> {
    // The payload came out of a larger entry.
    let entry = Segment::pack(entry.index, entry.term, kind, &[payload]).expect("one entry of less than 4 GiB");
    reply.reset(true);
    machine.apply(&entry.into(), reply)?;
    if kind == EntryKind::Command && reply.len() != 1 {
        let replies = reply.len();
        tracing::error!(
            replies,
            "the state machine has not pushed one reply for a command: the client gets a wrong one"
        );
    }
    Ok(reply.get(0).unwrap_or_default().to_vec())
}

/// The machine's own command in this entry, if there is one.
fn command_in<'a>(entry: &EntryRef<'a>) -> Option<&'a [u8]> {
    if entry.kind != EntryKind::Command {
        return None;
    }
    command_of(entry.payload)
}

impl<M: StateMachine> StateMachine for Once<M> {
    type Error = M::Error;

    fn applied(&self) -> LogIndex {
        self.machine.applied()
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), M::Error> {
        let Once { machine, sessions, reply } = self;
        for entry in entries.iter() {
            if entry.kind == EntryKind::Command {
                sessions.apply(&entry, replies, |command| feed(machine, reply, &entry, entry.kind, command))?;
                if machine.applied() < entry.index {
                    feed(machine, reply, &entry, EntryKind::NoOp, &[])?;
                }
            } else {
                feed(machine, reply, &entry, entry.kind, entry.payload)?;
            }
        }
        sessions.forget_changes();
        Ok(())
    }

    /// Asks the machine about its own commands, without their envelopes. `false` for a batch that contains anything
    /// else, which is rare: to open a session may take a look at all sessions.
    fn is_prompt(&self, work: Work<'_>) -> bool {
        let Work::Apply(entries) = work else { return self.machine.is_prompt(work) };
        let Some(first) = entries.iter().next() else { return false };
        let is_prompt = |commands: &[&[u8]]| {
            let commands = Segment::pack(first.index, first.term, EntryKind::Command, commands);
            commands.is_some_and(|commands| self.machine.is_prompt(Work::Apply(&commands.into())))
        };
        // The first command is asked about alone: most machines give the same answer for all commands, and a `false`
        // then costs no copy of the batch.
        if !command_in(&first).is_some_and(|command| is_prompt(&[command])) {
            return false;
        }
        let all = || entries.iter().map(|entry| command_in(&entry)).collect::<Option<Vec<_>>>();
        entries.len() == 1 || all().is_some_and(|all| is_prompt(&all))
    }

    fn query_promptly(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<bool, M::Error> {
        self.machine.query_promptly(query, answer)
    }

    fn prefetch(&self, queries: &[&[u8]]) {
        self.machine.prefetch(queries);
    }

    fn set_catching_up(&mut self, is_catching_up: bool) {
        self.machine.set_catching_up(is_catching_up);
    }

    fn can_cut(&mut self) -> Result<bool, M::Error> {
        self.machine.can_cut()
    }

    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, M::Error> {
        let cut = self.machine.cut()?;
        let (any, sessions) = (!self.sessions.open.is_empty(), self.sessions.encode_table(&[]));
        Ok(cut.map(|machine| Box::new(OnceCut { any, sessions, machine }) as Box<dyn Cut>))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<M::Error>> {
        let (sessions, _, mut data) = Sessions::read_table(self.sessions.limits, data)?;
        self.machine.restore(meta, &mut data)?;
        self.sessions = sessions;
        Ok(())
    }

    fn query(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<(), M::Error> {
        self.machine.query(query, answer)
    }
}

/// A snapshot: the mark, the length of the sessions (u64, big-endian), the sessions, and the machine's own state.
///
/// Without any session it is only the machine's state, unless that begins with the mark.
struct OnceCut {
    any: bool,
    sessions: Vec<u8>,
    machine: Box<dyn Cut>,
}

impl Cut for OnceCut {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        let OnceCut { any, sessions, machine } = *self;
        if any {
            out.write_all(&sessions)?;
            return machine.write_to(out);
        }
        let mut plain = Plain { out, sessions, head: Some(Vec::new()) };
        machine.write_to(&mut plain)?;
        plain.out.write_all(&plain.head.unwrap_or_default())
    }
}

/// The table of sessions at the head of a snapshot.
#[doc(hidden)]
impl Sessions<Vec<u8>> {
    /// The `appendix` is the machine's own. Every release reads a table that has one, and those up to 0.4.0 skip it.
    pub fn encode_table(&self, appendix: &[u8]) -> Vec<u8> {
        let table = encode(&self.open, Vec::new());
        [&MARK[..], &((table.len() + appendix.len()) as u64).to_be_bytes(), &table, appendix].concat()
    }

    /// Returns the sessions, all of which count as changed, the appendix, and the rest of the snapshot.
    ///
    /// # Errors
    /// The table cannot be read or decoded.
    pub fn read_table(limits: SessionLimits, data: &mut dyn Read) -> io::Result<(Self, Vec<u8>, impl Read)> {
        let mut appendix = Vec::new();
        let (mut head, mut sessions) = (Vec::new(), Sessions::new(limits));
        data.take(MARK.len() as u64).read_to_end(&mut head)?;
        if head == MARK {
            let (mut length, mut bytes) = ([0; 8], Vec::new());
            data.read_exact(&mut length)?;
            data.take(u64::from_be_bytes(length)).read_to_end(&mut bytes)?;
            let damaged =
                |e| io::Error::new(io::ErrorKind::InvalidData, format!("the sessions cannot be decoded: {e:?}"));
            let (open, rest) = postcard::take_from_bytes(&bytes).map_err(damaged)?;
            sessions.open = open;
            appendix = rest.to_vec();
            sessions.changed = sessions.open.keys().copied().collect();
            head.clear();
        }
        Ok((sessions, appendix, io::Cursor::new(head).chain(data)))
    }

    /// In place of [`take_changed`](Self::take_changed), for a machine that does not store its sessions one by one.
    pub fn forget_changes(&mut self) {
        self.changed.clear();
    }
}

/// Writes the machine's state into a snapshot without sessions.
///
/// The state may begin with the mark, if it holds a client's command, and would be taken for sessions: then an empty
/// table of sessions is written first.
struct Plain<'a> {
    out: &'a mut dyn Write,
    sessions: Vec<u8>,
    /// The first bytes of the state, until there are enough to compare them with the mark; then `None`.
    head: Option<Vec<u8>>,
}

impl Write for Plain<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(head) = &mut self.head else { return self.out.write(bytes) };
        let taken = bytes.len().min(MARK.len() - head.len());
        head.extend_from_slice(&bytes[..taken]);
        if let Some(head) = self.head.take_if(|head| head.len() == MARK.len()) {
            if head == MARK {
                self.out.write_all(&self.sessions)?;
            }
            self.out.write_all(&head)?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests;
