//! Lists in pages, and what keeps history from filling the disk.

use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::{AlarmRequest, CompactionRequest, DeleteRangeRequest, RangeRequest};
use raft_node_etcd_proto::etcdserverpb::{RequestOp, TxnRequest};
use tonic::Code;

use crate::client::{one, put};
use crate::cluster::{Nodes, STEADY, eventually};
use crate::space::on_a_small_disk;

#[tokio::test]
async fn each_page_counts_the_rest_of_its_revision_whichever_node_serves_it() {
    let nodes = Nodes::start(3).await;
    let apis = [1, 2, 3].map(|id| nodes.api(id));
    let mut revision = 0;
    for number in 0..30 {
        revision = apis[0].put(&format!("k{number:02}"), "old").await.unwrap();
    }
    for _ in 0..2 {
        for (page, api) in (0..10).zip(apis.iter().cycle()) {
            apis[0].put(&format!("k29/{page}"), "new").await.unwrap();
            let start = if page == 0 { "k".to_owned() } else { format!("k{:02}\0", 3 * page - 1) };
            let found =
                api.range(RangeRequest { range_end: "l".into(), limit: 3, revision, ..one(&start) }).await.unwrap();
            assert_eq!((found.count, found.kvs.len(), found.more), (30 - 3 * page, 3, page < 9));
            assert_eq!(found.kvs[0].key, format!("k{:02}", 3 * page));
        }
    }
}

#[tokio::test]
async fn old_revisions_are_compacted_after_the_retention_time() {
    let nodes = Nodes::start_with(1, "[storage]\nhistory_retention_ms = \"1s\"\n").await;
    let api = nodes.api(1);
    let revision = api.put("key", "old").await.unwrap();
    api.put("key", "new").await.unwrap();
    let refused =
        eventually("it is compacted", async || api.range(RangeRequest { revision, ..one("key") }).await.err()).await;
    assert_eq!((refused.code(), &api.get("key").await.unwrap().value[..]), (Code::OutOfRange, &b"new"[..]));
}

#[tokio::test]
async fn a_quota_raises_the_alarm_until_history_is_compacted() {
    let nodes = Nodes::start_with(1, "[storage]\nquota_bytes = \"8MiB\"").await;
    let api = nodes.api(1);
    let mut value = vec![0; 500_000];
    rand::fill(&mut value[..]);
    let (mut revision, mut refused) = (0, None);
    for _ in 0..40 {
        match api.put("key", value.clone()).await {
            Ok(new) => revision = new,
            Err(status) => refused = Some(status),
        }
    }
    assert_eq!(refused.unwrap().message(), "etcdserver: mvcc: database space exceeded");
    let status = eventually("the alarm is raised", async || {
        let status =
            api.maintenance().status(raft_node_etcd_proto::etcdserverpb::StatusRequest {}).await.unwrap().into_inner();
        status.errors.iter().any(|error| error.contains("NOSPACE")).then_some(status)
    })
    .await;
    assert_eq!(status.db_size_quota, 8 << 20);
    assert!(status.errors.iter().any(|error| error.contains("quota of 8") && error.contains("history compact")));
    api.kv().compact(CompactionRequest { revision, physical: false }).await.unwrap();
    eventually("puts return", async || api.put("key", value.clone()).await.ok()).await;
}

#[tokio::test]
async fn a_quota_refuses_no_delete_also_while_a_member_is_down() {
    let mut nodes = Nodes::start_with(3, &format!("{STEADY}\n[storage]\nquota_bytes = \"16MiB\"")).await;
    let api = nodes.api(1);
    for id in 1..=3 {
        let has_format_5 = async || nodes.cluster.log(id).ok()?.contains("the store has format 5").then_some(());
        eventually("the store switches", has_format_5).await;
    }
    nodes.cluster.kill(3).unwrap();
    // A key counts three times towards the limit of a delete, which is 16 MiB on full disks. So 1500 of these exceed it.
    let long_key = |number: u32| RequestOp { request: Some(Op::RequestPut(put(&format!("{number:04000}"), ""))) };
    for batch in 0..15 {
        let txn =
            TxnRequest { success: (100 * batch..100 * (batch + 1)).map(long_key).collect(), ..Default::default() };
        eventually("the keys are put", async || api.kv().txn(txn.clone()).await.ok()).await;
    }
    let mut value = vec![0; 500_000];
    rand::fill(&mut value[..]);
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
    let (_nodes, api) = on_a_small_disk(Nodes::new(1)).await;
    let mut value = vec![0; 500_000];
    rand::fill(&mut value[..]);
    let alarms = async || api.maintenance().alarm(AlarmRequest::default()).await.unwrap().into_inner().alarms.len();

    // The alarm also clears when the log is compacted, so this goes on until it stays.
    let (mut keys, mut refusals) = (0, 0);
    while refusals < 15 {
        match api.put(&keys.to_string(), value.clone()).await {
            Ok(_) => (keys, refusals) = (keys + 1, 0),
            Err(refused) => {
                assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
                refusals += 1;
                tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            }
        }
    }
    assert!(keys > 20 && alarms().await == 1, "{keys}");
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
    eventually("the alarm clears", async || (alarms().await == 0).then_some(())).await;
    for key in 0..keys / 2 {
        eventually("the room is free", async || api.put(&key.to_string(), value.clone()).await.ok()).await;
    }
}

/// The node limits its snapshots and a follower's catch-up for as long as its state machine gets queries.
#[tokio::test]
async fn a_node_with_history_leaves_its_store_alone_while_no_client_asks() {
    let nodes = Nodes::start(1).await;
    let revision = nodes.api(1).put("key", "value").await.unwrap();
    nodes.api(1).kv().compact(CompactionRequest { revision, physical: false }).await.unwrap();
    let wake_ups = || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", nodes.cluster.pid(1).unwrap())).unwrap();
        let mut statuses = threads.filter_map(|it| std::fs::read_to_string(it.ok()?.path().join("status")).ok());
        let applier = statuses.find(|status| status.starts_with("Name:\traft-applier\n")).unwrap();
        applier.lines().find(|line| line.starts_with("voluntary_ctxt_switches")).unwrap().to_owned()
    };
    eventually("the thread of the store sleeps for 2 s", async || {
        let before = wake_ups();
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        (wake_ups() == before).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_node_can_stop_at_the_quota() {
    let nodes = Nodes::start_with(3, "[storage]\nquota_bytes = \"1MiB\"").await;
    let api = nodes.api(1);
    let mut value = vec![0; 500_000];
    rand::fill(&mut value[..]);
    eventually("all three are not ready", async || {
        // Puts are refused from some point on.
        let _ = api.put("key", value.clone()).await;
        let status = nodes.folder.run("status").1;
        (status.matches("not ready").count() == 3 && status.contains("raise `storage.quota_bytes`")).then_some(())
    })
    .await;
    eventually("a yes", async || (nodes.folder.run("status --can-stop 2").0 == Some(0)).then_some(())).await;
}
