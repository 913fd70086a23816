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
    /// Overrides `node.data_dir`
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// Overrides `node.listen`
    #[arg(long, value_name = "ADDRESS", value_parser = parse_listen_address)]
    pub(super) listen: Option<SocketAddr>,
    /// With an empty data directory, never bootstrap: wait for `raft-node member add`, even with `join = false` or
    /// after `new-cluster`
    #[arg(long)]
    pub(super) join: bool,
    /// Storage engine of the log. Overrides `storage.engine`
    #[arg(long, env = "RAFT_NODE_ENGINE")]
    pub(super) engine: Option<EngineName>,
    /// Overrides `log.level`: error, warn, info, debug, trace, or directives like `info,raft_net=debug`
    #[arg(long, value_name = "LEVEL")]
    pub(super) log_level: Option<String>,
    /// Overrides `log.format`
    #[arg(long, value_name = "FORMAT")]
    pub(super) log_format: Option<LogFormat>,
    /// Exit with this code instead of 1 if corrupt data is not repaired, so that a service manager does not restart the node
    #[arg(long, value_name = "CODE", value_parser = clap::value_parser!(u8).range(1..))]
    pub(super) damage_exit_code: Option<u8>,
}

/// Arguments of commands that work on a node's data directory.
#[derive(Debug, Args)]
pub(super) struct OfflineArgs {
    /// TOML file of the node; needed unless variables have all settings
    #[arg(long, value_name = "FILE", env = "RAFT_NODE_CONFIG")]
    pub(super) config: Option<PathBuf>,
    /// Overrides `node.data_dir`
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
    /// Carry out the recovery. Without this flag, the command is a dry run
    #[arg(long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) bump: bump::RevisionArgs,
    /// Disable authentication, for example if the password of root is lost. Users and roles stay
    #[arg(long)]
    pub(super) disable_auth: bool,
    #[command(flatten)]
    pub(super) others: OtherNodesArgs,
}

#[derive(Debug, Args)]
pub(super) struct OtherNodesArgs {
    /// Continue although other nodes cannot be asked, for example because their names do not resolve. If one of them is
    /// still a running member, writes are lost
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
    /// Storage engine of the log. Overrides `storage.engine`
    #[arg(long, env = "RAFT_NODE_ENGINE")]
    pub(super) engine: Option<EngineName>,
    #[command(flatten)]
    pub(super) bump: bump::RevisionArgs,
    #[command(flatten)]
    pub(super) others: OtherNodesArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum CertCommand {
    /// Make a cluster's CA: its certificate ca.pem, its secret key ca.key, and an empty CRL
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
    /// Add certificates to the CRL, which is crl.pem in the CA's directory
    ///
    /// Then copy the CRL to every node. Within seconds a node refuses these certificates, and closes their connections.
    Revoke {
        #[command(flatten)]
        authority: AuthorityArgs,
        #[command(flatten)]
        revoked: revoke::Revoked,
    },
}

#[derive(Debug, Args)]
pub(super) struct AuthorityArgs {
    /// Directory with the files that `cert ca` made. For a CA of your own: ca.pem, ca.key and, to issue certificates for nodes and
    /// clients, a file ca.cluster with the cluster's name
    #[arg(id = "authority", long = "ca", value_name = "DIR")]
    pub(super) dir: PathBuf,
}

#[derive(Debug, Args)]
pub(super) struct OutArgs {
    /// Directory for the new files; created if it is missing
    #[arg(id = "out", long = "out", value_name = "DIR")]
    pub(super) dir: PathBuf,
    /// How many days the certificate is valid: 90, 90d or 1y. etcd's clients refuse all certificates of an expired CA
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
    /// How long the request may take, including retries, like 5 (seconds), 300ms or 2m [default: 5s, or `timeout_ms` of the file]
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
    /// Show the latency of each stage of a write, for nodes with `timings = true` in `[metrics]`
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
    /// Do not open a session. That is faster, but if the reply is lost, the write is not retried and its outcome is
    /// unknown (exit code 5)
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
    /// The consistency of the read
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
    /// The same, if clocks can be trusted: a leader with a lease contacts no other node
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
    /// Accept a node that is removed or partitioned, whose data may be old
    #[arg(long)]
    pub(super) stale: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(super) struct TransferArgs {
    /// Id of the new leader [default: the one that can take over soonest]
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
    /// Start at this key [default: the lowest key]
    #[arg(allow_negative_numbers = true)]
    pub(super) start: Option<OsString>,
    /// End before this key
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    pub(super) end: Option<OsString>,
    /// Only keys that begin with this
    #[arg(long, conflicts_with_all = ["start", "end"], allow_negative_numbers = true)]
    pub(super) prefix: Option<OsString>,
    /// The maximum number of keys to list
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) limit: u32,
    #[command(flatten)]
    pub(super) freshness: FreshnessArgs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}
