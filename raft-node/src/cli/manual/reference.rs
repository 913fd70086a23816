//! Renders `docs/reference/commands.md`, and a page for each group of commands.

use clap::{Arg, Args as _, Command};
use testkit::reference::{check, code, table};

use crate::cli::args::ClientArgs;
use crate::cli::exit::EXIT_CODES;
use crate::cli::grammar;
use crate::cli::grammar::groups::{GROUPS, Group};

const SOURCE: &str = "the texts of `raft-node --help` in raft-node/src/cli";

#[test]
fn the_index_of_commands_is_up_to_date() {
    let program = grammar::command();
    let list = |group: Group| {
        let row = |name: &&str| {
            let about = program.find_subcommand(name).unwrap().get_about().unwrap();
            [format!("[`{name}`]({}#{name})", page(&group)), about.to_string()]
        };
        format!("## {}\n\n{}", group.title, table(["command", "purpose"], group.commands.iter().map(row)))
    };
    let text = format!(
        "# Commands\n\n\
         `raft-node COMMAND --help` and the man pages have the same texts as these pages.\n\n\
         {}\
         ## Client options\n\n\
         The commands that talk to a cluster take these options. Their examples assume that `RAFT_CLIENT_CONFIG` is set.\n\n\
         {}\
         ## Exit codes\n\n\
         ```text\n{EXIT_CODES}\n```\n\n\
         `lock` exits with the code of its command, if that command has run.",
        GROUPS.map(list).concat(),
        table(["option", "meaning"], client_options()),
    );
    check("commands.md", SOURCE, &text);
}

#[test]
fn the_pages_of_the_groups_are_up_to_date() {
    let mut program = grammar::command();
    // Gives the commands their full names, and the options that they inherit.
    program.build();
    for group in GROUPS {
        let sections = group.commands.iter().map(|name| section(program.find_subcommand(name).unwrap(), "##"));
        let sections: String = sections.collect();
        let text =
            format!("# Commands: {}\n\n[All commands](../commands.md)\n\n{sections}", group.title.to_lowercase());
        check(&page(&group), SOURCE, &text);
    }
}

fn page(group: &Group) -> String {
    format!("commands/{}.md", group.title.to_lowercase().replace(' ', "-"))
}

/// The `command`, and those below it.
fn section(command: &Command, level: &str) -> String {
    let name = command.get_bin_name().unwrap().strip_prefix("raft-node ").unwrap();
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let (summary, details) = about.split_at(about.find("\n\n").unwrap_or(about.len()));
    let heading = format!("{level} {name}\n\n{summary}.{details}\n\n");
    let below: String = command.get_subcommands().map(|below| section(below, "###")).collect();
    if command.is_subcommand_required_set() {
        return format!("{heading}{}{below}", arguments(command, true));
    }
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage:").lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let after = command.get_after_help().unwrap().to_string();
    let examples = after.split_once("Examples:\n").unwrap().1.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    format!("{heading}```sh\n{usage}\n\n{examples}\n```\n\n{}{below}", arguments(command, false))
}

/// The table of arguments. Those that hold for all commands below one are `global`, and stand once, at that command.
fn arguments(command: &Command, global: bool) -> String {
    let is_shown = |arg: &&Arg| arg.is_global_set() == global && !arg.is_hide_set() && arg.get_id() != "help";
    let mut rows: Vec<_> = command.get_arguments().filter(is_shown).map(row).collect();
    let shared = client_options();
    if shared.iter().all(|option| rows.contains(option)) {
        rows.retain(|row| !shared.contains(row));
        rows.push([
            "[client options](../commands.md#client-options)".to_owned(),
            shared.iter().map(|[name, _]| name.as_str()).collect::<Vec<_>>().join(", "),
        ]);
    }
    table(["argument", "meaning"], rows)
}

fn client_options() -> Vec<[String; 2]> {
    let mut command = ClientArgs::augment_args(Command::new("client").disable_help_flag(true));
    command.build();
    command.get_arguments().map(row).collect()
}

fn row(arg: &Arg) -> [String; 2] {
    let help = arg.get_long_help().or(arg.get_help()).map_or_default(ToString::to_string);
    let mut sentences = vec![help.trim_end_matches('.').to_owned()];
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        sentences.extend(values.map(|value| match value.get_help() {
            Some(help) => format!("`{}`: {help}", value.get_name()),
            None => code(value.get_name()),
        }));
        sentences.extend(arg.get_default_values().iter().map(|value| format!("Default: `{}`", value.display())));
    }
    sentences.extend(arg.get_env().map(|name| format!("Variable: `{}`", name.display())));
    [code(&arg.to_string()), sentences.join(". ") + "."]
}
