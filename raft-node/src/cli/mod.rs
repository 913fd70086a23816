//! The command line. [`grammar`] lists the commands, [`arguments`] reads them, and this file runs them.

mod args;
mod arguments;
mod as_etcd;
mod backup;
mod backup_file;
mod bump;
mod cert;
mod commands;
mod dev;
mod etcd_check;
mod etcd_flags;
mod etcd_log;
mod etcd_snapshot;
mod exit;
mod grammar;
mod history;
mod import;
mod init;
mod keys;
mod limits;
mod lock;
mod manual;
mod member;
mod new_cluster;
mod node_or_client;
mod offline;
mod output;
mod parent;
mod progress;
mod recover;
mod restore;
mod revoke;
mod scratch;
mod serve;
mod settings;
mod shards;
mod shards_admin;
mod signals;
mod snapshot;
mod status;
mod templates;
mod upgrade;
mod values;
mod verify;
mod version;
mod watch;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser as _;

use self::args::{
    AuthorityArgs, BackupArgs, CertCommand, ClientArgs, OfflineArgs, OutArgs, RecoverArgs, RestoreArgs, ServeArgs,
    SnapshotArgs, StatusArgs, TransferArgs,
};
use self::exit::{Done, report};
use self::grammar::{Cli, Command};
use self::lock::supervisor;
use self::values::{parse_days, parse_duration};
use self::version::VERSION;
use crate::daemon::told;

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
        Command::Put(args) => keys::put(&args),
        Command::Get(args) => keys::get(&args),
        Command::Delete(args) => keys::delete(&args),
        Command::Cas(args) => keys::cas(&args),
        Command::Scan(args) => keys::scan(&args),
        Command::Watch(args) => watch::run(&args),
        Command::Lock(args) => lock::run(&args),
        Command::History(command) => history::run(&command),
        Command::Upgrade(command) => upgrade::run(&command),
        Command::Import(args) => import::run(&args),
        Command::Status(args) => status::run(&args),
        Command::Verify(args) => verify::run(&args),
        Command::Member(args) => member::run(&args),
        Command::Shards(args) => shards_admin::run(&args),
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
