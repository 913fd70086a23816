//! What commands do, byte for byte. Nodes whose builds differ here would come to different states.

use bytes::Bytes;
use raft_core::{EntryKind, LogIndex, NodeId, Segment, Term};
use raft_node_api::{Replies, StateMachine};

use super::{Command, KvIdentity, KvOptions, KvStore, MAX_KEY_BYTES, Query};

fn commands() -> Vec<Bytes> {
    let put = |key: &[u8], value: &[u8]| Command::Put { key, value }.encode();
    let in_session = |serial, first_unanswered, command: &[u8]| {
        // The fourth command opens this session. Its index is 5, since the log begins with the leader's no-op.
        Command::InSession { session: 5, serial, first_unanswered, command }.encode()
    };
    vec![
        put(b"a", b"1"),
        Command::Cas { key: b"a", expected: 2, value: b"2" }.encode(),
        Command::Cas { key: b"a", expected: 2, value: b"3" }.encode(),
        Command::Register.encode(),
        in_session(1, 1, &put(b"b", b"once")),
        in_session(1, 1, &put(b"b", b"once")),
        in_session(2, 2, &Command::Delete { key: b"b" }.encode()),
        in_session(1, 1, &put(b"b", b"late")),
        in_session(3, 2, b"\xff"),
        Command::Register.encode(),
        Command::EndSession { session: 11 }.encode(),
        Command::Delete { key: b"absent" }.encode(),
        put(b"", b"no key"),
        put(&[b'k'; MAX_KEY_BYTES + 1], b"long"),
        put(&[b'k'; MAX_KEY_BYTES], &[7; 100]),
        Bytes::from_static(b"nonsense"),
    ]
}

/// Nodes with the same `raft_net::ALPN_NODE` may run side by side while a cluster is being upgraded. If this test fails
/// because a command is meant to do something else from now on, raise the number in `ALPN_NODE`.
#[test]
fn the_key_value_store_does_what_it_did() {
    let dir = tempfile::tempdir().expect("a directory");
    let identity = KvIdentity { cluster: "golden".into(), node: NodeId(1) };
    let mut store = KvStore::open(dir.path(), &identity, &KvOptions::default()).expect("it is empty");
    let mut replies = Replies::new(true);
    let begin = Segment::pack(LogIndex(1), Term(1), EntryKind::NoOp, &[b""]).expect("an entry");
    store.apply(&begin.into(), &mut replies).expect("applied");
    let commands = commands();
    let entries = Segment::pack(LogIndex(2), Term(1), EntryKind::Command, &commands).expect("entries");
    store.apply(&entries.into(), &mut replies).expect("applied");
    let said: Vec<u8> = (0..commands.len()).flat_map(|n| replies.get(n).expect("a reply").to_vec()).collect();

    let mut answer = bytes::BytesMut::new();
    store.query(&Query::Scan { start: b"", end: None, limit: 10 }.encode(), &mut answer).expect("answered");
    let mut snapshot = Vec::new();
    store.cut().expect("cut").expect("it has snapshots").write_to(&mut snapshot).expect("written");
    let sums = [&said[..], &answer, &snapshot].map(crc32c::crc32c);
    assert_eq!(sums, [0xeea7_8ee3, 0x3323_543a, 0x5c38_b440], "replies, an answer, and the snapshot");
}
