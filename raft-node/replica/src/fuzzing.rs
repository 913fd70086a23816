//! The fuzz target for the commands, snapshots and replies of the typed layer. `raft_node::fuzzing` lists it.

use std::collections::BTreeMap;

use raft_core::{EntryKind, LogId, LogIndex, Membership, Segment, SnapshotMeta, Term};
use raft_node_api::{Replies, StateMachine};
use raft_node_remote::wire::{self, Submission};
use serde::{Deserialize, Serialize};

use super::machine::Machine;
use crate::application::app::App;
use crate::application::{format, records};
use crate::port::clients;

/// An application with many kinds of types.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Notes {
    #[serde(default)]
    notes: BTreeMap<String, Note>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Note {
    Empty,
    Number(i64),
    Pair(char, Option<bool>),
    Blob(#[serde(with = "serde_bytes")] Vec<u8>),
    Folder { notes: Vec<Note> },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Clear,
    Put { name: String, note: Note },
}

impl App for Notes {
    type Command = Command;
    type Reply = Option<Note>;

    fn apply(&mut self, command: Command) -> Option<Note> {
        match command {
            Command::Clear => std::mem::take(&mut self.notes).into_values().next(),
            Command::Put { name, note } => self.notes.insert(name, note),
        }
    }
}

fn machine() -> Machine<Notes> {
    Machine::alone(Notes::default()).expect("it has no disk")
}

fn restore(machine: &mut Machine<Notes>, mut snapshot: &[u8], index: LogIndex) -> bool {
    let meta = SnapshotMeta { last: LogId::new(Term(1), index), membership: Membership::default() };
    machine.restore(&meta, &mut snapshot).is_ok()
}

fn cut(machine: &mut Machine<Notes>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let cut = machine.cut().expect("it works").expect("it has snapshots");
    cut.write_to(&mut bytes).expect("memory can be written");
    bytes
}

/// Takes the bytes as a client's write and as its query. A command that the leader would take from a client must be one that
/// every node decodes. Returns whether they are either.
fn from_client(data: &[u8]) -> bool {
    let submission = Submission::decode(data);
    if let Some(submission) = submission {
        assert_eq!(submission.encode(), data);
    }
    let normalised = clients::normalise::<Notes>(submission.map_or(data, |submission| submission.command));
    match &normalised {
        Ok((command, bytes)) => {
            assert_eq!(clients::check::<Notes>(bytes), Ok(()));
            assert_eq!(format::decode(format::COMMAND, &bytes[..]).as_ref(), Ok(command));
        }
        Err(why) => assert!(!why.to_string().contains(char::is_control), "not safe to print: {why:?}"),
    }
    normalised.is_ok() || wire::decode_untrusted::<Note>(wire::QUERY, data).is_ok()
}

/// The bytes are taken as a client's call, as a snapshot, as records, as a reply and as a command. A refused snapshot must change nothing, a command that a
/// leader would admit must not stop the node, and every state must come back from its own snapshot.
pub fn typed(data: &[u8]) -> bool {
    let mut node = machine();
    let blank = cut(&mut node);
    let is_snapshot = restore(&mut node, data, LogIndex(100));
    assert!(is_snapshot || cut(&mut node) == blank, "a refused snapshot has changed the state");

    let reply = format::decode_outcome::<Option<Note>>(data);
    if let Ok((index, note)) = &reply {
        assert_eq!(format::decode_outcome(&format::encode_reply(*index, note)), reply);
    }

    let command = clients::check::<Notes>(data);
    let entries =
        Segment::pack(node.applied().next(), Term(1), EntryKind::Command, &[data, data]).expect("there are two");
    let applied = node.apply(&entries.into(), &mut Replies::new(true));
    let has_stopped = applied.is_err();
    match &command {
        Err(why) => assert!(!why.contains(char::is_control), "not safe to print: {why:?}"),
        Ok(()) => applied.expect("a leader admits it"),
    }

    if !has_stopped {
        let snapshot = cut(&mut node);
        let mut other = machine();
        assert!(restore(&mut other, &snapshot, node.applied()), "its own snapshot is refused");
        assert_eq!(cut(&mut other), snapshot);
    }
    let is_record = records::load(vec![(0, data.to_vec()), (1, data.to_vec())]).is_ok();
    from_client(data) || is_snapshot || is_record || reply.is_ok() || command.is_ok()
}
