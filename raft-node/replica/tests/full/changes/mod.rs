//! The stream of changes.

mod consumers;
mod cursors;
mod logs;
mod stream;
