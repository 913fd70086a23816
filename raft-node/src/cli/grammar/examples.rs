//! The examples at the end of each command's help.

use clap::Command;

use crate::cli::etcd_flags;

/// The command, what the example does, and its line for a shell.
#[rustfmt::skip]
const EXAMPLES: &[(&str, &str, &str)] = &[
    ("", "Start a cluster on this machine", "raft-node dev"),
    ("", "Write a key, with the client file that `dev` has printed",
        "raft-node put --config raft-dev/client.toml greeting hello"),
    ("dev", "Run three nodes that also serve etcd's API", "raft-node dev --nodes 3 --etcd"),
    ("init", "Prepare a cluster of three nodes in the directory prod",
        "raft-node init --cluster prod --node 1=10.0.0.1:7401 2=10.0.0.2:7401 3=10.0.0.3:7401 --out prod"),
    ("init node", "Prepare a fourth node",
        "raft-node init node 4=10.0.0.4:7401 --ca prod/ca --like prod/node-1/node.toml --out prod/node-4"),
    ("init client", "Prepare the client billing",
        "raft-node init client billing --ca prod/ca --like prod/client/client.toml --out prod/billing"),
    ("cert ca", "Create the CA of the cluster prod", "raft-node cert ca --cluster prod --out ca"),
    ("cert node", "Issue the certificate of node 1", "raft-node cert node --ca ca --id 1 --out node-1"),
    ("cert client", "Issue a client certificate for 90 days",
        "raft-node cert client --ca ca --name billing --days 90 --out billing"),
    ("cert etcd", "Issue a certificate for a host name and an address",
        "raft-node cert etcd --ca ca --host db-1.example.com,10.0.0.1 --out node-1"),
    ("cert revoke", "Revoke a client's certificate", "raft-node cert revoke --ca ca billing/client-billing.pem"),
    ("serve", "Run a node", "raft-node serve --config node.toml"),
    ("serve", "Check the configuration, even while the node runs", "raft-node serve --config node.toml --check"),
    ("new-cluster", "Bootstrap the running initial members", "raft-node new-cluster --config client.toml"),
    ("etcd", "Run a single member", etcd_flags::EXAMPLE),
    ("put", "Set a key", "raft-node put greeting hello"),
    ("put", "Store a file for two minutes", "raft-node put --ttl 2m report - < report.json"),
    ("get", "Print a value with its revision", "raft-node get greeting --json"),
    ("delete", "Delete a key", "raft-node delete greeting"),
    ("cas", "Create a key only if it does not exist", "raft-node cas owner --expect 0 alice"),
    ("scan", "List the first ten keys with a prefix", "raft-node scan --prefix users/ --limit 10"),
    ("watch", "Follow a prefix, from revision 42 on", "raft-node watch --prefix users/ --from 42"),
    ("lock", "Run a script on one machine at a time", "raft-node lock migration -- ./migrate.sh"),
    ("history status", "Show the current and the oldest revision", "raft-node history status"),
    ("history enable", "Allow watches, locks and keys with a time to live", "raft-node history enable"),
    ("history compact", "Discard the revisions before 5000", "raft-node history compact 5000"),
    ("history bump", "Skip a million revisions", "raft-node history bump --by 1000000"),
    ("status", "Show all nodes", "raft-node status"),
    ("status", "In a rolling restart, wait until node 2 may be stopped", "raft-node status --can-stop 2 --wait 5m"),
    ("member list", "List the members as JSON", "raft-node member list --json"),
    ("member add", "Add node 4, which is running with an empty data directory", "raft-node member add 4 10.0.0.4:7401"),
    ("member promote", "Make learner 4 a voter in place of node 3", "raft-node member promote 4 --replace 3"),
    ("member demote", "Make node 3 a learner", "raft-node member demote 3"),
    ("member update", "Give node 2 a new address", "raft-node member update 2 --address 10.0.1.2:7401"),
    ("member remove", "Remove node 3", "raft-node member remove 3"),
    ("member replace", "Bring node 2 back after it has lost its disk", "raft-node member replace 2"),
    ("transfer", "Make node 2 the leader", "raft-node transfer --to 2"),
    ("verify", "Compare all members", "raft-node verify"),
    ("snapshot", "Compact the log of node 1", "raft-node snapshot --node 1"),
    ("upgrade finish", "Wait for the store's new format, after all nodes are upgraded", "raft-node upgrade finish"),
    ("backup", "Back up a running cluster", "raft-node backup --config client.toml prod.backup"),
    ("backup", "Encrypt the backup on its way to the disk",
        "raft-node backup --config client.toml - | gpg --encrypt --recipient ops > prod.backup.gpg"),
    ("backup", "Verify a backup", "raft-node backup --inspect prod.backup"),
    ("restore", "Restore a file", "raft-node restore --config node.toml prod.backup"),
    ("restore", "Restore from a pipe", "gpg --decrypt prod.backup.gpg | raft-node restore --config node.toml -"),
    ("recover", "Show what a recovery from this node would do", "raft-node recover --config node.toml"),
    ("recover", "Carry out the recovery", "raft-node recover --config node.toml --force"),
    ("import", "Copy an etcd on this machine", "raft-node import --endpoints http://127.0.0.1:2379 etcd.backup"),
    ("shards placement", "Show where the copies are", "raft-node shards placement"),
    ("shards troubles", "List the problems of all shards", "raft-node shards troubles"),
    ("shards verify", "Compare the copies of shard 7", "raft-node shards verify 7"),
    ("shards backup", "Back up all shards", "raft-node shards backup backups/monday"),
    ("shards create", "Create eight shards with three copies each", "raft-node shards create 0-7 --copies 3"),
    ("shards move", "Move the copy of shard 7 from node 1 to node 4", "raft-node shards move 7 1 4"),
    ("shards drain", "Empty node 3 for maintenance", "raft-node shards drain 3"),
    ("shards undrain", "Let node 3 have copies again", "raft-node shards undrain 3"),
    ("shards balance", "Spread the copies after adding a node", "raft-node shards balance"),
    ("shards add-node", "Add node 4", "raft-node shards add-node 4 10.0.0.4:7401"),
    ("shards replace-node", "Replace node 3 with node 4", "raft-node shards replace-node 3 4 10.0.0.4:7401"),
    ("shards remove-node", "Remove node 3", "raft-node shards remove-node 3"),
    ("shards repair", "Rebuild the copy of shard 7 at node 2", "raft-node shards repair 7 --node 2"),
    ("shards restore", "Restore all shards in a new cluster", "raft-node shards restore backups/monday"),
    ("shards delete", "Show what deleting shard 7 would do; --force does it", "raft-node shards delete 7"),
    ("shards recover", "Show what recovering shard 7 from node 2 would do; --force does it",
        "raft-node shards recover 7 --node 2"),
    ("shards begin-empty", "Show what emptying shard 7 would do; --force does it", "raft-node shards begin-empty 7"),
    ("shards discard-older-copies", "Show what node 2 would discard of shard 7; --force does it",
        "raft-node shards discard-older-copies 7 --node 2"),
    ("shards restore-shard", "Show what restoring shard 7 would do; --force does it",
        "raft-node shards restore-shard backups/monday 7"),
    ("completions", "Turn completion on for bash",
        "raft-node completions bash > ~/.local/share/bash-completion/completions/raft-node"),
    ("man", "Install the pages for this user", "raft-node man --out ~/.local/share/man/man1"),
];

/// Adds the examples to the `program` and all its commands.
pub(super) fn apply(program: Command) -> Command {
    apply_at("", program)
}

fn apply_at(path: &str, command: Command) -> Command {
    let examples = examples_of(path, &command).into_iter().map(|(what, line)| format!("  # {what}\n  {line}"));
    let examples = examples.collect::<Vec<_>>().join("\n");
    let before = command.get_after_help().map_or_default(|text| format!("{text}\n\n"));
    let command = command.after_help(format!("{before}Examples:\n{examples}"));
    command.mut_subcommands(|below| apply_at(&path_of(path, &below), below))
}

/// What each example of the `command` does, and its line. A command that only holds others shows those of its first.
fn examples_of(path: &str, command: &Command) -> Vec<(&'static str, &'static str)> {
    let own: Vec<_> = EXAMPLES.iter().filter(|(of, ..)| *of == path).map(|&(_, what, line)| (what, line)).collect();
    match command.get_subcommands().next() {
        Some(first) if own.is_empty() => examples_of(&path_of(path, first), first),
        _ => own,
    }
}

/// Like `member add`, for the `command` below `member`.
fn path_of(parent: &str, command: &Command) -> String {
    format!("{parent} {}", command.get_name()).trim_start().to_owned()
}

#[cfg(test)]
mod tests {
    use std::iter::successors;

    use clap::FromArgMatches as _;

    use super::*;
    use crate::cli::grammar::{self, Cli};

    #[test]
    fn each_example_is_a_valid_call_of_its_command() {
        for (path, _, line) in EXAMPLES {
            let call = line.split(['|', '<', '>']).find(|part| part.trim().starts_with("raft-node ")).expect(line);
            let parsed = grammar::command().try_get_matches_from(call.split_whitespace());
            let matches = parsed.unwrap_or_else(|error| panic!("{line}: {error}"));
            Cli::from_arg_matches(&matches).expect(line);
            let called = successors(matches.subcommand(), |(_, below)| below.subcommand()).map(|(name, _)| name);
            assert!(path.is_empty() || called.eq(path.split(' ')), "`{line}` is no example of `{path}`");
        }
    }

    #[test]
    fn the_help_of_each_command_has_an_example() {
        let mut pending = vec![(String::new(), grammar::command())];
        while let Some((path, mut command)) = pending.pop() {
            pending.extend(command.get_subcommands().map(|below| (path_of(&path, below), below.clone())));
            assert!(command.render_long_help().to_string().contains("\nExamples:\n  # "), "`{path}` needs an example");
        }
    }
}
