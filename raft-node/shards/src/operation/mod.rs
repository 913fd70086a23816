//! What an operator does with a cluster of shards: repair, replace, back up, restore and recover.

// Each module imports only those above it.
mod waiting;

pub(crate) mod scratch;
mod survey;
mod transfer;

mod renewal;

mod backup;
mod create;
mod recover;
mod repair;
mod restore;

pub(crate) use backup::Destination;
pub(crate) use restore::Origin;
pub(crate) use transfer::Transfer;
