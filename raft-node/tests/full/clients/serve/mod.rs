//! The command `serve`: its start, its settings, and its end.

mod exit;
mod settings;
mod start;
