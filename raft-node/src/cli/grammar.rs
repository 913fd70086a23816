//! The list of commands, with the texts of `--help`.

mod examples;
pub(super) mod groups;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{CommandFactory as _, Parser, Subcommand};

use super::args::{
    BackupArgs, CasArgs, CertCommand, ClientArgs, DeleteArgs, GetArgs, OfflineArgs, PutArgs, RecoverArgs, RestoreArgs,
    ScanArgs, ServeArgs, SnapshotArgs, StatusArgs, TransferArgs,
};
use super::dev::DevArgs;
use super::exit::EXIT_CODES;
use super::init::InitArgs;
use super::member::MemberArgs;
use super::new_cluster::NewClusterArgs;
use super::shards_admin::ShardsArgs;
use super::{VERSION, backup, history, import, lock, upgrade, verify, watch};

/// The whole command line, for the parser, `--help`, the man pages, the completions and the reference.
pub(super) fn command() -> clap::Command {
    groups::apply(examples::apply(Cli::command()))
}

/// A replicated key-value server, and the tools to use and operate it
#[derive(Debug, Parser)]
#[command(name = "raft-node", version = VERSION.as_str(), after_help = EXIT_CODES, disable_help_subcommand = true)]
pub(super) struct Cli {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a cluster on this machine until Ctrl-C, to try things out
    ///
    /// Once the cluster serves, the command prints `RAFT_CLIENT_CONFIG=PATH`. Export that variable for the other commands.
    Dev(DevArgs),
    /// Write certificates and configuration for the nodes and the client of a new cluster
    ///
    /// Each node and the client get a directory, which works wherever it is copied. The nodes wait until
    /// `raft-node new-cluster` bootstraps the cluster. Each node serves its metrics on loopback, 2063 ports above its own
    /// port: at 9464 for 7401.
    Init(InitArgs),
    /// Create a private CA, issue certificates, or revoke them
    #[command(subcommand)]
    Cert(CertCommand),
    /// Run a node until SIGTERM or SIGINT
    ///
    /// A node without data waits to be added to a cluster, or for `new-cluster` to bootstrap one.
    ///
    /// Each key of the file can come from a variable instead: `RAFT_NODE_ID` for `node.id`, `RAFT_NODE_LOG_LEVEL` for
    /// `log.level`, `RAFT_NODE_PEERS=1=HOST:PORT,2=HOST:PORT` for `[peers]`. Flags override both.
    Serve(ServeArgs),
    /// Bootstrap a cluster of nodes that have no data
    ///
    /// With an administrator's client file, the command contacts all initial members, which must be running, and returns when
    /// they have a leader. If a node already has a cluster, nothing is changed, and the exit code is 7.
    ///
    /// With a node's file, the command writes the file `NEW_CLUSTER` into that node's data directory. The node acts on the
    /// file at once, or at its next start. Run this form for each initial member. A member in etcd mode that waits for a dead
    /// initial member needs only --data-dir.
    ///
    /// Run the command once, by hand. In a unit or a start script it would bootstrap an empty cluster whenever the disks are
    /// missing.
    NewCluster(NewClusterArgs),
    /// Run a node in etcd mode, with etcd's flags, variables and data
    ///
    /// `raft-node etcd --help` lists the flags. The server also runs in etcd mode when it is called through a link named `etcd`.
    #[command(disable_help_flag = true)]
    Etcd {
        /// etcd's flags
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<OsString>,
    },
    /// Set a key
    Put(PutArgs),
    /// Print the value of a key
    Get(GetArgs),
    /// Delete a key
    Delete(DeleteArgs),
    /// Set a key if its revision is the expected one (compare-and-swap)
    Cas(CasArgs),
    /// List keys in byte order
    Scan(ScanArgs),
    /// Print the changes of a key or a prefix until Ctrl-C; needs history
    ///
    /// Each line has `put` or `delete`, the key, the revision and the value. No change is lost or repeated when nodes fail.
    Watch(watch::WatchArgs),
    /// Run a command while holding a distributed lock; needs history
    ///
    /// The exit code is that of the command. The command gets `RAFT_LOCK_KEY`, and the fencing token `RAFT_LOCK_REVISION`,
    /// which is higher for each holder. Pass the token on to whatever must refuse a holder that was paused for too long.
    ///
    /// If the lock is about to be lost, the command and its child processes get SIGTERM, then SIGKILL, and the exit code is 1.
    /// They are also terminated if `lock` is killed. So is a process that the command leaves running, unless that process has
    /// its own session.
    #[cfg_attr(not(target_os = "linux"), command(hide = true))]
    Lock(lock::LockArgs),
    /// Show, enable or compact the history, which watches, locks and etcd's API need
    #[command(subcommand)]
    History(history::HistoryCommand),
    /// Show the state of each node, or whether a node may be stopped
    ///
    /// With shards, the command also shows their problems. The exit code is then 4 if a shard takes no commands, and 1 for any
    /// other problem.
    Status(StatusArgs),
    /// List, add, replace or remove members
    Member(MemberArgs),
    /// Transfer leadership to another node, without a failed write
    ///
    /// With shards, this moves the leader of the home group. The leaders of the shards are balanced automatically.
    Transfer(TransferArgs),
    /// Check that the stores of all members are equal at one index
    ///
    /// Each node reads its whole store, and the command fails unless all agree. A node whose store differs from the majority's
    /// counts as corrupt: it stops serving, and is rebuilt from the others unless it has `repair = false`. With shards, the
    /// copies of each shard are compared.
    Verify(verify::VerifyArgs),
    /// Make nodes snapshot their state and compact their logs
    ///
    /// The snapshots stay in the data directories. For a file, use `raft-node backup`. With exit code 4, the nodes that did
    /// answer may have made their snapshots.
    Snapshot(SnapshotArgs),
    /// Wait for the end of an upgrade
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Write a backup to a file or a pipe, or verify one with --inspect
    ///
    /// The backup has every write that was acknowledged before the command, or else the command fails. With `-` as the file,
    /// the backup goes to standard output, and --inspect reads standard input.
    ///
    /// With a client's file, the command works on any machine, and also for a `Replica`. With a node's file, it works on that
    /// node's machine, even if the node is stopped. A node that is stopped or cut off needs --stale, unless it is the only voter.
    /// For `Shards`, use `raft-node shards backup`.
    Backup(backup::MakeBackupArgs),
    /// Bootstrap a cluster from a backup or an etcd snapshot
    ///
    /// This node, whose data directory must be empty, becomes the only voter. With `-` as the file, the backup is read from
    /// standard input.
    Restore(RestoreArgs),
    /// Recover from quorum loss: make a stopped node the only voter
    ///
    /// Use this for disaster recovery, when a majority of the voters is lost for good. Writes that only the other nodes had are
    /// lost. Without --force, the command only shows what the node has and what would follow.
    Recover(RecoverArgs),
    /// Copy the keys and leases of a running etcd into a backup, for `restore`
    ///
    /// Stop etcd's writers first. The keys keep their revisions. Old revisions, users and roles are not copied.
    Import(import::ImportArgs),
    /// Create, move, repair, back up and restore shards, and change their nodes
    ///
    /// These commands administer a cluster of `Shards`, with any application. By default only the client `admin` may run them.
    /// A command takes as long as its work: --timeout limits only the wait for an answer. A command that discards data needs
    /// --force.
    Shards(ShardsArgs),
    /// Print a completion script for a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write the man pages: raft-node.1, and one for each command
    Man {
        /// Directory for the pages; created if it is missing
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
}

impl Command {
    pub(super) fn wants_json(&self) -> bool {
        if let Command::Import(args) = self {
            return args.json;
        }
        if let Command::Backup(args) = self {
            return args.json;
        }
        if let Command::NewCluster(args) = self {
            return args.json;
        }
        self.offline().is_some_and(|node| node.json) || self.client().is_some_and(|client| client.json)
    }

    /// The arguments of a command that works on a data directory.
    pub(super) fn offline(&self) -> Option<&OfflineArgs> {
        match self {
            Command::Recover(RecoverArgs { node, .. })
            | Command::Restore(RestoreArgs { backup: BackupArgs { node, .. }, .. }) => Some(node),
            _ => None,
        }
    }

    /// The arguments of a command that talks to a cluster.
    pub(super) fn client(&self) -> Option<&ClientArgs> {
        match self {
            Command::Put(PutArgs { client, .. })
            | Command::Get(GetArgs { client, .. })
            | Command::Delete(DeleteArgs { client, .. })
            | Command::Cas(CasArgs { client, .. })
            | Command::Scan(ScanArgs { client, .. })
            | Command::Member(MemberArgs { client, .. })
            | Command::Shards(ShardsArgs { client, .. })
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
