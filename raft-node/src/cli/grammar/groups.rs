//! Lists the commands by task in `raft-node --help`. clap itself has only one heading for all commands.

use std::fmt::Write as _;

use clap::Command;

/// The commands for one task.
pub(in crate::cli) struct Group {
    pub(in crate::cli) title: &'static str,
    pub(in crate::cli) commands: &'static [&'static str],
}

pub(in crate::cli) const GROUPS: [Group; 7] = [
    Group { title: "Setup", commands: &["dev", "init", "cert"] },
    Group { title: "Server", commands: &["serve", "new-cluster", "etcd"] },
    Group { title: "Keys", commands: &["put", "get", "delete", "cas", "scan", "watch", "lock", "history"] },
    Group { title: "Cluster operation", commands: &["status", "member", "transfer", "verify", "snapshot", "upgrade"] },
    Group { title: "Backup and recovery", commands: &["backup", "restore", "recover", "import"] },
    Group { title: "Sharded services", commands: &["shards"] },
    Group { title: "Shell integration", commands: &["completions", "man"] },
];

/// Gives the `program` a help with the groups.
pub(super) fn apply(program: Command) -> Command {
    // The line between two groups is not empty, so a script that reads up to the first empty line finds all commands.
    let groups = GROUPS.map(|group| list(&program, &group)).join(" \n");
    let header = program.get_styles().get_header();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {header}Commands:{header:#}\n{groups}\n\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    program.help_template(template)
}

/// The title of the `group`, and a line for each of its commands.
fn list(program: &Command, group: &Group) -> String {
    let width = program.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let literal = program.get_styles().get_literal();
    let commands = group.commands.iter().filter_map(|name| program.find_subcommand(name));
    let mut text = format!(" {}\n", group.title);
    for command in commands.filter(|command| !command.is_hide_set()) {
        let about = command.get_about().map_or_default(ToString::to_string);
        // Writing to a string does not fail.
        let _ = writeln!(text, "  {literal}{:width$}{literal:#}  {about}", command.get_name());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::grammar;

    #[test]
    fn each_command_is_in_one_group() {
        let program = grammar::command();
        let all: Vec<_> = program.get_subcommands().map(Command::get_name).collect();
        assert_eq!(GROUPS.map(|group| group.commands).concat(), all);
    }

    #[test]
    fn the_help_lists_the_groups_in_one_paragraph() {
        let help = grammar::command().render_help().to_string();
        let list = help.split("\n\n").find(|paragraph| paragraph.starts_with("Commands:\n")).expect(&help);
        assert!(list.contains("\n Keys\n  put          Set a key\n"), "{list}");
        assert!(list.lines().last().unwrap().starts_with("  man "), "{list}");
    }
}
