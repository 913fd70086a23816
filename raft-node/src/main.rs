//! `raft-node`: a node of a replicated key-value store, and the tools to talk to it.
#![forbid(unsafe_code)]

mod cli;
mod daemon;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}
