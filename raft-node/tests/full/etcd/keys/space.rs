//! Short requests that write much, on a small disk.

use std::process::Command;

use futures_util::future::join_all;
use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, PutRequest};
use raft_node_etcd_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use raft_node_kv::commands::{self, Put};
use testkit::etcd::{Api, assert_fails, one, put, txn, watch_all};
use testkit::files::noise;
use testkit::{Cluster, eventually};
use tonic::{Code, Status};

use crate::old_formats::{Unattended, upgraded};

/// One node on a disk of 128 MiB, which only it sees. It begins with the data that it has.
pub(super) async fn on_a_small_disk(mut cluster: Cluster) -> (Cluster, Api) {
    let dir = cluster.file(NodeId(1), "data");
    std::fs::create_dir_all(&dir).unwrap();
    let small_disk = || {
        let mut command = Command::new("unshare");
        // The working directory is still the one that the new disk hides.
        let script = r#"cd "$0" && mount -t tmpfs -o size=128m none "$0" && cp -a . "$0" && cd / && exec "$@""#;
        command.args(["--map-root-user", "--mount", "sh", "-c", script]).arg(&dir);
        command
    };
    let can_mount = small_disk().arg("true").status().is_ok_and(|status| status.success());
    assert!(can_mount, "this test needs `unshare`, and the right to mount a tmpfs in a user namespace");
    cluster.rewrite_config(NodeId(1), &cluster.etcd_section(NodeId(1)));
    cluster.spawn_in(NodeId(1), &small_disk());
    let api = upgraded(&cluster, NodeId(1)).await;
    (cluster, api)
}

/// A stopped node with 18 MB of inline values, which a delete copies. They are spread over the leases 1 to `leases`.
async fn with_inline_values(leases: i64) -> Cluster {
    let cluster = Cluster::prepare_for_etcd(1);
    let old = Unattended::with_format_3(&cluster).await;
    for lease in 1..=leases {
        old.write(commands::Command::Grant { lease, ttl: 600 }).await;
    }
    for key in 0..36 {
        let lease = if leases == 0 { 0 } else { key % leases + 1 };
        old.write(commands::Command::Put(Put { lease, ..Put::new(format!("inline/{key}"), noise(500_000)) })).await;
    }
    old.stop().await;
    cluster
}

#[track_caller]
fn assert_done_or_refused<T>(outcome: Result<T, Status>) {
    assert!(
        outcome.as_ref().err().is_none_or(|status| status.code() == Code::ResourceExhausted),
        "{:?}",
        outcome.err()
    );
}

/// Puts values until that has been refused for three seconds, since the alarm also clears when the log is compacted.
/// Returns the number of keys.
pub(super) async fn fill(api: &Api, lease_of: impl Fn(i64) -> i64) -> i64 {
    let (mut keys, mut refusals) = (0, 0);
    while refusals < 15 {
        let outcome =
            api.kv().put(PutRequest { lease: lease_of(keys), ..put(&keys.to_string(), noise(500_000)) }).await;
        if outcome.is_ok() {
            (keys, refusals) = (keys + 1, 0);
        } else {
            assert_fails(outcome, Code::ResourceExhausted, "mvcc: database space exceeded");
            refusals += 1;
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
    }
    assert!(keys > 20, "{keys}");
    keys
}

async fn until_empty(api: &Api) {
    let count = RangeRequest { range_end: "\0".into(), count_only: true, ..one("\0") };
    let mut left = i64::MAX;
    while left > 0 {
        let fewer = async || Some(api.range(count.clone()).await.unwrap().count).filter(|count| *count < left);
        left = eventually("more keys go", fewer).await;
    }
}

async fn puts_return_after_a_compaction(api: &Api) {
    let compact_and_put = async || {
        let revision = api.range(one("none")).await.unwrap().header.unwrap().revision;
        // It may be compacted already.
        let _ = api.kv().compact(CompactionRequest { revision, physical: false }).await;
        api.put("again", noise(500_000)).await.ok()
    };
    eventually("puts return", compact_and_put).await;
}

#[tokio::test]
async fn leases_that_fill_the_disk_end_without_a_compaction() {
    for (leases, has_inline_values) in [(1, true), (6, true), (6, false)] {
        let cluster = if has_inline_values { with_inline_values(leases).await } else { Cluster::prepare_for_etcd(1) };
        let (_cluster, api) = on_a_small_disk(cluster).await;
        if !has_inline_values {
            join_all((1..=leases).map(|id| api.grant(id, 600))).await;
        }
        fill(&api, |key| key % leases + 1).await;
        let revoke = async |id| api.lease().lease_revoke(LeaseRevokeRequest { id }).await;
        for outcome in join_all((1..=leases).map(revoke)).await {
            assert!(outcome.as_ref().err().is_none_or(|status| status.message().ends_with("timed out")), "{outcome:?}");
        }
        until_empty(&api).await;
        puts_return_after_a_compaction(&api).await;
    }
}

#[tokio::test]
async fn requests_are_admitted_by_what_they_write_and_not_by_their_length() {
    for has_inline_values in [true, false] {
        let cluster = if has_inline_values { with_inline_values(0).await } else { Cluster::prepare_for_etcd(1) };
        let (_cluster, api) = on_a_small_disk(cluster).await;
        if !has_inline_values {
            copy_many_values(&api).await;
        }
        fill(&api, |_| 0).await;
        let mut watch = api.watch(WatchCreateRequest { prev_kv: true, ..watch_all(0) }).await;
        let all = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let deleted = api.kv().delete_range(all).await.map(|response| response.into_inner().deleted);
        assert_eq!([deleted.is_err(), api.get("0").await.is_some()], [has_inline_values; 2], "{deleted:?}");
        if let Ok(deleted) = deleted {
            assert_eq!(watch.next().await.events.len(), deleted as usize);
        }
    }
}

async fn copy_many_values(api: &Api) {
    let keys = || (0..30).map(|key| key.to_string());
    for key in keys() {
        eventually("there is space", async || api.put(&key, noise(500_000)).await).await;
    }
    let copy = |key: String| PutRequest { ignore_value: true, ..put(&key, "") };
    let copy_all = txn(keys().map(|key| Op::RequestPut(copy(key))));
    let copies = join_all((0..16).map(async |_| api.kv().txn(copy_all.clone()).await)).await;
    assert!(copies.iter().any(Result::is_err));
    copies.into_iter().for_each(assert_done_or_refused);
    let singles = keys().cycle().take(600).map(async |key| api.kv().put(copy(key)).await);
    join_all(singles).await.into_iter().for_each(assert_done_or_refused);
    puts_return_after_a_compaction(api).await;
}

/// Without turns, the copies would all be in the log before the other client's put.
#[tokio::test]
async fn a_put_comes_between_requests_that_copy_long_values() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let api = cluster.api(NodeId(1));
    let first = api.put("long", noise(500_000)).await.unwrap();
    let copies = join_all((0..400).map(async |_| {
        // It may have had to wait for too long.
        let _ = api.kv().put(PutRequest { ignore_value: true, ..put("long", "") }).await;
    }));
    let mut watch = cluster.api(NodeId(1)).watch(WatchCreateRequest { key: "long".into(), ..Default::default() }).await;
    let other = async {
        watch.next().await;
        api.put("other", "").await.unwrap()
    };
    let (_, revision) = tokio::join!(copies, other);
    assert!(revision - first < 200, "{revision}");
}
