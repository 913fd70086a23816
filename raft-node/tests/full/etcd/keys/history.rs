//! What keeps history from filling the disk.

use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::{AlarmRequest, CompactionRequest, DeleteRangeRequest, RangeRequest};
use testkit::etcd::{STEADY, one, put, txn};
use testkit::files::noise;
use testkit::{Cluster, eventually};
use tonic::Code;

use super::space::{fill, on_a_small_disk};

#[tokio::test]
async fn old_revisions_are_compacted_after_the_retention_time() {
    let cluster = Cluster::start_with_etcd(1, "[storage]\nhistory_retention_ms = \"1s\"\n").await;
    let api = cluster.api(NodeId(1));
    let revision = api.put("key", "old").await.unwrap();
    api.put("key", "new").await.unwrap();
    let refused =
        eventually("it is compacted", async || api.range(RangeRequest { revision, ..one("key") }).await.err()).await;
    assert_eq!((refused.code(), &api.get("key").await.unwrap().value[..]), (Code::OutOfRange, &b"new"[..]));
}

#[tokio::test]
async fn a_quota_raises_the_alarm_until_history_is_compacted() {
    let cluster = Cluster::start_with_etcd(1, "[storage]\nquota_bytes = \"8MiB\"").await;
    let api = cluster.api(NodeId(1));
    let value = noise(500_000);
    let (mut revision, mut refused) = (0, None);
    for _ in 0..40 {
        match api.put("key", value.clone()).await {
            Ok(new) => revision = new,
            Err(status) => refused = Some(status),
        }
    }
    assert_eq!(refused.unwrap().message(), "etcdserver: mvcc: database space exceeded");
    let status = eventually("the alarm is raised", async || {
        let status = api.status().await.unwrap();
        status.errors.iter().any(|error| error.contains("NOSPACE")).then_some(status)
    })
    .await;
    assert_eq!(status.db_size_quota, 8 << 20);
    assert!(status.errors.iter().any(|error| error.contains("quota of 8") && error.contains("history compact")));
    api.kv().compact(CompactionRequest { revision, physical: false }).await.unwrap();
    eventually("puts return", async || api.put("key", value.clone()).await).await;
}

#[tokio::test]
async fn a_quota_refuses_no_delete_also_while_a_member_is_down() {
    let mut cluster = Cluster::start_with_etcd(3, &format!("{STEADY}\n[storage]\nquota_bytes = \"16MiB\"")).await;
    let api = cluster.api(NodeId(1));
    for id in cluster.ids() {
        cluster.prints(id, "the store has format 5").await;
    }
    cluster.kill(NodeId(3));
    // A key counts three times towards the limit of a delete, which is 16 MiB on full disks. So 1500 of these exceed it.
    let long_key = |number: u32| Op::RequestPut(put(&format!("{number:04000}"), ""));
    for batch in 0..15 {
        let request = txn((100 * batch..100 * (batch + 1)).map(long_key));
        eventually("the keys are put", async || api.kv().txn(request.clone()).await).await;
    }
    let value = noise(500_000);
    let has_alarm = async || {
        // It is refused in the end.
        let _ = api.put("filler", value.clone()).await;
        api.maintenance().alarm(AlarmRequest::default()).await.ok()?.into_inner().alarms.pop()
    };
    eventually("the alarm is raised", has_alarm).await;
    let long_keys = DeleteRangeRequest { key: "0".into(), range_end: "1".into(), prev_kv: false };
    assert_eq!(api.kv().delete_range(long_keys).await.unwrap().into_inner().deleted, 1500);
}

#[tokio::test]
async fn a_full_disk_raises_the_alarm_until_keys_are_deleted_and_compacted() {
    let (_cluster, api) = on_a_small_disk(Cluster::prepare_for_etcd(1)).await;
    let value = noise(500_000);
    let alarms = async || api.maintenance().alarm(AlarmRequest::default()).await.unwrap().into_inner().alarms.len();

    let keys = fill(&api, |_| 0).await;
    assert_eq!(alarms().await, 1);
    let compact = async || {
        let revision = api.range(one("none")).await.unwrap().header.unwrap().revision;
        let outcome = api.kv().compact(CompactionRequest { revision, physical: false }).await;
        assert!(outcome.as_ref().err().is_none_or(|refused| refused.code() == Code::OutOfRange), "{outcome:?}");
    };
    for key in 0..keys {
        let request = DeleteRangeRequest { key: key.to_string().into(), ..Default::default() };
        while let Err(refused) = api.kv().delete_range(request.clone()).await {
            assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
            compact().await;
        }
    }
    compact().await;
    eventually("the alarm clears", async || alarms().await == 0).await;
    for key in 0..keys / 2 {
        eventually("the room is free", async || api.put(&key.to_string(), value.clone()).await).await;
    }
}

/// The node limits its snapshots and a follower's catch-up for as long as its state machine gets queries.
#[tokio::test]
async fn a_node_with_history_leaves_its_store_alone_while_no_client_asks() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let revision = cluster.api(NodeId(1)).put("key", "value").await.unwrap();
    cluster.api(NodeId(1)).kv().compact(CompactionRequest { revision, physical: false }).await.unwrap();
    let wake_ups = || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", cluster.pid(NodeId(1)))).unwrap();
        let mut statuses = threads.filter_map(|it| std::fs::read_to_string(it.ok()?.path().join("status")).ok());
        let applier = statuses.find(|status| status.starts_with("Name:\traft-applier\n")).unwrap();
        applier.lines().find(|line| line.starts_with("voluntary_ctxt_switches")).unwrap().to_owned()
    };
    eventually("the thread of the store sleeps for 2 s", async || {
        let before = wake_ups();
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        wake_ups() == before
    })
    .await;
}

#[tokio::test]
async fn a_node_can_stop_at_the_quota() {
    let cluster = Cluster::start_with_etcd(3, "[storage]\nquota_bytes = \"1MiB\"").await;
    let api = cluster.api(NodeId(1));
    let value = noise(500_000);
    eventually("all three are not ready", async || {
        // Puts are refused from some point on.
        let _ = api.put("key", value.clone()).await;
        let status = cluster.run("status").text();
        status.matches("not ready").count() == 3 && status.contains("raise `storage.quota_bytes`")
    })
    .await;
    eventually("a yes", async || cluster.run("status --can-stop 2").code == 0).await;
}
