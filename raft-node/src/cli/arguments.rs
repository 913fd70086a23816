//! Reads the command line and the environment, as shells, scripts and templates produce them.

use std::any::TypeId;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Error, FromArgMatches as _};
use raft_node::config::flags::{Variables, check_path, is_key_material, is_stream};
use raft_node_cluster::monitoring::text::one_line;

use super::{Cli, ServeArgs, grammar, output};

/// The variables that stand in for flags whose values are checked.
const VARIABLES: [&str; 10] = [
    "RAFT_CLIENT_CONFIG",
    "RAFT_NODE_CONFIG",
    "RAFT_NODE_ENGINE",
    "ETCDCTL_CACERT",
    "ETCDCTL_CERT",
    "ETCDCTL_KEY",
    "ETCDCTL_INSECURE_TRANSPORT",
    "ETCDCTL_INSECURE_SKIP_TLS_VERIFY",
    "ETCDCTL_DIAL_TIMEOUT",
    "ETCDCTL_COMMAND_TIMEOUT",
];

/// Parses the arguments, of which the first is the name of the program.
pub(super) fn parse(arguments: &[OsString]) -> Result<Cli, Error> {
    let command = arguments.get(1).and_then(|command| command.to_str()).unwrap_or_default();
    let has_secret = arguments.iter().any(is_secret);
    // Only keys and values may be secrets: no message repeats those.
    if has_secret && !matches!(command, "put" | "cas" | "get" | "delete" | "scan") {
        return Err(misplaced_secret());
    }
    let matches = adapted(grammar::command()).try_get_matches_from(arguments);
    matches.and_then(|matches| Cli::from_arg_matches(&matches)).and_then(configured).map_err(|mut error| {
        if has_secret || VARIABLES.iter().filter_map(std::env::var_os).any(|value| is_secret(&value)) {
            return misplaced_secret();
        }
        if error.kind() == ErrorKind::DisplayHelp && matches!(command, "put" | "cas") && !is_alone(&arguments[2..]) {
            // Help ends with exit code 0, which a script takes for a value that was stored.
            return usage(&format!(
                "nothing was stored: `-h` or `--help` may be meant as the key or the value. To store it, write `--` \
                 after the flags and before the key. For help, run `raft-node {command} --help`"
            ));
        }
        explain_value(&mut error);
        suggest_command(command, &mut error);
        error
    })
}

/// Refuses a command that needs settings, and has neither a file nor variables.
fn configured(cli: Cli) -> Result<Cli, Error> {
    let environment = std::env::vars_os();
    let (file, variables, example) = match (&cli.command, cli.command.offline(), cli.command.client()) {
        (super::Command::Serve(ServeArgs { config, .. }), ..) => {
            (config, Variables::of_node(environment), "RAFT_NODE_ID")
        }
        (super::Command::Backup(args), ..) if !args.needs_no_node() => {
            (&args.config, Variables::of_node(environment), "RAFT_NODE_ID")
        }
        (super::Command::NewCluster(args), ..) if !args.needs_no_node() => {
            (&args.config, Variables::of_node(environment), "RAFT_NODE_ID")
        }
        (_, Some(node), _) => (&node.config, Variables::of_node(environment), "RAFT_NODE_ID"),
        (_, _, Some(client)) => (&client.config, Variables::of_client(environment), "RAFT_CLIENT_NODES"),
        _ => return Ok(cli),
    };
    for unknown in variables.unknown().iter().filter(|_| file.is_some()) {
        match cli.command.client() {
            Some(client) => output::notice(client, "warning", &unknown.to_string()),
            None => output::hint(&output::labelled("warning", &unknown.to_string())),
        }
    }
    if file.is_some() || !variables.is_empty() {
        return Ok(cli);
    }
    let message = format!(
        "a required argument was not provided: --config <FILE>, or the settings in variables such as {example}. \
         `raft-node dev` and `raft-node init` write such files"
    );
    Err(Error::raw(ErrorKind::MissingRequiredArgument, message))
}

/// Prints the help, the version or a wrong usage, and returns the exit code.
pub(super) fn report(error: &Error) -> ExitCode {
    if error.use_stderr() {
        // It repeats arguments, so it is escaped like all other output.
        output::hint(error.render().to_string().trim_end());
        return ExitCode::from(2);
    }
    match output::written(error.print().and_then(|()| io::stdout().flush())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output::hint(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn usage(message: &str) -> Error {
    Error::raw(ErrorKind::InvalidValue, message)
}

fn is_secret(argument: &OsString) -> bool {
    let text = argument.to_string_lossy();
    is_key_material(&text) || text.split_once('=').is_some_and(|(_, value)| is_key_material(value))
}

fn misplaced_secret() -> Error {
    usage(
        "the command line cannot be used, and is not shown because it or a variable holds a key or a certificate. \
         A flag takes the path of a file, not its content; a value to be stored needs quotes around it",
    )
}

/// Whether there is only one argument, apart from `--config` and its file.
fn is_alone(arguments: &[OsString]) -> bool {
    match arguments {
        [_] => true,
        [flag, _] | [_, flag] if flag.as_encoded_bytes().starts_with(b"--config=") => true,
        [flag, _, _] | [_, flag, _] if flag == "--config" => true,
        _ => false,
    }
}

/// Tells whoever is used to `etcdctl` which command does the same here.
fn suggest_command(command: &str, error: &mut Error) {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg) else { return };
    let tip = match (command, word.as_str()) {
        ("snapshot", "save") => "to write the state into a file, use `raft-node backup FILE`",
        ("snapshot", "status") => "to look into a file, use `raft-node backup --inspect FILE`",
        ("snapshot", "restore") => "to begin with the state in a file, use `raft-node restore FILE`",
        ("get", "--prefix") => "to list the keys that begin with a text, use `raft-node scan --prefix TEXT`",
        ("get", "--from-key") => "to list the keys from one on, use `raft-node scan KEY`",
        _ => return,
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
}

/// Names the variable from which a refused value comes. Hides the password of a URL, and shows control characters.
fn explain_value(error: &mut Error) {
    let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue).cloned() else { return };
    let is_source = |name: &&str| !value.is_empty() && std::env::var(name).is_ok_and(|set| set == value);
    if let Some(name) = VARIABLES.into_iter().find(is_source) {
        let tip = format!("the variable {name} has this value").into();
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
    }
    let shown = value.rsplit_once('@').map_or_else(|| value.clone(), |(_, rest)| format!("...@{rest}"));
    error.insert(ContextKind::InvalidValue, ContextValue::String(one_line(&shown)));
}

/// Applies to all arguments of all commands: an empty variable is not set, words have any letter case, and paths are
/// checked.
fn adapted(command: Command) -> Command {
    let adapt = |mut arg: Arg| {
        if arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty()) {
            arg = arg.env(None);
        }
        if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            let is_config = arg.get_id() == "config";
            let is_folder = arg.get_value_names().is_some_and(|names| names == ["DIR"]);
            arg = arg.value_parser(PathBufValueParser::new().try_map(move |path| {
                if is_config && path.as_os_str() == "-" && !path.exists() {
                    return Ok(PathBuf::from("/dev/stdin"));
                }
                if is_folder && is_stream(&path) {
                    return Err("it is a pipe or a device, but must be a folder for regular files".to_owned());
                }
                check_path(&path).map(|()| path)
            }));
        }
        let takes_values = arg.get_action().takes_values();
        arg.ignore_case(takes_values)
    };
    command.mut_args(adapt).mut_subcommands(adapted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_names_all_protocols() {
        let printed = grammar::command().try_get_matches_from(["raft-node", "--version"]).unwrap_err().to_string();
        let version = env!("CARGO_PKG_VERSION");
        let expected = format!("raft-node {version} (protocols raft/12, raft-client/2, raft-forward/2)");
        assert!(printed.starts_with(&expected), "{printed}");
    }

    fn parsed(line: &str) -> Result<Cli, ErrorKind> {
        let line: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
        parse(&line).map_err(|e| e.kind())
    }

    #[test]
    fn what_scripts_rely_on_is_understood() {
        for line in [
            "raft-node serve --config node.toml",
            "raft-node serve --config node.toml --listen 127.0.0.1:0 --data-dir d --log-level debug --log-format json",
            "raft-node cert ca --cluster demo --out certs",
            "raft-node cert node --ca certs --id 1 --out certs",
            "raft-node cert client --ca certs --name admin --out certs --days 30 --force",
            "raft-node put --config c.toml key value",
            "raft-node put --config c.toml key -",
            "raft-node put --config c.toml key -5",
            "raft-node put --config c.toml -5 -V",
            "raft-node serve --config - --listen :7400 --engine RocksDB --log-format JSON",
            "raft-node get key --config c.toml --json --timeout 300ms --stale",
            "raft-node delete --config c.toml key",
            "raft-node cas --config c.toml key --expect 0 value",
            "raft-node scan --config c.toml",
            "raft-node scan --config c.toml a --end b --limit 5",
            "raft-node scan --config c.toml --prefix a",
            "raft-node status --json --config c.toml",
            "raft-node get key --config c.toml --consistency linearizable",
            "raft-node get key --config c.toml --consistency lease",
            "raft-node scan --config c.toml --consistency stale",
            "raft-node transfer --config c.toml",
            "raft-node transfer --to 2 --json --config c.toml",
            "raft-node snapshot --config c.toml --node 1 --wait 90s",
            "raft-node member list --config c.toml",
            "raft-node member --config c.toml --json list",
            "raft-node member --config c.toml add 4 four:7400 --timeout 9s",
            "raft-node member remove 4 --force --config c.toml",
            "raft-node member remove 4 5 --json --config c.toml",
            "raft-node member promote 4 --replace 3 --force --config c.toml",
            "raft-node recover --config node.toml",
            "raft-node recover --config node.toml --data-dir d --force --json",
        ] {
            assert!(parsed(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn wrong_usage_is_refused() {
        for (line, kind) in [
            ("raft-node", ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand),
            ("raft-node serve", ErrorKind::MissingRequiredArgument),
            ("raft-node cert node --ca d --id 0 --out d", ErrorKind::ValueValidation),
            ("raft-node cas --config c key value", ErrorKind::MissingRequiredArgument),
            ("raft-node scan --config c a --prefix b", ErrorKind::ArgumentConflict),
            ("raft-node scan --config c --limit 0", ErrorKind::ValueValidation),
            ("raft-node get --config c key --timeout soon", ErrorKind::ValueValidation),
            ("raft-node get --config c key --consistency lease --stale", ErrorKind::ArgumentConflict),
            ("raft-node get --config c key --consistency eventual", ErrorKind::InvalidValue),
            ("raft-node transfer --config c --to 0", ErrorKind::ValueValidation),
            ("raft-node member list", ErrorKind::MissingRequiredArgument),
            ("raft-node member --config c", ErrorKind::MissingSubcommand),
            ("raft-node member --config c remove", ErrorKind::MissingRequiredArgument),
            ("raft-node member --config c remove 4 0", ErrorKind::ValueValidation),
            ("raft-node member --config c promote 4 --replace 0", ErrorKind::ValueValidation),
            ("raft-node frobnicate", ErrorKind::InvalidSubcommand),
        ] {
            assert_eq!(parsed(line).err(), Some(kind), "{line}");
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        adapted(grammar::command()).debug_assert();
    }
}
