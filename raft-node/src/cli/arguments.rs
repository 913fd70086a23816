//! Reads the command line and the environment, as shells, scripts and templates produce them.

use std::any::TypeId;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory as _, Error, FromArgMatches as _};
use raft_node::config::flags::{Variables, check_path, is_key_material, is_stream, parse_time};
use raft_node_cluster::monitoring::text::one_line;

use super::{Cli, ServeArgs, output};

const DAY: u64 = 86_400;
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
    let matches = adapted(Cli::command()).try_get_matches_from(arguments);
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
        (super::Command::NewCluster(args), ..) if super::new_cluster::folder_in_place_of_etcd(args).is_some() => {
            return Ok(cli);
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

/// Seconds, or a time with units.
pub(super) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let (number, unit) = match text.strip_suffix("ms") {
        Some(number) => (number, 1e-3),
        None => (text.strip_suffix('s').unwrap_or(text), 1.0),
    };
    let plain = number.trim().parse::<f64>().ok().and_then(|number| Duration::try_from_secs_f64(number * unit).ok());
    // A day is more than anybody waits.
    let is_usable = |time: &Duration| (Duration::from_millis(1)..=Duration::from_secs(DAY)).contains(time);
    plain
        .or_else(|| parse_time(text))
        .filter(is_usable)
        .ok_or("must be a time from 1ms to 24h, like 5 (seconds), 300ms, 1.5s or 1h30m")
}

/// Days, or a time with units that makes whole days. The quarter day of a year is dropped.
pub(super) fn parse_days(text: &str) -> Result<u32, &'static str> {
    let with_unit = || {
        let seconds = parse_time(text)?.as_secs();
        (seconds.is_multiple_of(DAY) || seconds > 365 * DAY).then_some(u32::try_from(seconds / DAY).ok()?)
    };
    let days = text.trim().parse().ok().or_else(with_unit).filter(|days| (1..=36_500).contains(days));
    days.ok_or("must be 1 to 36500 whole days, like 90, 90d, 2160h or 1y")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read() {
        let forms = [("5", 5000), ("1.5s", 1500), (".5", 500), ("1e3ms", 1000), ("300 ms", 300), ("1ms", 1)];
        for (text, millis) in forms.into_iter().chain([("5m", 300_000), ("1h30m", 5_400_000), ("2S\r", 2000)]) {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        let overflow = "18446744073709551615s1000ms";
        for bad in ["", "0", "-1", "1e300", "nan", "inf", "ms", "5M", "1m30", "25h", "10us", "1,5s", overflow] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn days_are_read() {
        for (text, days) in [("90", 90), ("90d", 90), ("2160h", 90), ("2w", 14), ("1y", 365)] {
            assert_eq!(parse_days(text), Ok(days), "{text}");
        }
        for bad in ["", "0", "36501", "36h", "5m", "-1"] {
            assert!(parse_days(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        adapted(Cli::command()).debug_assert();
    }
}
