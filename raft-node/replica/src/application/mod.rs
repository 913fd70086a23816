//! The traits that a user's application implements, and the bytes in which its commands and records are stored.

pub(crate) mod app;
pub(crate) mod disk;
pub(crate) mod format;
pub(crate) mod marker;
pub(crate) mod owners;
pub(crate) mod records;
pub(crate) mod replicated;
pub(crate) mod stamp;
