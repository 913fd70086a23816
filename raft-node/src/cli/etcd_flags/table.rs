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
const WAL_DIR: &str =
    "the log is always in `member/log`; to convert etcd's data, first move its WAL files into `member/wal`";

const fn used(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind, default, class: Class::Used(help) }
}

const fn refused(name: &'static str, kind: Kind, default: &'static str, why: &'static str) -> Flag {
    Flag { name, kind, default, class: Class::Refused(why) }
}

use Kind::{Duration, List, Switch, Text};

#[rustfmt::skip]
const HEEDED: &[Flag] = &[
    used("config-file", Text, "", "A YAML file that replaces all flags and variables"),
    used("name", Text, "default", "This member's name"),
    used("data-dir", Text, "", "The data directory, by default NAME.etcd. A directory that etcd wrote is converted"),
    used("listen-client-urls", List, "http://localhost:2379", "TCP addresses and Unix sockets for clients"),
    used("listen-client-http-urls", List, "", "Further addresses for clients, without gRPC"),
    used("advertise-client-urls", List, "", "The URLs that clients are told, by default those of --listen-client-urls"),
    used("listen-metrics-urls", List, "", "Addresses for metrics, probes and the status page"),
    used("listen-peer-urls", List, "http://localhost:2380", "Addresses for peers"),
    used("initial-advertise-peer-urls", List, "http://localhost:2380", "This member's peer URLs, for the first start. Peers dial only the first URL"),
    used("initial-cluster", List, "", "NAME=URL of each member, for the first start"),
    used("initial-cluster-state", Text, "new", "new or existing, for the first start"),
    used("initial-cluster-token", Text, "etcd-cluster", "Tells clusters with the same initial members apart, for the first start; not a secret"),
    used("force-new-cluster", Switch, "false", "Disaster recovery: continue as the only member. It acts once, however long it stays set"),
    used("heartbeat-interval", Text, "100", "The time between heartbeats, in milliseconds"),
    used("election-timeout", Text, "1000", "The election timeout, in milliseconds"),
    used("pre-vote", Switch, "true", "Ask whether an election can be won before raising the term"),
    used("max-txn-ops", Text, "128", "The most operations in a transaction, up to 16384"),
    used("max-request-bytes", Text, "1572864", "The longest request, at most 4 MiB"),
    used("quota-backend-bytes", Text, "0", "The store's size from which puts are refused. With 0 only the disk limits the store: etcd's default of 2 GiB does not apply"),
    used("max-concurrent-streams", Text, "", "Calls in progress on one connection, at most 16384; further calls wait. All calls of the JSON gateway, except logins, count as one connection"),
    used("max-learners", Text, "", "The most members that were added with --learner. By default there is no limit"),
    used("auto-compaction-mode", Text, "periodic", "periodic or revision"),
    used("auto-compaction-retention", Text, "0", "Hours, a time like 30m, or revisions; 0 is off"),
    used("watch-progress-notify-interval", Duration, "10m", "The time between progress notifications, for watchers that ask for them"),
    used("grpc-keepalive-interval", Duration, "0s", "Ping a gRPC client that has been silent this long; 0s is off. Set it below a load balancer's idle timeout"),
    used("grpc-keepalive-timeout", Duration, "20s", "Close the connection if a keepalive ping has no answer for this long"),
    used("enable-grpc-gateway", Switch, "true", "Serve JSON under /v3/"),
    used("enable-v2", Switch, "false", "Only warns that there is no API v2"),
    used("v2-deprecation", Text, "", "With write-only-skip-check, etcd's data are converted without their keys of v2"),
    used("cert-file", Text, "", "The certificate for https client and metrics URLs"),
    used("key-file", Text, "", "The key of --cert-file"),
    used("auto-tls", Switch, "false", "Without --cert-file, make a certificate in memory at each start, which no client can verify. Unlike in etcd, --trusted-ca-file still applies"),
    used("trusted-ca-file", Text, "", "Clients need a certificate from this CA"),
    used("client-cert-auth", Switch, "false", "A client is the user that its certificate names"),
    used("client-crl-file", Text, "", "The CRL for clients"),
    used("client-cert-allowed-cn", List, "", "A client's certificate needs one of these common names"),
    used("client-cert-allowed-hostname", List, "", "A client's certificate must name one of these hosts"),
    used("tls-min-version", Text, "TLS1.2", "For clients; peers always speak TLS 1.3"),
    used("cipher-suites", List, "", "The cipher suites for TLS 1.2"),
    used("peer-cert-file", Text, "", "The certificate for https peer URLs, for server and client use"),
    used("peer-key-file", Text, "", "The key of --peer-cert-file"),
    used("peer-client-cert-file", Text, "", "Another certificate for client use, shown when this member dials"),
    used("peer-client-key-file", Text, "", "The key of --peer-client-cert-file"),
    used("peer-trusted-ca-file", Text, "", "The CA of the peers. Without one, peers need RAFT_NODE_PEER_SECRET"),
    used("peer-client-cert-auth", Switch, "true", "Always on: peers must show a certificate or RAFT_NODE_PEER_SECRET"),
    used("peer-crl-file", Text, "", "The CRL for peers"),
    used("peer-cert-allowed-cn", List, "", "A peer's certificate needs one of these common names"),
    used("peer-cert-allowed-hostname", List, "", "A peer's certificate must name one of these hosts"),
    used("peer-skip-client-san-verification", Switch, "false", "Do not check the address that a peer sends from"),
    used("auth-token", Text, "simple", "simple or jwt. Of jwt only ttl counts, since all tokens work at every member. An empty value turns passwords off"),
    used("auth-token-ttl", Text, "300", "Seconds without use after which a token expires"),
    used("bcrypt-cost", Text, "10", "The cost of hashing a new password"),
    used("log-level", Text, "info", "debug, info, warn, error, panic or fatal. Security events are logged at every level"),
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
