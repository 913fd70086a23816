//! `raft-node completions` and `raft-node man`, both made from the definition of the command line.

#[cfg(test)]
mod reference;

use std::io::{self, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result};
use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;
use raft_net::durable;

use super::{Done, grammar, output};

pub(super) fn completions(shell: Shell) -> Result<Done> {
    // The generator panics if it cannot write.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut grammar::command(), "raft-node", &mut script);
    // For bash it spells a program's name with a hyphen in two ways, and then no flag of a command is completed.
    let script = String::from_utf8_lossy(&script).replace("raft__subcmd__node", "raft__node");
    output::written(io::stdout().write_all(script.as_bytes()).and_then(|()| io::stdout().flush()))?;
    Ok(Done::Ok)
}

pub(super) fn man(dir: &Path) -> Result<Done> {
    let mut command = grammar::command();
    // Gives the subcommands their full names.
    command.build();
    let written = durable::create_dir_all(dir, 0o777).and_then(|()| write_pages(&command, dir));
    written.with_context(|| format!("cannot write into {}", dir.display()))?;
    Ok(Done::Ok)
}

fn write_pages(command: &Command, dir: &Path) -> io::Result<()> {
    let page = Man::new(command.clone()).source(concat!("raft-node ", env!("CARGO_PKG_VERSION"))).generate_to(dir)?;
    durable::sync(&page)?;
    command.get_subcommands().try_for_each(|command| write_pages(command, dir))
}
