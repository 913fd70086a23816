//! The directory of a log in either engine: its owner, its high-water mark, copies of it, and a disk that fails.

mod copies;
pub(crate) mod failing_disk;
mod identity;
pub(crate) mod mark;
mod upgrade;
