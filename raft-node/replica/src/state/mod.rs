//! What the state machine of a replica shares with its handle and its port: the clock, events, changes and reads.

pub(crate) mod administration;
pub(crate) mod checksums;
pub(crate) mod clock;
pub(crate) mod events;
pub(crate) mod feed;
pub(crate) mod home;
pub(crate) mod ignored_deadline;
pub(crate) mod long_work;
pub(crate) mod quick;
pub(crate) mod readers;
pub(crate) mod reads;
pub(crate) mod shared;
pub(crate) mod view;
