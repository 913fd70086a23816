//! What the node's loop may apply itself.

use std::assert_matches;
use std::cell::Cell;

use raft_node_api::sessions::Envelope;
use serde::{Deserialize, Deserializer, Serialize};

use super::*;
use crate::App;

thread_local! {
    static DECODED: Cell<usize> = const { Cell::new(0) };
}

#[derive(Serialize, Deserialize)]
enum Kind {
    Quick(String),
    Slow,
    Panic,
}

/// Counts in [`DECODED`].
#[derive(Serialize)]
struct Command(Kind);

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(decoder: D) -> Result<Self, D::Error> {
        DECODED.set(DECODED.get() + 1);
        Kind::deserialize(decoder).map(Command)
    }
}

const DEADLINE: Duration = Duration::from_secs(10);

/// Counts its commands.
#[derive(Serialize, Deserialize)]
struct Count(usize);

impl App for Count {
    type Command = Command;
    type Reply = ();
    const USES_TIME: bool = true;

    fn is_quick(command: &Command) -> bool {
        !matches!(command.0, Kind::Slow)
    }

    fn apply(&mut self, command: Command) {
        assert!(!matches!(command.0, Kind::Panic), "on purpose");
        self.0 += 1;
    }

    fn next_deadline(&self) -> Option<Duration> {
        Some(DEADLINE)
    }
}

fn encoded(kind: Kind) -> Bytes {
    format::encode(format::COMMAND, &Command(kind)).unwrap().into()
}

fn quick() -> Bytes {
    encoded(Kind::Quick(String::new()))
}

fn batch(machine: &Machine<Count>, commands: &[Bytes]) -> Entries {
    Segment::pack(machine.applied().next(), Term(1), EntryKind::Command, commands).unwrap().into()
}

/// Offers the commands as the loop does. Returns whether they were applied.
fn offer(machine: &mut Machine<Count>, commands: &[Bytes]) -> Result<bool, Failure> {
    let entries = batch(machine, commands);
    let is_prompt = machine.is_prompt(raft_node_api::Work::Apply(&entries));
    Ok(is_prompt && machine.apply_promptly(&entries, &mut Replies::default())?)
}

/// Applies the commands as the runtime does. Returns whether the loop did so.
fn run(machine: &mut Machine<Count>, commands: &[Bytes]) -> bool {
    let is_on_loop = offer(machine, commands).unwrap();
    if !is_on_loop {
        machine.apply(&batch(machine, commands), &mut Replies::default()).unwrap();
    }
    is_on_loop
}

/// A machine that has met a quick command.
fn machine() -> Machine<Count> {
    let mut machine = Machine::alone(Count(0)).unwrap();
    run(&mut machine, &[quick()]);
    machine
}

#[test]
fn the_loop_decodes_nothing_until_a_command_was_quick() {
    let mut machine = Machine::alone(Count(0)).unwrap();
    run(&mut machine, &[encoded(Kind::Slow)]);
    let before = DECODED.get();
    assert!(!offer(&mut machine, &[quick()]).unwrap());
    assert_eq!(DECODED.get(), before);
    assert_eq!([(); 2].map(|()| run(&mut machine, &[quick()])), [false, true]);
}

#[test]
fn each_command_is_decoded_and_applied_once_wherever_that_happens() {
    let mut machine = machine();
    let before = DECODED.get();
    assert!(run(&mut machine, &[quick(), quick()]));
    assert!(!run(&mut machine, &[quick(), encoded(Kind::Slow), quick()]));

    let state = machine.state.clone();
    let reader = state.read();
    assert!(!offer(&mut machine, &[quick()]).unwrap());
    drop(reader);
    machine.apply(&batch(&machine, &[quick()]), &mut Replies::default()).unwrap();
    assert_eq!(DECODED.get() - before, 6);
    assert_eq!(state.read().as_ref().unwrap().0, 1 + 6);
}

#[test]
fn the_loop_gets_nothing_that_may_block_or_take_long() {
    let mut machine = machine();
    let huge = encoded(Kind::Quick("x".repeat(100_000)));
    for other in [huge, Entry::checksum(1), Entry::require_version(0), Envelope::Open.encode()] {
        assert!(!run(&mut machine, &[quick(), other]));
    }
    assert!(!offer(&mut machine, &[Bytes::from_static(&format::COMMAND)]).unwrap(), "it cannot be decoded");

    let snapshot = machine.cut().unwrap().unwrap();
    assert!(!run(&mut machine, &[quick()]));
    snapshot.write_to(&mut Vec::new()).unwrap();
    assert!(run(&mut machine, &[quick()]));

    let times = [DEADLINE / 4, DEADLINE / 2, DEADLINE];
    let is_on_loop = times.map(|time| run(&mut machine, &[stamp::stamped(time, &quick())]));
    assert_eq!(is_on_loop, [false, true, false], "neither the first stamp nor a deadline");
}

#[test]
fn a_panic_on_the_loop_hides_the_state_and_does_not_free_it_there() {
    let mut machine = machine();
    assert_matches!(offer(&mut machine, &[encoded(Kind::Panic)]), Err(Failure::Panic(LogIndex(2), _)));
    assert!(machine.state.read().is_none() && machine.failed.is_some());
}
