//! The key-value store keeps the contract of a state machine.

use std::path::Path;

use raft_core::NodeId;
use raft_node::conformance::run_durable;
use raft_node::kv::{Command, KvIdentity, KvOptions, KvStore, Query};

#[test]
fn the_key_value_store_passes() {
    let open = |dir: &Path| {
        let identity = KvIdentity { cluster: "test".into(), node: NodeId(1) };
        KvStore::open(dir, &identity, &KvOptions::default()).expect("it is sound")
    };
    let (key, value) = (&b"a"[..], &b"1"[..]);
    let commands = [
        Command::Put { key, value }.encode(),
        Command::Cas { key, expected: 2, value: b"2" }.encode(),
        Command::Cas { key, expected: 2, value: b"3" }.encode(),
        Command::Register.encode(),
        Command::Put { key: b"b", value }.encode(),
        Command::Delete { key }.encode(),
        Command::Delete { key }.encode(),
        b"nonsense"[..].into(),
    ];
    let queries =
        [Query::Get { key }.encode(), Query::Scan { start: b"", end: None, limit: 9 }.encode(), b"\xff"[..].into()];
    run_durable(open, &commands, &queries);
}
