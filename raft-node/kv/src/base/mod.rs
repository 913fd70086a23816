//! What all parts of the store share: its identity, its errors and its monitor.

pub(super) mod error;
pub(crate) mod feed;
pub(super) mod identity;
pub(super) mod monitor;
