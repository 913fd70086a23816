//! A command from the native port. It is decoded once, for all checks before its proposal.

use bytes::Bytes;
use raft_node_api::kv;

use crate::commands::{Command, Compare, Failure, Field, KeyRange, Op, Put, Relation, Txn};
use crate::{auth, commands};

pub(super) enum Decoded<'a> {
    History(Command),
    /// Without the session around it.
    Native(kv::Command<'a>),
}

impl<'a> Decoded<'a> {
    /// The command may be wrapped with its caller. Commands for users and roles count as malformed.
    pub(super) fn of(encoded: &'a [u8]) -> Result<Self, Failure> {
        let command = auth::unwrap(encoded).1;
        if commands::is_marked(command) {
            return commands::decode(command).map(Decoded::History);
        }
        let native = match kv::Command::decode(command).map_err(|_| Failure::Malformed)? {
            kv::Command::InSession { command, .. } => {
                kv::Command::decode_inner(command).map_err(|_| Failure::Malformed)?
            }
            native => native,
        };
        Ok(Decoded::Native(native))
    }

    pub(super) fn stores_a_value(&self) -> bool {
        match self {
            Decoded::History(command) => command.longest_value().is_some(),
            Decoded::Native(command) => matches!(command, kv::Command::Put { .. } | kv::Command::Cas { .. }),
        }
    }

    /// The command of history, or one that costs as much as the native command. `None`: it changes no key. `encoded`
    /// must be the bytes that were decoded.
    pub(super) fn in_history(self, encoded: &Bytes) -> Option<Command> {
        let native = match self {
            Decoded::History(command) => return Some(command),
            Decoded::Native(native) => native,
        };
        native.check(kv::MAX_VALUE_BYTES).ok()?;
        let (key, value) = native.key_and_value()?;
        let key = encoded.slice_ref(key);
        Some(match native {
            kv::Command::Delete { .. } => {
                Command::Txn(Txn::of(Op::Delete { keys: KeyRange::one(key), with_previous: false }))
            }
            kv::Command::Cas { .. } => Command::Txn(Txn {
                compare: vec![Compare::new(KeyRange::one(key.clone()), Field::ModRevision, Relation::Equal, 0)],
                ..Txn::of(Op::Put(Put::new(key, encoded.slice_ref(value))))
            }),
            _ => Command::Put(Put::new(key, encoded.slice_ref(value))),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Cost;

    fn decode(encoded: &Bytes) -> Option<Command> {
        Decoded::of(encoded).unwrap().in_history(encoded)
    }

    #[test]
    fn puts_and_swaps_store_a_value_also_in_a_session() {
        for (command, stores) in [
            (kv::Command::Put { key: b"k", value: b"v" }, true),
            (kv::Command::Cas { key: b"k", expected: 0, value: b"v" }, true),
            (kv::Command::Delete { key: b"k" }, false),
        ] {
            let plain = command.encode();
            let in_session =
                kv::Command::InSession { session: 1, serial: 1, first_unanswered: 1, command: &plain }.encode();
            for command in [&plain, &in_session] {
                assert_eq!(Decoded::of(command).unwrap().stores_a_value(), stores);
            }
        }
        assert!(!Decoded::of(&kv::Command::Register.encode()).unwrap().stores_a_value());
    }

    #[test]
    fn a_native_write_costs_what_it_does_in_history() {
        let put = kv::Command::Put { key: b"k", value: b"v" }.encode();
        let in_session = kv::Command::InSession { session: 1, serial: 1, first_unanswered: 1, command: &put }.encode();
        let swap = kv::Command::Cas { key: b"k", expected: 0, value: b"v" }.encode();
        assert_eq!(decode(&swap).unwrap().reads(), 1);
        for command in [put, in_session] {
            assert_eq!(decode(&command), Some(Command::Put(Put::new("k", "v"))));
        }
        let delete = decode(&kv::Command::Delete { key: b"k" }.encode()).unwrap();
        assert!(delete.longest_value().is_none() && Cost::worst(&delete, 0).unwrap().written > 0);
        assert_eq!(decode(&kv::Command::Register.encode()), None);
    }
}
