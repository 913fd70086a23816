//! A client's command enters the log in the node's own encoding.

use std::assert_matches;

use serde::{Deserialize, Serialize};

use crate::application::app::App;
use crate::application::format;
use crate::error::ReplicaError;

#[derive(Serialize, Deserialize)]
struct Board;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Add { more: u64 },
    Notes(Vec<Note>),
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Note {
    author: String,
    subject: String,
}

const ONE: Command = Command::Add { more: 1 };

impl App for Board {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, _: Command) {}
}

fn encoded(command: &Command) -> Vec<u8> {
    format::encode(format::COMMAND, command).unwrap()
}

#[test]
fn a_command_that_names_its_fields_by_position_is_encoded_anew() {
    let by_position = [&format::COMMAND[..], b"\x81\x00\x91\x01"].concat();
    assert_eq!(crate::port::clients::normalise::<Board>(&by_position), Ok((ONE, encoded(&ONE))));
}

#[test]
fn a_command_gets_the_fields_that_it_leaves_out_unless_it_grows_too_much() {
    let normalise = |empty_notes: u16| {
        let list = [&b"\xdc"[..], &empty_notes.to_be_bytes(), &vec![0x80; empty_notes.into()]].concat();
        crate::port::clients::normalise::<Board>(&[&format::COMMAND[..], b"\x81\xa5Notes", &list].concat())
    };
    assert_eq!(normalise(1).unwrap().1, encoded(&Command::Notes(vec![Note::default()])));
    assert_matches!(normalise(1000).map(drop), Err(ReplicaError::Refused(why)) if why.contains("more than"));
}
