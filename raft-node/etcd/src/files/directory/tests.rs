//! Who the members of a directory are, and whether it has keys of the API v2.
//! `tests/full/etcd/etcd_mode/conversion.rs` asks that of directories from the real etcd.

use std::collections::BTreeSet;
use std::fs;

use prost::Message as _;
use prost::encoding::{bytes, int32, uint32, uint64};
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use super::{members, refuse_v2_keys};
use crate::files::members::{ADD, ADD_LEARNER, ConfChange, REMOVE, UPDATE};
use crate::files::snap::{ConfState, Position, Snapshot, SnapshotMetadata};
use crate::files::wal::Summary;
use crate::files::{Error, snap, v2};

const TERM: u64 = 2;

/// A log and its snapshots, in etcd's formats.
struct Files {
    log: Vec<u8>,
    crc: u32,
    snapshots: TempDir,
    in_bucket: BTreeSet<u64>,
}

fn change(kind: i32, id: u64, url: &str) -> ConfChange {
    let context = json!({ "id": id, "peerURLs": [url], "isLearner": kind == ADD_LEARNER });
    ConfChange { kind, id, context: context.to_string().into() }
}

fn removal(id: u64) -> ConfChange {
    ConfChange { kind: REMOVE, id, ..ConfChange::default() }
}

fn promotion(id: u64) -> ConfChange {
    ConfChange { kind: ADD, id, context: json!({ "id": id, "peerURLs": null, "isPromote": true }).to_string().into() }
}

/// A file `*.snap` whose tree has `described`, and in which member 9 was removed.
fn snapshot_file(index: u64, voters: &[u64], described: &[(u64, &str)]) -> Vec<u8> {
    let member = |(id, url): &(u64, &str)| {
        let attributes = json!({ "Value": json!({ "peerURLs": [url] }).to_string(), "Children": null });
        (format!("{id:x}"), json!({ "Children": { "raftAttributes": attributes } }))
    };
    let members: Map<String, Value> = described.iter().map(member).collect();
    let cluster = json!({ "members": { "Children": members }, "removed_members": { "Children": { "9": {} } } });
    let tree = json!({ "Root": { "Children": { "0": { "Children": cluster }, "1": { "Children": {} } } } });
    file_with_tree(index, voters, &tree)
}

fn file_with_tree(index: u64, voters: &[u64], tree: &Value) -> Vec<u8> {
    let members = ConfState { voters: voters.to_vec(), learners: Vec::new() };
    let snapshot =
        Snapshot { tree: tree.to_string().into(), metadata: SnapshotMetadata { members, index, term: TERM } };
    let snapshot = snapshot.encode_to_vec();
    snap::File { crc: crc32c::crc32c(&snapshot), snapshot: snapshot.into() }.encode_to_vec()
}

impl Files {
    fn new() -> Files {
        Files { log: Vec::new(), crc: 0, snapshots: tempfile::tempdir().unwrap(), in_bucket: BTreeSet::new() }
    }

    fn record(&mut self, kind: i32, data: &Vec<u8>) -> &mut Files {
        self.crc = crc32c::crc32c_append(self.crc, data);
        let mut record = Vec::new();
        int32::encode(1, &kind, &mut record);
        uint32::encode(2, &self.crc, &mut record);
        bytes::encode(3, data, &mut record);
        self.log.extend([&(record.len() as u64).to_le_bytes()[..], &record].concat());
        self
    }

    fn entry(&mut self, kind: i32, index: u64, data: &Vec<u8>) -> &mut Files {
        let mut entry = Vec::new();
        int32::encode(1, &kind, &mut entry);
        uint64::encode(2, &TERM, &mut entry);
        uint64::encode(3, &index, &mut entry);
        bytes::encode(4, data, &mut entry);
        self.record(2, &entry)
    }

    fn changes(&mut self, first: u64, changes: &[ConfChange]) -> &mut Files {
        for (index, change) in (first..).zip(changes) {
            self.entry(1, index, &change.encode_to_vec());
        }
        self
    }

    fn snapshot_record(&mut self, index: u64) -> &mut Files {
        let mut record = Vec::new();
        uint64::encode(1, &index, &mut record);
        uint64::encode(2, &TERM, &mut record);
        self.record(5, &record)
    }

    fn put_snapshot(&mut self, index: u64, file: &[u8]) -> &mut Files {
        fs::write(self.snapshots.path().join(Position { index, term: TERM }.file_name()), file).unwrap();
        self
    }

    /// The members as `id=url`, or the error.
    fn members(&self) -> String {
        let mut log = Summary::default();
        match log.read(&self.log[..]).and_then(|()| members(self.snapshots.path(), &log, &self.in_bucket)) {
            Ok(found) => {
                found.into_first_urls().iter().map(|(id, url)| format!("{id}={url}")).collect::<Vec<_>>().join(" ")
            }
            Err(error) => error.to_string(),
        }
    }

    fn requests(&mut self, first: u64, requests: &[v2::Request]) -> &mut Files {
        for (index, request) in (first..).zip(requests) {
            self.entry(0, index, &request.encode_to_vec());
        }
        self
    }

    /// The key of the API v2 that the refusal names.
    fn v2_key(&self) -> Option<String> {
        let mut log = Summary::default();
        log.read(&self.log[..]).unwrap();
        match refuse_v2_keys(self.snapshots.path(), &log).err()? {
            Error::V2Keys(key) => Some(key),
            other => panic!("{other}"),
        }
    }

    #[track_caller]
    fn is_refused(&self, why: &str) {
        assert!(self.members().contains(why), "{}", self.members());
    }
}

#[test]
fn changes_of_members_count_unless_etcd_has_rejected_them() {
    let learner = |id, url| change(ADD_LEARNER, id, url);
    let cases = [
        ("an addition", vec![change(ADD, 2, "b")], "1=a 2=b"),
        ("a learner", vec![learner(2, "b")], "1=a 2=b"),
        ("a removal", vec![change(ADD, 2, "b"), removal(1)], "2=b"),
        ("a move", vec![change(UPDATE, 1, "b")], "1=b"),
        ("an id that exists", vec![change(ADD, 1, "b")], "1=a"),
        ("a URL that is taken", vec![change(ADD, 2, "a")], "1=a"),
        ("an id that was removed", vec![change(ADD, 2, "b"), removal(2), change(ADD, 2, "b")], "1=a"),
        ("the removal of a stranger", vec![removal(2), change(ADD, 2, "b")], "1=a 2=b"),
        ("the move of a stranger", vec![change(UPDATE, 2, "b")], "1=a"),
        ("the promotion of a stranger", vec![promotion(2)], "1=a"),
        ("a move to a URL that is taken", vec![change(ADD, 2, "b"), change(UPDATE, 2, "a")], "1=a 2=b"),
        ("a learner beyond the limit", vec![learner(2, "b"), learner(3, "c"), removal(2)], "1=a"),
        ("a second learner that the database has", vec![learner(2, "b"), learner(4, "d")], "1=a 2=b 4=d"),
        ("a learner after a promotion", vec![learner(2, "b"), promotion(2), learner(3, "c")], "1=a 2=b 3=c"),
    ];
    for (case, changes, expected) in cases {
        let mut files = Files { in_bucket: [4].into(), ..Files::new() };
        assert_eq!(files.changes(1, &[change(ADD, 1, "a")]).changes(2, &changes).members(), expected, "{case}");
    }
}

#[test]
fn a_change_of_members_that_was_overwritten_does_not_count() {
    let mut files = Files::new();
    files.changes(1, &[change(ADD, 1, "a"), change(ADD, 2, "b"), removal(2), change(ADD, 3, "c")]);
    assert_eq!(files.entry(0, 3, &Vec::new()).members(), "1=a 2=b");
}

#[test]
fn members_are_those_of_the_newest_recorded_snapshot_with_the_changes_after_it() {
    let mut files = Files::new();
    files.put_snapshot(5, &snapshot_file(5, &[7], &[(7, "old")])).snapshot_record(5);
    files.changes(10, &[change(ADD, 3, "before"), change(ADD, 9, "removed"), change(ADD, 4, "d")]);
    files.put_snapshot(10, &snapshot_file(10, &[1, 26], &[(1, "a"), (26, "b")])).snapshot_record(10);
    files.put_snapshot(12, &snapshot_file(12, &[8], &[(8, "not recorded")]));
    // etcd has set the file of this snapshot aside, and the log makes up for it.
    files.snapshot_record(11);
    assert_eq!(files.members(), "1=a 4=d 26=b");
}

#[test]
fn members_are_not_guessed_from_a_log_with_missing_entries() {
    let add = [change(ADD, 1, "a")];
    Files::new().changes(8, &add).is_refused("neither its log nor a file snap/*.snap has entry 7");
    Files::new().changes(1, &add).changes(5, &add).is_refused("has entry 4");
    Files::new().changes(1, &add).snapshot_record(6).is_refused("has entry 6");
    let mut files = Files::new();
    files.put_snapshot(5, &snapshot_file(5, &[1], &[(1, "a")])).snapshot_record(5);
    files.changes(7, &add).is_refused("has entry 6");
}

#[test]
fn members_are_not_guessed_from_a_damaged_snapshot() {
    let sound = snapshot_file(1, &[1], &[(1, "a")]);
    let mut flipped = sound.clone();
    flipped[sound.len() / 2] ^= 1;
    for (file, why) in [
        (&flipped[..], "0000000000000002-0000000000000001.snap has a wrong checksum"),
        (&sound[..sound.len() - 1], "cannot be decoded"),
        (&[], "cannot be decoded"),
        (&snapshot_file(2, &[1], &[(1, "a")]), "holds another snapshot"),
        (&snapshot_file(1, &[1, 26], &[(1, "a")]), "does not describe member 1a"),
    ] {
        Files::new().changes(1, &[change(ADD, 1, "a")]).snapshot_record(1).put_snapshot(1, file).is_refused(why);
    }
}

#[test]
fn members_are_not_guessed_from_a_change_that_is_not_understood() {
    for context in ["", "{}", r#"{"peerURLs":[]}"#] {
        let change = ConfChange { kind: ADD, id: 1, context: context.into() };
        Files::new().changes(1, &[change]).is_refused("malformed change of member 1");
    }
    Files::new().changes(1, &[change(4, 1, "a")]).is_refused("malformed change of member 1");
    Files::new().entry(2, 1, &Vec::new()).is_refused("of a kind that etcd does not write");
}

fn request(method: &str, path: &str) -> v2::Request {
    v2::Request { method: method.into(), path: path.into(), ..v2::Request::default() }
}

#[test]
fn a_key_of_v2_counts_until_it_is_certainly_deleted() {
    let (put, delete) = (|path| request("PUT", path), |path| request("DELETE", path));
    let delete_all = |path| v2::Request { is_recursive: true, ..delete(path) };
    let cases = [
        ("etcd's own keys", vec![put("/0/version"), put("/2/users/root")], None),
        ("a read", vec![request("QGET", "/1/a")], None),
        ("an empty folder", vec![v2::Request { is_folder: true, ..put("/1/a") }], None),
        ("a put", vec![put("/1/a/b")], Some("/a/b")),
        ("a key in a queue", vec![request("POST", "/1/a"), delete("/1/a")], Some("/a/")),
        ("a delete", vec![put("/1/a"), delete("/1/a")], None),
        ("a delete that may fail", vec![put("/1/a"), v2::Request { expected_index: 9, ..delete("/1/a") }], Some("/a")),
        ("a folder that is not empty", vec![put("/1/a/b"), delete("/1/a")], Some("/a/b")),
        ("a recursive delete", vec![put("/1/a/b"), put("/1/ab"), delete_all("/1/a")], Some("/ab")),
        ("the root, which etcd never deletes", vec![put("/1/a"), delete_all("/1")], Some("/a")),
    ];
    for (case, requests, expected) in cases {
        assert_eq!(Files::new().requests(1, &requests).v2_key().as_deref(), expected, "{case}");
    }
    let mut overwritten = Files::new();
    overwritten.requests(1, &[put("/1/a"), delete("/1/a")]).entry(0, 2, &Vec::new());
    assert_eq!(overwritten.v2_key().as_deref(), Some("/a"));
}

#[test]
fn keys_of_v2_are_those_of_the_newest_snapshot_with_the_requests_after_it() {
    let folder = |name: &str, child: Value| json!({ "Children": { name: child } });
    let tree = json!({ "Root": folder("1", folder("a", folder("b", json!({ "Value": "v", "Children": null })))) });
    let mut files = Files::new();
    files.requests(1, &[request("PUT", "/1/0"), request("DELETE", "/1/a/b")]);
    files.put_snapshot(2, &file_with_tree(2, &[], &tree)).snapshot_record(2);
    assert_eq!(files.v2_key().as_deref(), Some("/a/b"));
    assert_eq!(files.requests(3, &[request("DELETE", "/1/a/b")]).v2_key(), None);
}
