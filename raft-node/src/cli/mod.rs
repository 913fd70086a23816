//! The command line.

mod arguments;
mod as_etcd;
mod backup;
mod bump;
mod cert;
mod commands;
mod dev;
mod etcd_flags;
mod etcd_log;
mod etcd_snapshot;
mod history;
mod import;
mod init;
mod limits;
mod lock;
mod manual;
mod member;
mod new_cluster;
mod offline;
mod output;
mod progress;
mod recover;
mod restore;
mod scratch;
mod serve;
mod settings;
mod signals;
mod snapshot;
mod status;
mod templates;
mod upgrade;
mod verify;
mod watch;

use std::ffi::OsString;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use raft_net::{ALPN_CLIENT, ALPN_FORWARD, Protocol};
use raft_node::client;
use raft_node::config::flags::parse_listen_address;
use raft_node::config::{EngineName, LogFormat};

use self::arguments::{parse_days, parse_duration};
use self::dev::DevArgs;
use self::init::InitArgs;
use self::lock::supervisor;
use self::member::MemberArgs;
use crate::daemon::{remedy, told};

/// How long to wait until an error message is written: its reader may have stalled.
const PATIENCE: Duration = Duration::from_secs(5);
const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  error: see the message
  2  wrong usage of the command line
  3  no such key, or compare-and-swap found another revision
  4  no answer in time: nodes unreachable, or no majority of them; nothing was changed
  5  the outcome is unknown: it may or may not take effect
  6  `recover` without --force: nothing was changed";

/// Version and protocols. Nodes with the same protocols understand each other, even if their versions differ: see the
/// test `the_key_value_store_does_what_it_did`.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let between_nodes = Protocol::ALL.map(Protocol::name).join(", ");
    let protocols = [between_nodes.as_bytes(), ALPN_CLIENT, ALPN_FORWARD].map(String::from_utf8_lossy).join(", ");
    // Set by `cargo xtask pgo`.
    let build = option_env!("RAFT_NODE_BUILD").map(|kind| format!(", {kind}")).unwrap_or_default();
    format!("{} (protocols {protocols}){build}", env!("CARGO_PKG_VERSION"))
});

/// A node of a replicated key-value store, and the tools to talk to it.
#[derive(Debug, Parser)]
#[command(name = "raft-node", version = VERSION.as_str(), after_help = EXIT_CODES, disable_help_subcommand = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a cluster on this machine until Ctrl-C, to try things out
    ///
    /// When it serves, the line `RAFT_CLIENT_CONFIG=PATH` is printed. With this variable, the other commands talk to it.
    Dev(DevArgs),
    /// Write certificates and a ready folder for each node of a new cluster, and one for its client
    ///
    /// The folders work wherever they are moved, and nothing in them has to be changed later. The file `data/NEW_CLUSTER`
    /// lets a node begin the cluster, and the node then deletes it. After that, a node that has lost its data waits to
    /// be added again.
    Init(InitArgs),
    /// Let a node without data begin a cluster with its peers at its next start
    ///
    /// Writes the file `NEW_CLUSTER` into the data directory, and exits. Run it once for each initial voter, by hand: in
    /// a unit or a start script it would begin an empty cluster whenever the disks are missing. A member that is started
    /// as etcd, and waits for a founder that is down, needs only --data-dir.
    NewCluster(OfflineArgs),
    /// Run a node until SIGTERM or SIGINT
    ///
    /// A node without data waits to be added to a cluster, unless `init` or `new-cluster` has asked for a new one.
    ///
    /// Each key of the file can come from a variable instead: `RAFT_NODE_ID` for `node.id`, `RAFT_NODE_LOG_LEVEL` for
    /// `log.level`, `RAFT_NODE_PEERS=1=HOST:PORT,2=HOST:PORT` for `[peers]`. Flags override both.
    Serve(ServeArgs),
    /// Run a node in place of etcd, with etcd's flags, variables and data; `raft-node etcd --help` lists the flags
    ///
    /// The program does the same when it is called by a link with the name `etcd`.
    #[command(disable_help_flag = true)]
    Etcd {
        /// The flags of etcd
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<OsString>,
    },
    /// Make a private certificate authority and certificates
    #[command(subcommand)]
    Cert(CertCommand),
    /// Set a key
    Put(PutArgs),
    /// Print the value of a key
    Get(GetArgs),
    /// Remove a key
    Delete(DeleteArgs),
    /// Set a key if its revision is the expected one (compare-and-swap)
    Cas(CasArgs),
    /// List keys in the order of their bytes
    Scan(ScanArgs),
    /// Print the changes of a key, or of all with a prefix, until Ctrl-C; needs history
    ///
    /// Each line has `put` or `delete`, the key, the revision and the value. No change is lost or repeated when nodes fail.
    Watch(watch::WatchArgs),
    /// Wait for a lock, and run a command while holding it; needs history
    ///
    /// The exit code is that of the command. It gets `RAFT_LOCK_KEY`, and `RAFT_LOCK_REVISION`, which is higher for each
    /// holder: pass that on to whatever must refuse a holder that was paused for too long. If the lock is about to be
    /// lost, the command and the processes that it has started get SIGTERM, then SIGKILL, and the exit code is 1. They
    /// also end if `lock` is killed. What a command leaves running is ended too, unless that has a session of its own.
    #[cfg_attr(not(target_os = "linux"), command(hide = true))]
    Lock(lock::LockArgs),
    /// Show, switch on or compact the history of the keys, which watches, locks and etcd's API need
    #[command(subcommand)]
    History(history::HistoryCommand),
    /// Wait for the end of an upgrade
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Show what each node knows of itself
    Status(StatusArgs),
    /// Compare the stores of all members at one index; fails unless all agree
    ///
    /// Each node reads its whole store. One whose store differs from those of a majority counts as damaged, and stops.
    Verify(verify::VerifyArgs),
    /// Show or change who belongs to the cluster
    Member(MemberArgs),
    /// Have nodes make a snapshot of their state, and compact their logs
    Snapshot(SnapshotArgs),
    /// Have the leader hand over to another node, without a failed write
    Transfer(TransferArgs),
    /// Make a node that is stopped the only voter, when a majority of the others is lost for good
    ///
    /// Shows what the node has and what would follow; only with --force it is done. What only the others had is lost.
    Recover(RecoverArgs),
    /// Write a backup with every write that was acknowledged before, or fail; or verify one with --inspect
    ///
    /// With a client's file it works on any machine. With a node's file it works on that node's machine, and also if the
    /// node is stopped. A node that is stopped or cut off needs --stale, unless it is the only voter.
    Backup(backup::MakeBackupArgs),
    /// Begin a cluster with the state in a backup, or in a snapshot of etcd: this node, whose data directory must be empty, becomes its only voter
    Restore(RestoreArgs),
    /// Copy the keys and leases of a running etcd into a backup, for `raft-node restore`
    ///
    /// Stop etcd's writers first. The keys keep their revisions; old revisions, users and roles stay behind.
    Import(import::ImportArgs),
    /// Print a script with which a shell completes commands and flags
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write the man pages: raft-node.1, and one for each command
    Man {
        /// Folder for the pages; created if need be
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
}

/// Flags override the file.
#[derive(Debug, Args)]
struct ServeArgs {
    /// TOML file of the node; needed unless variables have all settings
    #[arg(long, value_name = "FILE", env = "RAFT_NODE_CONFIG")]
    config: Option<PathBuf>,
    /// Only check the settings and the certificates, and say what a start would do; nothing is written
    #[arg(long)]
    check: bool,
    /// Instead of `node.data_dir`
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Instead of `node.listen`
    #[arg(long, value_name = "ADDRESS", value_parser = parse_listen_address)]
    listen: Option<SocketAddr>,
    /// Join a cluster that has begun without this node; `raft-node member add` then adds it. Of no effect on a node
    /// that has started before
    #[arg(long)]
    join: bool,
    /// Storage engine of the log, instead of `storage.engine`
    #[arg(long, env = "RAFT_NODE_ENGINE")]
    engine: Option<EngineName>,
    /// Instead of `log.level`: error, warn, info, debug, trace, or directives like `info,raft_net=debug`
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Instead of `log.format`
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<LogFormat>,
    /// Exit with this code instead of 1 if damaged data is not repaired, so that a service manager can tell when not to restart
    #[arg(long, value_name = "CODE", value_parser = clap::value_parser!(u8).range(1..))]
    damage_exit_code: Option<u8>,
}

/// Arguments of commands that work on a node's data directory.
#[derive(Debug, Args)]
struct OfflineArgs {
    /// TOML file of the node; needed unless variables have all settings
    #[arg(long, value_name = "FILE", env = "RAFT_NODE_CONFIG")]
    config: Option<PathBuf>,
    /// Instead of `node.data_dir`
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Print JSON, errors too
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct RecoverArgs {
    #[command(flatten)]
    node: OfflineArgs,
    /// Make the change, instead of only showing what would follow
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    bump: bump::RevisionArgs,
    /// Switch authentication off, as after the password of root was lost. Users and roles stay
    #[arg(long)]
    disable_auth: bool,
}

#[derive(Debug, Args)]
struct BackupArgs {
    #[command(flatten)]
    node: OfflineArgs,
    /// The backup: a regular file
    #[arg(value_name = "BACKUP")]
    file: PathBuf,
}

#[derive(Debug, Args)]
struct RestoreArgs {
    #[command(flatten)]
    backup: BackupArgs,
    /// Storage engine of the log, instead of `storage.engine`
    #[arg(long, env = "RAFT_NODE_ENGINE")]
    engine: Option<EngineName>,
    #[command(flatten)]
    bump: bump::RevisionArgs,
}

#[derive(Debug, Subcommand)]
enum CertCommand {
    /// Make the authority of a cluster: ca.pem for everybody, ca.key for nobody but you
    Ca {
        /// Name of the cluster: lower-case letters, digits, hyphens
        #[arg(long)]
        cluster: String,
        #[command(flatten)]
        out: OutArgs,
    },
    /// Make the certificate of a node: node-ID.pem and node-ID.key
    Node {
        #[command(flatten)]
        authority: AuthorityArgs,
        /// Id of the node, from 1
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        #[command(flatten)]
        out: OutArgs,
    },
    /// Make the certificate of a client: client-NAME.pem and client-NAME.key
    Client {
        #[command(flatten)]
        authority: AuthorityArgs,
        /// Name of the client: lower-case letters, digits, hyphens
        #[arg(long)]
        name: String,
        #[command(flatten)]
        out: OutArgs,
    },
    /// Make the certificate of a node's port for etcd's API: etcd.pem and etcd.key
    Etcd {
        #[command(flatten)]
        authority: AuthorityArgs,
        /// A host name or IP address under which clients reach the node; give this for each
        #[arg(long = "host", value_name = "HOST", required = true, value_delimiter = ',', value_parser = cert::parse_host)]
        hosts: Vec<String>,
        #[command(flatten)]
        out: OutArgs,
    },
}

#[derive(Debug, Args)]
struct AuthorityArgs {
    /// Folder with the files that `cert ca` made
    #[arg(id = "authority", long = "ca", value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Debug, Args)]
struct OutArgs {
    /// Folder for the new files; created if need be
    #[arg(id = "out", long = "out", value_name = "DIR")]
    dir: PathBuf,
    /// How many days the certificate is valid: 90, 90d or 1y. Nodes and clients do not check the dates of an authority
    #[arg(long, default_value_t = cert::DAYS, value_parser = parse_days)]
    days: u32,
    /// Overwrite files that exist
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct ClientArgs {
    /// TOML file of the client; needed unless variables have all settings
    #[arg(long, value_name = "FILE", env = "RAFT_CLIENT_CONFIG")]
    config: Option<PathBuf>,
    /// How long to try in all, like 5 (seconds), 300ms or 2m [default: 5s, or `timeout_ms` of the file]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// Connect over TCP at once, and not only when UDP brings no answer
    #[arg(long)]
    tcp: bool,
    /// Print JSON, errors too
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct StatusArgs {
    /// Show where the time of writes goes instead, on nodes with `timings = true` in `[metrics]`
    #[arg(long)]
    timings: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
struct PutArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    /// The value; `-` reads it from standard input. Write `--` before a key or a value that may look like a flag
    #[arg(allow_hyphen_values = true)]
    value: OsString,
    /// Delete the key after this time, unless it is put again: 30 (seconds), 2m; needs history, and uses no session
    #[arg(long, value_name = "TIME", value_parser = history::parse_ttl)]
    ttl: Option<i64>,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
struct SessionArgs {
    /// Do not open a session first: faster, but when the reply is lost, the outcome is unknown (exit code 5) instead of the write being repeated
    #[arg(long)]
    no_session: bool,
}

#[derive(Debug, Args)]
struct GetArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    #[command(flatten)]
    freshness: FreshnessArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
struct FreshnessArgs {
    /// How fresh the answer must be
    #[arg(long, value_enum, default_value_t, value_name = "HOW")]
    consistency: Freshness,
    /// Short for `--consistency stale`
    #[arg(long, conflicts_with = "consistency")]
    stale: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Freshness {
    /// Sees every write that was acknowledged before
    #[default]
    Linearizable,
    /// The same, as far as clocks can be trusted: a leader with a lease asks nobody
    Lease,
    /// What the first reachable node has, however old
    Stale,
}

#[derive(Debug, Args)]
struct SnapshotArgs {
    /// Only this node [default: all of them, one after the other]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// How long to wait for each node, which writes its whole state: 90s, 500ms
    #[arg(long, value_name = "TIME", default_value = "3600s", value_parser = parse_duration)]
    wait: Duration,
    /// Also at a node that is removed or cut off, so that its data may be old
    #[arg(long)]
    stale: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
struct TransferArgs {
    /// Id of the node that is to lead [default: the one that can take over soonest]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
struct DeleteArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
struct CasArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    /// The revision that the key must have, as `get --json` shows it; 0: the key must not exist
    #[arg(long = "expect", value_name = "REVISION")]
    expected: u64,
    /// The new value; `-` reads it from standard input. Write `--` before a key or a value that may look like a flag
    #[arg(allow_hyphen_values = true)]
    value: OsString,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
struct ScanArgs {
    /// First key [default: the first there is]
    #[arg(allow_negative_numbers = true)]
    start: Option<OsString>,
    /// End before this key
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    end: Option<OsString>,
    /// Only keys that begin with this
    #[arg(long, conflicts_with_all = ["start", "end"], allow_negative_numbers = true)]
    prefix: Option<OsString>,
    /// Most keys to list
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    #[command(flatten)]
    freshness: FreshnessArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// How a command that ran to its end came out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Done {
    Ok,
    /// No such key, or another revision.
    NotFound,
    /// No leader among the nodes.
    NoLeader,
    /// Nothing was changed: the command has only shown what it would do.
    DryRun,
    /// Another program was run, and has ended with this code.
    Exit(u8),
}

/// Does what the command line says.
pub(crate) fn main() -> ExitCode {
    let line: Vec<OsString> = std::env::args_os().collect();
    if line.first().is_some_and(|name| name == supervisor::NAME) {
        return match supervisor::Args::try_parse_from(line) {
            Ok(args) => report(supervisor::run(&args), args.json, None),
            Err(error) => arguments::report(&error),
        };
    }
    if let Some(flags) = as_etcd::flags(&line) {
        return as_etcd::main(flags);
    }
    arguments::parse(&line).map_or_else(|error| arguments::report(&error), run)
}

/// Runs the command and reports its error.
fn run(cli: Cli) -> ExitCode {
    let json = cli.command.wants_json();
    let if_damaged = if let Command::Serve(args) = &cli.command { args.damage_exit_code } else { None };
    let outcome = match cli.command {
        Command::Dev(args) => dev::run(&args),
        Command::Init(args) => init::run(&args),
        Command::NewCluster(args) => new_cluster::run(&args),
        Command::Serve(args) => serve::run(args),
        Command::Etcd { flags } => return as_etcd::main(&flags),
        Command::Cert(command) => cert::run(command),
        Command::Put(args) => commands::put(&args),
        Command::Get(args) => commands::get(&args),
        Command::Delete(args) => commands::delete(&args),
        Command::Cas(args) => commands::cas(&args),
        Command::Scan(args) => commands::scan(&args),
        Command::Watch(args) => watch::run(&args),
        Command::Lock(args) => lock::run(&args),
        Command::History(command) => history::run(&command),
        Command::Upgrade(command) => upgrade::run(&command),
        Command::Import(args) => import::run(&args),
        Command::Status(args) => status::run(&args.client, args.timings),
        Command::Verify(args) => verify::run(&args),
        Command::Member(args) => member::run(&args),
        Command::Transfer(args) => commands::transfer(&args),
        Command::Snapshot(args) => snapshot::run(&args),
        Command::Recover(args) => recover::run(&args),
        Command::Backup(args) => backup::run(&args),
        Command::Restore(args) => restore::run(&args),
        Command::Completions { shell } => manual::completions(shell),
        Command::Man { out } => manual::man(&out),
    };
    report(outcome, json, if_damaged)
}

/// Prints the error, if any, and returns the exit code.
fn report(outcome: Result<Done, anyhow::Error>, json: bool, if_damaged: Option<u8>) -> ExitCode {
    match outcome {
        Ok(Done::Ok) => ExitCode::SUCCESS,
        Ok(Done::NotFound) => ExitCode::from(3),
        Ok(Done::NoLeader) => ExitCode::from(4),
        Ok(Done::DryRun) => ExitCode::from(6),
        Ok(Done::Exit(code)) => ExitCode::from(code),
        Err(error) => {
            let code = if_damaged.filter(|_| error.is::<remedy::NeedsRepair>()).unwrap_or_else(|| exit_code(&error));
            let message = told(&error);
            let line = if json {
                output::json_line(&serde_json::json!({ "error": message, "exit_code": code }))
            } else {
                output::labelled("error", &message)
            };
            // The exit code counts even when nobody reads the message.
            let say = move || drop(writeln!(std::io::stderr(), "{line}"));
            // A lack of threads may be the very error to be told.
            output::say_within(PATIENCE, say.clone()).unwrap_or_else(|_| say());
            ExitCode::from(code)
        }
    }
}

impl Command {
    fn wants_json(&self) -> bool {
        if let Command::Import(args) = self {
            return args.json;
        }
        if let Command::Backup(args) = self {
            return args.json;
        }
        self.offline().is_some_and(|node| node.json) || self.client().is_some_and(|client| client.json)
    }

    /// The arguments of a command that works on a data directory.
    fn offline(&self) -> Option<&OfflineArgs> {
        match self {
            Command::NewCluster(node)
            | Command::Recover(RecoverArgs { node, .. })
            | Command::Restore(RestoreArgs { backup: BackupArgs { node, .. }, .. }) => Some(node),
            _ => None,
        }
    }

    /// The arguments of a command that talks to a cluster.
    fn client(&self) -> Option<&ClientArgs> {
        match self {
            Command::Put(PutArgs { client, .. })
            | Command::Get(GetArgs { client, .. })
            | Command::Delete(DeleteArgs { client, .. })
            | Command::Cas(CasArgs { client, .. })
            | Command::Scan(ScanArgs { client, .. })
            | Command::Member(MemberArgs { client, .. })
            | Command::Transfer(TransferArgs { client, .. })
            | Command::Snapshot(SnapshotArgs { client, .. })
            | Command::Watch(watch::WatchArgs { client, .. })
            | Command::Lock(lock::LockArgs { client, .. })
            | Command::Verify(verify::VerifyArgs { client, .. })
            | Command::Status(StatusArgs { client, .. }) => Some(client),
            Command::History(command) => Some(command.client()),
            Command::Upgrade(command) => Some(command.client()),
            _ => None,
        }
    }
}

fn exit_code(error: &anyhow::Error) -> u8 {
    match error.downcast_ref::<client::Error>() {
        Some(client::Error::Timeout { .. }) => 4,
        Some(client::Error::OutcomeUnknown { .. }) => 5,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_names_all_protocols() {
        let printed = Cli::try_parse_from(["raft-node", "--version"]).unwrap_err().to_string();
        let version = env!("CARGO_PKG_VERSION");
        let expected = format!("raft-node {version} (protocols raft/11, raft-client/2, raft-forward/2)");
        assert!(printed.starts_with(&expected), "{printed}");
    }

    fn parse(line: &str) -> Result<Command, clap::error::ErrorKind> {
        let line: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
        arguments::parse(&line).map(|cli| cli.command).map_err(|e| e.kind())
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
            assert!(parse(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn wrong_usage_is_refused() {
        use clap::error::ErrorKind;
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
            assert_eq!(parse(line).err(), Some(kind), "{line}");
        }
    }

    #[test]
    fn errors_have_codes_of_their_own() {
        let unknown = client::Error::OutcomeUnknown { why: String::new() };
        assert_eq!(exit_code(&anyhow::Error::from(unknown).context("putting")), 5);
        let timeout = client::Error::Timeout {
            waited: Duration::ZERO,
            reason: client::Missing::Leader,
            nodes: client::Complaints::default(),
        };
        assert_eq!(exit_code(&timeout.into()), 4);
        assert_eq!(exit_code(&anyhow::anyhow!("other")), 1);
    }
}
