//! What nodes send each other, and its encoding. Opens no socket and runs no task.

pub(crate) mod close;
pub(crate) mod codec;
pub(crate) mod founding;
pub(crate) mod frame;
pub(crate) mod incarnation;
pub mod snapshot;
pub(crate) mod stream;
