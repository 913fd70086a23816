//! Users, roles and their rights, with the meaning that etcd gives them. They serve the program, and are no part of the
//! library's interface.
//!
//! The node that takes a request finds out who asks, and [wraps](wrap) the command or query with that [`Caller`]. The store
//! decides, at apply or in the state that a query reads, so no request slips past a change of rights. All of this needs
//! format 4. Replies are those of [history](crate::commands::Response).
//!
//! Variants are only ever appended: these bytes lie in logs on disk.

mod command;
mod needs;
mod state;
mod tokens;

use bytes::Bytes;
pub use command::{AuthChange, AuthCommand, LogIn, PasswordHash, Permission};
pub(crate) use needs::needs_of_history;
pub use needs::{KeyAccess, Need, needs_of_command, needs_of_query};
use serde::{Deserialize, Serialize};
pub(crate) use state::Rights;
pub use state::{Auth, ByName, ROOT, Role, User};
pub use tokens::{Login, Tokens};

/// The first byte of a wrapped command or query. The [`Caller`] follows, and then the bytes that are wrapped.
const WRAPPED: u8 = 0x41;
/// The first byte of a [`AuthCommand`], and of a [dry run](dry_run).
const MARK: u8 = 0x42;

/// Who asks. A request without one is *bare*.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caller {
    /// A node on its own behalf, as when it compacts.
    Node,
    /// A client whose certificate has this name.
    Certificate(String),
    /// A client that has logged in when the user had this [generation](User::generation).
    Token { name: String, generation: u64 },
}

impl Caller {
    pub fn name(&self) -> Option<&str> {
        match self {
            Caller::Node => None,
            Caller::Certificate(name) | Caller::Token { name, .. } => Some(name),
        }
    }
}

/// Whether these bytes are meant to be a message of this module. Only nodes may send one.
#[inline]
pub fn is_marked(bytes: &[u8]) -> bool {
    matches!(bytes.first(), Some(&(WRAPPED | MARK)))
}

fn encode(mark: u8, message: &impl Serialize, rest: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + postcard::serialized_size(message).unwrap_or(0) + rest.len());
    bytes.push(mark);
    postcard::serialize_with_flavor(message, &mut bytes)
        .expect("these types can be serialized, and memory can be written");
    bytes.extend_from_slice(rest);
    bytes.into()
}

pub fn wrap(caller: &Caller, message: &[u8]) -> Bytes {
    encode(WRAPPED, caller, message)
}

/// The caller of a command or query, and what it wraps. Bytes that are no whole wrapper count as bare.
#[inline]
pub fn unwrap(message: &[u8]) -> (Option<Caller>, &[u8]) {
    match message.strip_prefix(&[WRAPPED]).map(postcard::take_from_bytes) {
        Some(Ok((caller, wrapped))) => (Some(caller), wrapped),
        _ => (None, message),
    }
}

/// The query whether the store would allow this command now. Its answer is `()`.
pub fn dry_run(command: &[u8]) -> Bytes {
    encode(MARK, &(), command)
}

/// The command of a [dry run](dry_run).
pub(crate) fn in_dry_run(query: &[u8]) -> Option<&[u8]> {
    query.strip_prefix(&[MARK])
}

impl AuthCommand {
    pub fn encode(&self) -> Bytes {
        encode(MARK, self, &[])
    }

    /// Nothing may be left over.
    pub fn decode(bytes: &[u8]) -> Option<AuthCommand> {
        postcard::from_bytes_exact(bytes.strip_prefix(&[MARK])?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::KeyRange;
    use crate::{Command as NativeCommand, Query as NativeQuery};

    /// Logs on disk hold these bytes: a change here is a change of format.
    #[test]
    fn the_encoding_is_fixed_and_means_nothing_to_the_native_commands() {
        let (user, role, hash) = (|| "u".to_owned(), || "r".to_owned(), || PasswordHash("h".into()));
        let (keys, permission) = (|| KeyRange::one("k"), Permission::ReadWrite);
        let changes: [(AuthChange, &[u8]); 11] = [
            (AuthChange::Enable, b"\x00"),
            (AuthChange::Disable, b"\x01"),
            (AuthChange::AddUser { user: user(), hash: Some(hash()) }, b"\x02\x01u\x01\x01h"),
            (AuthChange::DeleteUser { user: user() }, b"\x03\x01u"),
            (AuthChange::SetPassword { user: user(), hash: hash() }, b"\x04\x01u\x01h"),
            (AuthChange::GrantRole { user: user(), role: role() }, b"\x05\x01u\x01r"),
            (AuthChange::RevokeRole { user: user(), role: role() }, b"\x06\x01u\x01r"),
            (AuthChange::AddRole { role: role() }, b"\x07\x01r"),
            (AuthChange::DeleteRole { role: role() }, b"\x08\x01r"),
            (AuthChange::GrantPermission { role: role(), keys: keys(), permission }, b"\x09\x01r\x01k\x00\x02"),
            (AuthChange::RevokePermission { role: role(), keys: keys() }, b"\x0a\x01r\x01k\x00"),
        ];
        let changes = changes.map(|(change, bytes)| (AuthCommand::Change(change), [b"\x42\x00", bytes].concat()));
        let login = AuthCommand::LogIn { digest: [7; 32], user: user(), generation: 2, time: 3 };
        for (command, expected) in
            changes.into_iter().chain([(login, [&b"\x42\x01"[..], &[7; 32], b"\x01u\x02\x03"].concat())])
        {
            let bytes = command.encode();
            assert_eq!(bytes, expected, "{command:?}");
            assert_eq!(AuthCommand::decode(&bytes), Some(command));
            assert!(NativeCommand::decode(&bytes).is_err() && NativeQuery::decode(&bytes).is_err());
            assert!((0..bytes.len()).all(|cut| AuthCommand::decode(&bytes[..cut]).is_none()));
        }
        let callers: [(Caller, &[u8]); 3] = [
            (Caller::Node, b"\x41\x00rest"),
            (Caller::Certificate(user()), b"\x41\x01\x01urest"),
            (Caller::Token { name: user(), generation: 2 }, b"\x41\x02\x01u\x02rest"),
        ];
        for (caller, expected) in callers {
            assert_eq!(wrap(&caller, b"rest"), expected);
            assert_eq!(unwrap(expected), (Some(caller), &b"rest"[..]));
            assert!(NativeCommand::decode(expected).is_err() && NativeQuery::decode(expected).is_err());
        }
    }
}
