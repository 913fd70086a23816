//! The flags of etcd 3.5 and later. This one table drives the parser, `--help` and the manual.

/// The one flag whose empty value does not stand for its default: it switches passwords off.
pub(super) const MAY_BE_EMPTY: &str = "auth-token";

/// What becomes of a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// With what it does here.
    Used(&'static str),
    Ignored,
    /// Unless it is empty or has its default. With the reason.
    Refused(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// On the command line it needs no value.
    Switch,
    Text,
    /// Items with commas between them. YAML may also have a sequence.
    List,
    /// Like `5s`. YAML may also have nanoseconds.
    Duration,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    /// Without `experimental-`, which may stand before any name.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) default: &'static str,
    pub(super) class: Class,
}

const DISCOVERY: &str = "there is no discovery: list the members in --initial-cluster";
const WAL_DIR: &str = "the log is in `member/log` in the data directory. That folder may be a mount point, but then the member \
    cannot repair itself. To convert etcd's data, first move the files of its log into `member/wal`";

const fn used(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind, default, class: Class::Used(help) }
}

const fn refused(name: &'static str, kind: Kind, default: &'static str, why: &'static str) -> Flag {
    Flag { name, kind, default, class: Class::Refused(why) }
}

use Kind::{Duration, List, Switch, Text};

#[rustfmt::skip]
const HEEDED: &[Flag] = &[
    used("config-file", Text, "", "YAML, in place of all flags and ETCD_* variables"),
    used("name", Text, "default", "This member's name"),
    used("data-dir", Text, "", "Without it, NAME.etcd. A directory of etcd is converted"),
    used("listen-client-urls", List, "http://localhost:2379", "TCP addresses and Unix sockets for clients"),
    used("listen-client-http-urls", List, "", "Further ones, without gRPC"),
    used("advertise-client-urls", List, "", "Without it, those to listen at"),
    used("listen-metrics-urls", List, "", "Addresses for metrics, probes and the status page"),
    used("listen-peer-urls", List, "http://localhost:2380", "Where to listen for peers"),
    used("initial-advertise-peer-urls", List, "http://localhost:2380", "Peers dial the first"),
    used("initial-cluster", List, "", "NAME=URL of each member, for the first start"),
    used("initial-cluster-state", Text, "new", "new or existing, for the first start"),
    used("initial-cluster-token", Text, "etcd-cluster", "Tells clusters with the same founders apart; no secret"),
    used("force-new-cluster", Switch, "false", "Go on as the only member"),
    used("heartbeat-interval", Text, "100", "In milliseconds"),
    used("election-timeout", Text, "1000", "In milliseconds"),
    used("pre-vote", Switch, "true", "Ask before an election"),
    used("max-txn-ops", Text, "128", "At most 16384"),
    used("max-request-bytes", Text, "1572864", "At most 4 MiB"),
    used("quota-backend-bytes", Text, "0", "The store's size from which puts are refused. With 0 only the disk limits it"),
    used("max-concurrent-streams", Text, "", "Calls in progress on a connection (at most 16384), and in the gateway"),
    used("max-learners", Text, "", "Members that were added with --learner. Without it there is no limit"),
    used("auto-compaction-mode", Text, "periodic", "periodic or revision"),
    used("auto-compaction-retention", Text, "0", "Hours, a time like 30m, or revisions; 0 is off"),
    used("watch-progress-notify-interval", Duration, "10m", "For watchers that ask for progress"),
    used("grpc-keepalive-interval", Duration, "0s", "Ping a client of gRPC that has been silent for so long; 0s is off"),
    used("grpc-keepalive-timeout", Duration, "20s", "Close the connection if such a ping has no answer for so long"),
    used("enable-grpc-gateway", Switch, "true", "Serve JSON under /v3/"),
    used("enable-v2", Switch, "false", "Only warns that there is no API v2"),
    used("v2-deprecation", Text, "", "With write-only-skip-check, etcd's data are converted without their keys of v2"),
    used("cert-file", Text, "", "The certificate for https client and metrics URLs"),
    used("key-file", Text, "", "Its key"),
    used("auto-tls", Switch, "false", "Without those two, make a certificate at each start, which no client can verify"),
    used("trusted-ca-file", Text, "", "Clients need a certificate of this authority"),
    used("client-cert-auth", Switch, "false", "A client is the user that its certificate names"),
    used("client-crl-file", Text, "", "Revoked certificates of clients"),
    used("client-cert-allowed-cn", List, "", "A client's certificate needs one of these common names"),
    used("client-cert-allowed-hostname", List, "", "It must name one of these hosts"),
    used("tls-min-version", Text, "TLS1.2", "For clients; peers always speak TLS 1.3"),
    used("cipher-suites", List, "", "For TLS 1.2"),
    used("peer-cert-file", Text, "", "The certificate for https peer URLs, for server and client use"),
    used("peer-key-file", Text, "", "Its key"),
    used("peer-client-cert-file", Text, "", "Another certificate for client use, shown when this member dials"),
    used("peer-client-key-file", Text, "", "Its key"),
    used("peer-trusted-ca-file", Text, "", "The authority of the peers. Without it they need RAFT_NODE_PEER_SECRET"),
    used("peer-client-cert-auth", Switch, "true", "Always on: peers must show a certificate or RAFT_NODE_PEER_SECRET"),
    used("peer-crl-file", Text, "", "Revoked certificates of peers"),
    used("peer-cert-allowed-cn", List, "", "A peer's certificate needs one of these common names"),
    used("peer-cert-allowed-hostname", List, "", "It must name one of these hosts"),
    used("peer-skip-client-san-verification", Switch, "false", "Do not check the address that a peer sends from"),
    used("auth-token", Text, "simple", "Of jwt only ttl counts. An empty value switches passwords off"),
    used("auth-token-ttl", Text, "300", "Seconds without use after which a token ends"),
    used("bcrypt-cost", Text, "10", "For new passwords"),
    used("log-level", Text, "info", "debug, info, warn, error, panic or fatal"),
    used("log-format", Text, "json", "json or console"),
    used("log-outputs", List, "default", "stderr, stdout or files, which are not rotated"),
    refused("discovery", Text, "", DISCOVERY),
    refused("discovery-srv", Text, "", DISCOVERY),
    refused("discovery-token", Text, "", DISCOVERY),
    refused("discovery-endpoints", List, "", DISCOVERY),
    refused("proxy", Text, "off", "there is no proxy mode"),
    refused("wal-dir", Text, "", WAL_DIR),
    refused("tls-max-version", Text, "TLS1.3", "peers always speak TLS 1.3"),
    refused("cors", List, "*", "requests from web pages are never served"),
    refused("host-whitelist", List, "*", "the header Host is not checked"),
];

const IGNORED_SWITCHES: &[&str] = &[
    "compact-hash-check-enabled",
    "discovery-insecure-skip-tls-verify",
    "discovery-insecure-transport",
    "enable-distributed-tracing",
    "enable-lease-checkpoint",
    "enable-lease-checkpoint-persist",
    "enable-log-rotation",
    "enable-pprof",
    "initial-corrupt-check",
    "initial-election-tick-advance",
    "memory-mlock",
    "next-cluster-version-compatible",
    "peer-auto-tls",
    "set-member-localaddr",
    "socket-reuse-address",
    "socket-reuse-port",
    "stop-grpc-service-on-defrag",
    "strict-reconfig-check",
    "txn-mode-write-with-shared-buffer",
    "unsafe-no-fsync",
];

const IGNORED_VALUES: &[&str] = &[
    "backend-batch-interval",
    "backend-batch-limit",
    "backend-bbolt-freelist-type",
    "bootstrap-defrag-threshold-megabytes",
    "client-cert-file",
    "client-key-file",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "discovery-cacert",
    "discovery-cert",
    "discovery-dial-timeout",
    "discovery-fallback",
    "discovery-keepalive-time",
    "discovery-keepalive-timeout",
    "discovery-key",
    "discovery-password",
    "discovery-proxy",
    "discovery-request-timeout",
    "discovery-srv-name",
    "discovery-user",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-v2v3",
    "feature-gates",
    "grpc-keepalive-min-time",
    "log-rotation-config-json",
    "logger",
    "max-snapshots",
    "max-wals",
    "metrics",
    "proxy-dial-timeout",
    "proxy-failure-wait",
    "proxy-read-timeout",
    "proxy-refresh-interval",
    "proxy-write-timeout",
    "raft-read-timeout",
    "raft-write-timeout",
    "self-signed-cert-validity",
    "snapshot-catch-up-entries",
    "snapshot-catchup-entries",
    "snapshot-count",
    "socket-options",
    "warning-apply-duration",
    "warning-unary-request-duration",
];

pub(super) fn all() -> impl Iterator<Item = Flag> {
    let ignored = |kind| move |name: &&'static str| Flag { name, kind, default: "", class: Class::Ignored };
    HEEDED
        .iter()
        .copied()
        .chain(IGNORED_SWITCHES.iter().map(ignored(Switch)))
        .chain(IGNORED_VALUES.iter().map(ignored(Text)))
}

pub(super) fn find(name: &str) -> Option<Flag> {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    all().find(|flag| flag.name == name)
}
