//! Which nodes this one talks to and admits.

pub(crate) mod address;
pub(crate) mod admission;
pub(crate) mod beginning;
pub(crate) mod disks;
pub(crate) mod known_disks;
pub(crate) mod member;
pub(crate) mod origin;
pub(crate) mod roster;
