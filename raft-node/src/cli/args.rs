//! The flags that several commands share, and those of the basic commands.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum, ValueHint};
use raft_node::config::flags::parse_listen_address;
use raft_node::config::{EngineName, LogFormat};

use super::backup_file::BackupFile;
use super::values::{DAYS, parse_days, parse_duration, parse_host, parse_ttl};
use super::{bump, revoke};

/// Flags override the file.
#[derive(Debug, Args)]
pub(super) struct ServeArgs {
    /// TOML file of the node; needed unless variables have all settings
    #[arg(long, value_name = "FILE", env = "RAFT_NODE_CONFIG")]
    pub(super) config: Option<PathBuf>,
    /// Only check the settings and the certificates, and say what a start would do; nothing is written
    #[arg(long)]
    pub(super) check: bool,
    /// Instead of `node.data_dir`
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// Instead of `node.listen`
    #[arg(long, value_name = "ADDRESS", value_parser = parse_listen_address)]
    pub(super) listen: Option<SocketAddr>,
    /// Join a cluster that has begun without this node; `raft-node member add` then adds it. Of no effect on a node
    /// that has started before
    #[arg(long)]
    pub(super) join: bool,
    /// Storage engine of the log, instead of `storage.engine`
    #[arg(long, env = "RAFT_NODE_ENGINE")]
    pub(super) engine: Option<EngineName>,
    /// Instead of `log.level`: error, warn, info, debug, trace, or directives like `info,raft_net=debug`
    #[arg(long, value_name = "LEVEL")]
    pub(super) log_level: Option<String>,
    /// Instead of `log.format`
    #[arg(long, value_name = "FORMAT")]
    pub(super) log_format: Option<LogFormat>,
    /// Exit with this code instead of 1 if damaged data is not repaired, so that a service manager can tell when not to restart
    #[arg(long, value_name = "CODE", value_parser = clap::value_parser!(u8).range(1..))]
    pub(super) damage_exit_code: Option<u8>,
}

/// Arguments of commands that work on a node's data directory.
#[derive(Debug, Args)]
pub(super) struct OfflineArgs {
    /// TOML file of the node; needed unless variables have all settings
    #[arg(long, value_name = "FILE", env = "RAFT_NODE_CONFIG")]
    pub(super) config: Option<PathBuf>,
    /// Instead of `node.data_dir`
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// Print JSON, errors too
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub(super) struct RecoverArgs {
    #[command(flatten)]
    pub(super) node: OfflineArgs,
    /// Make the change, instead of only showing what would follow
    #[arg(long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) bump: bump::RevisionArgs,
    /// Switch authentication off, as after the password of root was lost. Users and roles stay
    #[arg(long)]
    pub(super) disable_auth: bool,
    #[command(flatten)]
    pub(super) others: OtherNodesArgs,
}

#[derive(Debug, Args)]
pub(super) struct OtherNodesArgs {
    /// Go on although other nodes cannot be asked, as with an expired certificate. If one of them is a member that still
    /// runs, writes are lost
    #[arg(long)]
    pub(super) assume_lost: bool,
}

#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    #[command(flatten)]
    pub(super) node: OfflineArgs,
    /// A regular file, or `-` for standard input, which is first copied into the data directory
    #[arg(value_name = "BACKUP", value_parser = BackupFile::parser(), value_hint = ValueHint::FilePath)]
    pub(super) file: BackupFile,
}

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    pub(super) backup: BackupArgs,
    /// Storage engine of the log, instead of `storage.engine`
    #[arg(long, env = "RAFT_NODE_ENGINE")]
    pub(super) engine: Option<EngineName>,
    #[command(flatten)]
    pub(super) bump: bump::RevisionArgs,
    #[command(flatten)]
    pub(super) others: OtherNodesArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum CertCommand {
    /// Make the authority of a cluster: ca.pem for everybody, ca.key for nobody but you, and an empty revocation list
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
        /// A host name or IP address under which clients reach the node; give this for each. The loopback names are added
        #[arg(long = "host", value_name = "HOST", required = true, value_delimiter = ',', value_parser = parse_host)]
        hosts: Vec<String>,
        #[command(flatten)]
        out: OutArgs,
    },
    /// Add certificates to the revocation list, crl.pem in the authority's folder
    ///
    /// Then copy the list to every node. Within seconds a node refuses these certificates, and ends their connections.
    Revoke {
        #[command(flatten)]
        authority: AuthorityArgs,
        #[command(flatten)]
        revoked: revoke::Revoked,
    },
}

#[derive(Debug, Args)]
pub(super) struct AuthorityArgs {
    /// Folder with the files that `cert ca` made. For a CA of your own: ca.pem, ca.key and, to issue certificates for nodes and
    /// clients, a file ca.cluster with the cluster's name
    #[arg(id = "authority", long = "ca", value_name = "DIR")]
    pub(super) dir: PathBuf,
}

#[derive(Debug, Args)]
pub(super) struct OutArgs {
    /// Folder for the new files; created if need be
    #[arg(id = "out", long = "out", value_name = "DIR")]
    pub(super) dir: PathBuf,
    /// How many days the certificate is valid: 90, 90d or 1y. etcd's clients refuse all certificates of an expired authority
    #[arg(long, default_value_t = DAYS, value_parser = parse_days)]
    pub(super) days: u32,
    /// Overwrite files that exist
    #[arg(long)]
    pub(super) force: bool,
}

#[derive(Debug, Args)]
pub(super) struct ClientArgs {
    /// TOML file of the client; needed unless variables have all settings
    #[arg(long, value_name = "FILE", env = "RAFT_CLIENT_CONFIG")]
    pub(super) config: Option<PathBuf>,
    /// How long to try in all, like 5 (seconds), 300ms or 2m [default: 5s, or `timeout_ms` of the file]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(super) timeout: Option<Duration>,
    /// Connect over TCP at once, and not only when UDP brings no answer
    #[arg(long)]
    pub(super) tcp: bool,
    /// Print JSON, errors too
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    /// Show where the time of writes goes instead, on nodes with `timings = true` in `[metrics]`
    #[arg(long)]
    pub(super) timings: bool,
    /// Only check that the cluster and each shard keep their quorum without this node; the exit code is 0 if they do
    #[arg(long, value_name = "ID", conflicts_with = "timings", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) can_stop: Option<u64>,
    /// With --can-stop: wait up to this long until the node may be stopped, like 90s or 5m
    #[arg(long, value_name = "TIME", requires = "can_stop", conflicts_with = "timings", value_parser = parse_duration)]
    pub(super) wait: Option<Duration>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(super) struct PutArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(super) key: OsString,
    /// The value; `-` reads it from standard input. Write `--` before a key or a value that may look like a flag
    #[arg(allow_hyphen_values = true)]
    pub(super) value: OsString,
    /// Delete the key after this time, unless it is put again: 30 (seconds), 2m; needs history, and uses no session
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub(super) ttl: Option<i64>,
    #[command(flatten)]
    pub(super) session: SessionArgs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(super) struct SessionArgs {
    /// Do not open a session first: faster, but when the reply is lost, the outcome is unknown (exit code 5) instead of the write being repeated
    #[arg(long)]
    pub(super) no_session: bool,
}

#[derive(Debug, Args)]
pub(super) struct GetArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(super) key: OsString,
    #[command(flatten)]
    pub(super) freshness: FreshnessArgs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(super) struct FreshnessArgs {
    /// How fresh the answer must be
    #[arg(long, value_enum, default_value_t, value_name = "HOW")]
    pub(super) consistency: Freshness,
    /// Short for `--consistency stale`
    #[arg(long, conflicts_with = "consistency")]
    pub(super) stale: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Freshness {
    /// Sees every write that was acknowledged before
    #[default]
    Linearizable,
    /// The same, as far as clocks can be trusted: a leader with a lease asks nobody
    Lease,
    /// What the first reachable node has, however old
    Stale,
}

#[derive(Debug, Args)]
pub(super) struct SnapshotArgs {
    /// Only this node [default: all of them, one after the other]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) node: Option<u64>,
    /// How long to wait for each node, which writes its whole state: 90s, 500ms
    #[arg(long, value_name = "TIME", default_value = "3600s", value_parser = parse_duration)]
    pub(super) wait: Duration,
    /// Also at a node that is removed or cut off, so that its data may be old
    #[arg(long)]
    pub(super) stale: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(super) struct TransferArgs {
    /// Id of the node that is to lead [default: the one that can take over soonest]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) to: Option<u64>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(super) struct DeleteArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(super) key: OsString,
    #[command(flatten)]
    pub(super) session: SessionArgs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(super) struct CasArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(super) key: OsString,
    /// The revision that the key must have, as `get --json` shows it; 0: the key must not exist
    #[arg(long = "expect", value_name = "REVISION")]
    pub(super) expected: u64,
    /// The new value; `-` reads it from standard input. Write `--` before a key or a value that may look like a flag
    #[arg(allow_hyphen_values = true)]
    pub(super) value: OsString,
    #[command(flatten)]
    pub(super) session: SessionArgs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(super) struct ScanArgs {
    /// First key [default: the first there is]
    #[arg(allow_negative_numbers = true)]
    pub(super) start: Option<OsString>,
    /// End before this key
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    pub(super) end: Option<OsString>,
    /// Only keys that begin with this
    #[arg(long, conflicts_with_all = ["start", "end"], allow_negative_numbers = true)]
    pub(super) prefix: Option<OsString>,
    /// Most keys to list
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) limit: u32,
    #[command(flatten)]
    pub(super) freshness: FreshnessArgs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}
