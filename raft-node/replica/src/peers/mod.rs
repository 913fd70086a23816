//! What a replica asks of the other members: commands, membership changes, versions, checksums, kept changes and the time.

pub(crate) mod backfill;
pub(crate) mod members;
pub(crate) mod remote_group;
pub(crate) mod route;
pub(crate) mod status;
pub(crate) mod timekeeper;
pub(crate) mod verify;
pub(crate) mod versions;
