//! Making backups, and restoring them.

mod command;
mod streams;
