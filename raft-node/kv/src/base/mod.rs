//! What all parts of the store share: its identity, its errors, its monitor, and the readers that wait for a view.

pub(super) mod error;
pub(crate) mod feed;
pub(super) mod identity;
pub(super) mod monitor;
pub(crate) mod readers;
