//! The stream of changes.

mod consumers;
mod cursors;
mod stream;
