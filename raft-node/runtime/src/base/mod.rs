//! What all parts of a node share.

pub(crate) mod advice;
pub(crate) mod defaults;
pub(crate) mod digest;
pub(crate) mod disk_id;
pub(crate) mod error;
pub(crate) mod files;
pub(crate) mod logging;
pub(crate) mod metrics;
pub(crate) mod raise;
pub(crate) mod requests;
pub(crate) mod threads;
