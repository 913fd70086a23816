//! Every key of the configuration files, with the default that the program gives it, and the tests that need all keys.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use raft_core::NodeId;
use raft_node::client::ClientConfig;
use raft_node::client::protocol::DEFAULT_ADMINISTRATOR;
use raft_node::config::flags::Variables;
use raft_node::config::{ClientFile, NodeConfig, Overrides};
use serde::Serialize;
use testkit::Site;
use toml::{Table, Value};

/// What holds for a key that a file leaves out.
pub(super) enum Setting {
    /// The file is refused. With an example.
    Required(Value),
    /// The key is off, or follows from others. With an example.
    Absent(Value),
    Default(Value),
}

/// By names like `node.id`.
pub(super) type Keys = BTreeMap<&'static str, Setting>;

/// Stands for each certificate and key: a variable must name a file that exists.
const FILE: &str = "Cargo.toml";

fn required(example: impl Into<Value>) -> Setting {
    Setting::Required(example.into())
}

fn absent(example: impl Into<Value>) -> Setting {
    Setting::Absent(example.into())
}

fn default(value: impl Serialize) -> Setting {
    Setting::Default(Value::try_from(value).unwrap())
}

fn millis(time: Duration) -> Setting {
    default(time.as_millis() as u64)
}

fn word(variant: impl std::fmt::Debug) -> Setting {
    default(format!("{variant:?}").to_lowercase())
}

fn keys_without_default() -> Keys {
    Keys::from([
        ("node.id", required(1)),
        ("node.cluster", required("demo")),
        ("node.name", absent("berlin-1")),
        ("node.data_dir", required("data-1")),
        ("node.listen", required("127.0.0.1:7401")),
        ("node.advertise", absent("127.0.0.1:7401")),
        ("peers.1", absent("127.0.0.1:7401")),
        ("peers.2", absent("127.0.0.1:7402")),
        ("tls.ca", required(FILE)),
        ("tls.cert", required(FILE)),
        ("tls.key", required(FILE)),
        ("tls.crl", absent(FILE)),
        ("raft.max_write_stall_ms", absent(800)),
        ("raft.lease_drift_per_mille", absent(10)),
        ("storage.engine", absent("journal")),
        ("storage.history_retention_ms", absent(3_600_000)),
        ("metrics.listen", absent("127.0.0.1:9464")),
        ("etcd.listen", required("127.0.0.1:2379")),
        ("etcd.advertise", absent("https://127.0.0.1:2379")),
        ("etcd.ca", required(FILE)),
        ("etcd.cert", required(FILE)),
        ("etcd.key", required(FILE)),
    ])
}

/// The defaults are what the program makes of a file that has only the required keys.
pub(super) fn of_node() -> Keys {
    let mut keys = keys_without_default();
    let config = node(&file(&keys, is_required));
    let NodeConfig { raft, limits, snapshot, kv, .. } = &config;
    let etcd = config.etcd.as_ref().unwrap();
    keys.extend([
        ("node.tcp", default(config.tcp)),
        ("node.tcp_at_once", default(config.tcp_at_once)),
        ("node.join", default(config.join)),
        ("node.repair", default(config.repair)),
        ("node.congestion_control", word(config.congestion_control)),
        ("raft.election_timeout_ms", millis(raft.election_timeout)),
        ("raft.heartbeat_interval_ms", millis(raft.heartbeat_interval)),
        ("raft.pre_vote", default(raft.pre_vote)),
        ("raft.check_quorum", default(raft.check_quorum)),
        ("raft.no_op_on_election", default(raft.no_op_on_election)),
        ("raft.priority", default(raft.priority)),
        ("raft.max_promotion_lag", default(raft.max_promotion_lag)),
        ("raft.max_append_bytes", default(raft.max_append_bytes)),
        ("raft.max_inflight_appends", default(raft.max_inflight_appends)),
        ("raft.max_inflight_bytes", default(raft.max_inflight_bytes)),
        ("raft.max_uncommitted_bytes", default(raft.max_uncommitted_bytes)),
        ("raft.max_unapplied_bytes", default(raft.max_unapplied_bytes)),
        ("raft.max_cached_bytes", default(raft.max_cached_bytes)),
        ("raft.catch_up_bytes_per_second", default(raft.catch_up_bytes_per_second)),
        ("raft.thrift", default(if raft.early_election { "auto" } else { "never" })),
        ("limits.max_value_bytes", default(limits.max_value_bytes)),
        ("limits.max_client_connections", default(limits.service.connections)),
        ("limits.max_requests_per_client", default(limits.service.in_flight)),
        ("limits.max_reply_bytes_per_connection", default(limits.service.reply_bytes)),
        ("access.administrators", default([DEFAULT_ADMINISTRATOR])),
        ("access.readers", default(&config.access.readers)),
        ("snapshot.entries", default(snapshot.entries)),
        ("snapshot.bytes", default(snapshot.bytes)),
        ("snapshot.keep_entries", default(snapshot.keep_entries)),
        ("snapshot.keep_bytes", default(snapshot.keep_bytes)),
        ("snapshot.lag_bytes", default(snapshot.lag_bytes)),
        ("snapshot.hold_bytes", default(snapshot.hold_bytes)),
        ("snapshot.max_bytes_per_second", default(config.snapshot_bytes_per_second)),
        ("storage.direct_io", default(config.direct_io)),
        ("storage.write_buffer_bytes", default(kv.write_buffer_bytes)),
        ("storage.block_cache_bytes", default(kv.block_cache_bytes)),
        ("storage.value_cache_bytes", default(kv.value_cache_bytes)),
        ("storage.quota_bytes", default(config.quota_bytes.unwrap_or(0))),
        ("storage.scrub_bytes_per_second", default(config.scrub_bytes_per_second)),
        ("storage.scrub_pause_ms", millis(config.scrub_pause)),
        ("log.level", default(&config.log.level)),
        ("log.format", word(config.log.format)),
        ("metrics.timings", default(config.timings)),
        ("etcd.insecure", default(etcd.tls.is_none())),
        ("etcd.client_cert_optional", default(etcd.client_cert_optional)),
        ("etcd.public_member_list", default(etcd.public_member_list)),
        ("etcd.token_ttl_ms", millis(etcd.token_ttl)),
        ("etcd.max_request_bytes", default(etcd.max_request_bytes)),
        ("etcd.max_txn_ops", default(etcd.max_txn_ops)),
        ("etcd.max_connections", default(etcd.max_connections)),
        ("etcd.max_buffered_bytes", default(etcd.max_buffered_bytes)),
        ("etcd.progress_interval_ms", millis(etcd.progress_interval)),
    ]);
    keys
}

pub(super) fn of_client() -> Keys {
    let mut keys = Keys::from([
        ("cluster", required("demo")),
        ("nodes", required(BTreeMap::from([("1", "127.0.0.1:7401"), ("3", "127.0.0.1:7403")]))),
        ("tls", required(BTreeMap::from([("ca", FILE), ("cert", FILE), ("key", FILE)]))),
    ]);
    let parsed = client(&file(&keys, is_required));
    let config = ClientConfig::new(parsed.nodes, Site::new().client_tls("admin"));
    keys.insert("timeout_ms", millis(parsed.timeout.unwrap_or(config.timeout)));
    keys.insert("read_from", default(parsed.read_from.iter().map(|id| id.0).collect::<Vec<_>>()));
    keys
}

fn is_required(setting: &Setting) -> bool {
    matches!(setting, Setting::Required(_))
}

/// A file with those `keys` that are `wanted`.
fn file(keys: &Keys, wanted: fn(&Setting) -> bool) -> Table {
    let mut file = Table::new();
    for (name, setting) in keys.iter().filter(|(_, setting)| wanted(setting)) {
        let (Setting::Required(value) | Setting::Absent(value) | Setting::Default(value)) = setting;
        let (table, key) = match name.split_once('.') {
            Some((section, key)) => (file.entry(section).or_insert(Table::new().into()).as_table_mut().unwrap(), key),
            None => (&mut file, *name),
        };
        table.insert(key.to_owned(), value.clone());
    }
    file
}

fn node(file: &Table) -> NodeConfig {
    NodeConfig::parse(Path::new("node.toml"), &file.to_string(), Overrides::default()).unwrap()
}

fn client(file: &Table) -> ClientFile {
    ClientFile::parse(Path::new("client.toml"), &file.to_string()).unwrap()
}

#[test]
fn setting_a_key_to_its_default_changes_nothing() {
    let mut keys = of_node();
    // The settings tell whether a file has this list.
    keys.remove("access.administrators");
    let with_defaults = node(&file(&keys, |setting| !matches!(setting, Setting::Absent(_))));
    assert_eq!(format!("{with_defaults:?}"), format!("{:?}", node(&file(&keys, is_required))));
}

#[test]
fn every_size_and_time_takes_a_unit_and_every_value_quotes() {
    let plain = file(&of_node(), |_| true);
    let mut quoted = plain.clone();
    let values = quoted.iter_mut().flat_map(|(_, section)| section.as_table_mut().unwrap());
    for (key, value) in values.filter(|(_, value)| value.is_integer() || value.is_bool()) {
        let unit = match key {
            _ if key.ends_with("_ms") => "ms",
            _ if key.contains("bytes") => "B",
            _ => "",
        };
        *value = format!("{value}{unit}").into();
    }
    assert_eq!(format!("{:?}", node(&quoted)), format!("{:?}", node(&plain)));

    let mut quoted = file(&of_client(), is_required);
    quoted.insert("timeout_ms".to_owned(), "5s".into());
    quoted.insert("read_from".to_owned(), vec!["1"].into());
    let parsed = client(&quoted);
    assert_eq!((parsed.timeout, parsed.read_from), (Some(Duration::from_secs(5)), [NodeId(1)].into()));
}

/// The variables that say what a file says, named as the manual describes.
fn variables(prefix: &str, file: &Table) -> Vec<(OsString, OsString)> {
    fn text(value: &Value) -> String {
        match value {
            Value::String(text) => text.clone(),
            Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
            Value::Table(nodes) => {
                nodes.iter().map(|(id, at)| format!("{id}={}", text(at))).collect::<Vec<_>>().join(",")
            }
            other => other.to_string(),
        }
    }
    let named = |(key, value): (&String, &Value)| match value.as_table() {
        Some(section) if key == "node" => variables(prefix, section),
        Some(section) if key != "peers" && key != "nodes" => variables(&format!("{prefix}{key}_"), section),
        _ => vec![(format!("{prefix}{key}").to_uppercase().into(), text(value).into())],
    };
    file.iter().flat_map(named).collect()
}

#[test]
fn every_key_can_come_from_a_variable() {
    let node_file = file(&of_node(), |_| true);
    let set = Variables::of_node(variables("RAFT_NODE_", &node_file));
    let config = NodeConfig::of_program(None, set, Overrides::default()).unwrap();
    assert_eq!(format!("{config:?}"), format!("{:?}", node(&node_file)));

    let mut client_file = file(&of_client(), |_| true);
    client_file["read_from"] = vec![1, 3].into();
    let set = Variables::of_client(variables("RAFT_CLIENT_", &client_file));
    assert_eq!(format!("{:?}", ClientFile::of_program(None, set).unwrap()), format!("{:?}", client(&client_file)));
}
