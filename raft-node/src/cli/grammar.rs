//! The list of commands, with the texts of `--help`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Parser, Subcommand};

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

/// A node of a replicated key-value store, and the tools to talk to it.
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
    /// When it serves, the line `RAFT_CLIENT_CONFIG=PATH` is printed. With this variable, the other commands talk to it.
    Dev(DevArgs),
    /// Write certificates and a ready folder for each node of a new cluster, and one for its client
    ///
    /// The folders work wherever they are moved or copied, and nothing in them has to be changed later. The nodes wait until
    /// `raft-node new-cluster` bootstraps them. Each node serves its metrics on loopback, 2063 ports above its own port: at
    /// 9464 for 7401.
    Init(InitArgs),
    /// Bootstrap a cluster of nodes that have no data
    ///
    /// With an administrator's client file, it asks all initial members, which must be running, and returns when they have
    /// a leader. If a node has a cluster already, nothing is changed, and the exit code is 7.
    ///
    /// With a node's file, it writes the file `NEW_CLUSTER` into that node's data directory. The node acts on that at once, or
    /// at its next start. Run this form for each initial member. A member that is started as etcd, and waits for one that is
    /// down, needs only --data-dir.
    ///
    /// Run the command by hand: in a unit or a start script it would bootstrap an empty cluster whenever the disks are missing.
    NewCluster(NewClusterArgs),
    /// Run a node until SIGTERM or SIGINT
    ///
    /// A node without data waits to be added to a cluster, or for `new-cluster` to bootstrap a new one.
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
    /// Make a private certificate authority and certificates, or revoke one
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
    ///
    /// With shards, it also shows their problems. The exit code is then 4 if a shard takes no commands, and 1 for any other problem.
    Status(StatusArgs),
    /// Compare the stores of all members at one index; fails unless all agree
    ///
    /// Each node reads its whole store. One whose store differs from those of a majority counts as damaged: it stops
    /// serving, and is rebuilt from the others unless it has `repair = false`. With shards, the copies of each are compared.
    Verify(verify::VerifyArgs),
    /// Show or change who belongs to the cluster
    Member(MemberArgs),
    /// Administer a cluster of `Shards`: create, move, repair, back up and restore its shards, and change its nodes
    ///
    /// It works with any application. By default only the client `admin` may run it. A command takes as long as its work:
    /// --timeout limits only the wait for an answer. One that gives up data needs --force.
    Shards(ShardsArgs),
    /// Have nodes make a snapshot of their state, and compact their logs
    ///
    /// The snapshots stay in the data directories. For a file, use `raft-node backup`.
    Snapshot(SnapshotArgs),
    /// Have the leader hand over to another node, without a failed write
    ///
    /// With shards, this is the leader of the home group. The leaders of the shards spread by themselves.
    Transfer(TransferArgs),
    /// Make a node that is stopped the only voter, when a majority of the others is lost for good
    ///
    /// Shows what the node has and what would follow; only with --force it is done. What only the others had is lost.
    Recover(RecoverArgs),
    /// Write a backup with every write that was acknowledged before, or fail; or verify one with --inspect
    ///
    /// With a client's file it works on any machine, and also for a `Replica`. With a node's file it works on that node's
    /// machine, and also if the node is stopped. A node that is stopped or cut off needs --stale, unless it is the only voter.
    /// For `Shards`, use `raft-node shards backup`.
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
