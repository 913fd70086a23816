//! Why a request is refused on account of users and roles.

use serde::{Deserialize, Serialize};

/// The texts are etcd's, where it has one. Variants are only ever appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AuthFailure {
    #[error("users and roles need a finished upgrade: run `raft-node upgrade finish`")]
    NotUpgraded,
    #[error("authentication is not enabled")]
    NotEnabled,
    #[error("user name is empty")]
    EmptyUser,
    #[error("authentication failed, invalid user ID or password")]
    WrongPassword,
    #[error("invalid auth token")]
    InvalidToken,
    #[error("permission denied")]
    Denied,
    #[error("invalid auth management")]
    InvalidManagement,
    #[error("role name is empty")]
    EmptyRole,
    #[error("user name already exists")]
    UserExists,
    #[error("user name not found")]
    UserNotFound,
    #[error("role name already exists")]
    RoleExists,
    #[error("role name not found")]
    RoleNotFound,
    #[error("root user does not exist")]
    NoRootUser,
    #[error("root user does not have root role")]
    NoRootRole,
    #[error("role is not granted to the user")]
    RoleNotGranted,
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    #[error("a name may have 256 bytes, a key 4096, a user 256 roles, and all users and roles together 2 MiB")]
    TooLarge,
}
