//! The command line from outside: what it prints, its exit codes, and what it says to bad input.

mod input;
mod outages;
mod pipes;
mod snapshot;
mod synced_files;
mod terminal;
