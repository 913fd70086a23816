//! The commands for users and roles.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::commands::{KeyRange, Request};

/// Each variant names the type of its reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthCommand {
    /// `()`.
    Change(AuthChange),
    /// Makes a token known, by its SHA-256. The proposer has compared the password of this generation, at a `time` in
    /// seconds since 1970. The index of the entry, as `u64`.
    LogIn { digest: [u8; 32], user: String, generation: u64, time: u64 },
}

impl Request for AuthChange {
    type Message = AuthCommand;
    type Reply = ();

    fn into_message(self) -> AuthCommand {
        AuthCommand::Change(self)
    }
}

/// The request for [`AuthCommand::LogIn`].
pub struct LogIn {
    pub digest: [u8; 32],
    pub user: String,
    pub generation: u64,
    pub time: u64,
}

impl Request for LogIn {
    type Message = AuthCommand;
    type Reply = u64;

    fn into_message(self) -> AuthCommand {
        let LogIn { digest, user, generation, time } = self;
        AuthCommand::LogIn { digest, user, generation, time }
    }
}

/// None of them makes a revision of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthChange {
    Enable,
    Disable,
    /// A user without a hash never gets a password, and is known by a certificate.
    AddUser {
        user: String,
        hash: Option<PasswordHash>,
    },
    DeleteUser {
        user: String,
    },
    SetPassword {
        user: String,
        hash: PasswordHash,
    },
    GrantRole {
        user: String,
        role: String,
    },
    RevokeRole {
        user: String,
        role: String,
    },
    AddRole {
        role: String,
    },
    /// Takes it from its users, too.
    DeleteRole {
        role: String,
    },
    /// Replaces the permission for just this range, if there is one.
    GrantPermission {
        role: String,
        keys: KeyRange,
        permission: Permission,
    },
    RevokePermission {
        role: String,
        keys: KeyRange,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Permission {
    Read,
    Write,
    ReadWrite,
}

/// In the text form of bcrypt. No password has an empty one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash(pub String);

impl fmt::Debug for PasswordHash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("(hidden)")
    }
}
