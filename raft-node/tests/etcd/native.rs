//! The API beside the native protocol and the command line.

use std::fs;
use std::time::Duration;

use raft_node_etcd_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, LeaseTimeToLiveRequest, RangeRequest};
use raft_node_etcd_proto::mvccpb::event::EventType;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tonic::Code;
use xtask_cluster::free_tcp_address;

use crate::client::{Api, Http, assert_fails, one, watch_all};
use crate::cluster::{Folder, Nodes, STEADY, eventually};

/// Runs a native command that succeeds, and returns its JSON.
fn native(nodes: &Nodes, line: &str) -> Value {
    serde_json::from_str(&nodes.folder.says(&format!("{line} --json --timeout 60s"), 0, "{")).unwrap()
}

fn has_tcp_socket(pid: u32) -> bool {
    let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
    let files = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
    let files: Vec<String> = files.map(|file| file.display().to_string()).collect();
    let mut inodes = tables.iter().flat_map(|table| table.lines()).filter_map(|line| line.split_whitespace().nth(9));
    inodes.any(|inode| files.contains(&format!("socket:[{inode}]")))
}

#[tokio::test]
async fn keys_are_counted_with_and_without_history() {
    let (mut nodes, metrics) = (Nodes::new(1), free_tcp_address().unwrap());
    let port = format!("[metrics]\nlisten = \"{metrics}\"\n");
    nodes.serve_with(1, &port);
    let reaches = async |series, keys| {
        eventually(series, async || (Http::metric(metrics, series).await == Some(keys)).then_some(())).await;
    };
    // So large that a walk takes several steps.
    for key in ["a", "b", "c", "d", "e", "a"] {
        native(&nodes, &format!("put {key} {}", "v".repeat(100_000)));
    }
    native(&nodes, "delete b");
    reaches("raft_store_keys", 4).await;
    assert!(Http::metric(metrics, "raft_store_size_bytes").await > Some(0));
    assert!(Http::send(metrics, "GET /", "").await.text().await.contains("4 keys, "));
    let table = nodes.folder.says("status", 0, "KEYS");
    assert_eq!(table.lines().nth(1).unwrap().split_whitespace().nth_back(2), Some("4"), "{table}");

    native(&nodes, "history enable");
    nodes.serve(1, &port);
    nodes.api(1).ready().await.put("f", "").await.unwrap();
    reaches("etcd_debugging_mvcc_keys_total", 5).await;
}

#[tokio::test]
async fn a_cluster_with_native_keys_gets_the_port_and_history_only_on_request() {
    let mut nodes = Nodes::new(3);
    (1..=3).for_each(|id| nodes.serve_with(id, STEADY));
    let old = native(&nodes, "put old kept")["revision"].as_i64().unwrap();
    assert!(!(1..=3).any(|id| has_tcp_socket(nodes.cluster.pid(id).unwrap())));
    for line in ["watch --timeout 60s", "put a 1 --ttl 5 --timeout 60s", "lock a --timeout 60s -- true"] {
        nodes.folder.says(line, 1, "raft-node history enable");
    }

    (1..=3).for_each(|id| nodes.serve(id, STEADY));
    let api = nodes.api(2);
    let refusal = eventually("the port answers", async || {
        Some(api.put("a", "1").await.unwrap_err()).filter(|status| status.code() == Code::FailedPrecondition)
    });
    assert!(refusal.await.message().contains("raft-node history enable"));
    assert!(has_tcp_socket(nodes.cluster.pid(2).unwrap()));
    assert_eq!(native(&nodes, "history status")["history"], "off");

    let first = native(&nodes, "history enable")["revision"].as_i64().unwrap();
    let kept = api.get("old").await.unwrap();
    assert_eq!((&kept.value[..], kept.create_revision, kept.mod_revision, kept.version), (&b"kept"[..], old, old, 1));
    assert!(first > old);
    let before = api.range(RangeRequest { revision: old, ..one("old") }).await;
    assert_fails(before, Code::OutOfRange, "mvcc: required revision has been compacted");
    assert_eq!(api.put("old", "new").await.unwrap(), first + 1);
    for id in 1..=3 {
        let then = nodes.api(id).ready().await.range(RangeRequest { revision: first, ..one("old") }).await;
        assert_eq!(then.unwrap().kvs, std::slice::from_ref(&kept));
    }
}

#[tokio::test]
async fn both_ports_show_the_same_keys_and_changes() {
    let nodes = Nodes::start(1).await;
    let api = nodes.api(1);
    let mut watches = api.watch(watch_all(0)).await;
    let mut printed = nodes.folder.start("watch --prefix a/ --from 2 --count 4");
    assert_eq!(native(&nodes, "put a/1 native")["revision"], 2);
    assert_eq!(api.get("a/1").await.unwrap().value, "native");
    assert_eq!(api.put("a/1", "etcd").await.unwrap(), 3);
    let got = native(&nodes, "get a/1");
    assert_eq!((&got["value"], &got["revision"]), (&"etcd".into(), &3.into()));
    api.put("b", "other").await.unwrap();
    native(&nodes, "cas a/1 swapped --expect 3");
    native(&nodes, "delete a/1");
    assert_eq!(api.get("a/1").await, None);

    let mut events = Vec::new();
    while events.len() < 5 {
        events.extend(watches.next().await.events.into_iter().map(|event| event.kv.unwrap()));
    }
    let versions: Vec<_> = events.iter().map(|item| (item.mod_revision, item.version)).collect();
    assert_eq!(versions, [(2, 1), (3, 2), (4, 1), (5, 3), (6, 0)]);
    assert_eq!(printed.exit_code().await, Some(0));
    assert_eq!(printed.output(), "put\ta/1\t2\tnative\nput\ta/1\t3\tetcd\nput\ta/1\t5\tswapped\ndelete\ta/1\t6\t\n");
    assert_eq!(native(&nodes, "history compact 5")["oldest_revision"], 5);
    nodes.folder.says("watch --from 4", 1, "the oldest is 5");
}

#[tokio::test]
async fn a_compaction_passes_the_last_delete_once_all_members_run_and_can_be_repeated() {
    let mut nodes = Nodes::start_with(3, STEADY).await;
    // The leader would count a killed node as connected until a timeout.
    nodes.cluster.signal(3, Signal::TERM).unwrap();
    nodes.cluster.wait(3, Duration::from_mins(1)).unwrap().expect("it ends");
    native(&nodes, "put key value");
    native(&nodes, "delete key");
    let compact =
        |nodes: &Nodes, words: &str| native(nodes, &format!("history compact {words}"))["oldest_revision"].take();
    let deleted_at = native(&nodes, "history status")["revision"].as_i64().unwrap();
    for words in ["", "", "2"] {
        assert_eq!(compact(&nodes, words), deleted_at, "node 3 might come back with an older version");
    }
    nodes.serve(3, STEADY);
    eventually("the mark passes the delete", async || (compact(&nodes, "") == deleted_at + 1).then_some(())).await;
    assert_eq!(compact(&nodes, ""), deleted_at + 1);
    nodes.folder.says("verify --timeout 60s", 0, "");
}

#[tokio::test]
async fn a_key_with_a_time_to_live_goes_by_itself() {
    let nodes = Nodes::start(1).await;
    let api = nodes.api(1);
    native(&nodes, "put long 1 --ttl 1h");
    let request = LeaseTimeToLiveRequest { id: api.get("long").await.unwrap().lease, keys: true };
    let lease = api.lease().lease_time_to_live(request).await.unwrap().into_inner();
    assert_eq!((lease.granted_ttl, lease.keys), (3600, vec!["long".into()]));
    nodes.folder.says("put short 1 --ttl 500ms", 2, "at least 2 s");

    let (mut watches, begin) = (api.watch(watch_all(4)).await, std::time::Instant::now());
    native(&nodes, "put short 1 --ttl 4");
    let event = watches.next().await.events.remove(0);
    assert_eq!((event.r#type(), event.kv.unwrap().key), (EventType::Delete, "short".into()));
    assert!(begin.elapsed().as_secs() >= 4 && api.get("long").await.is_some());
}

#[tokio::test]
async fn a_lock_has_one_holder_whichever_port_it_is_taken_at() {
    let nodes = Nodes::start(1).await;
    let (api, folder) = (nodes.api(1), &nodes.folder);
    let queue =
        async |length| eventually("the queue", async || (api.contents().await.1.len() == length).then_some(())).await;
    let script = "echo holds $RAFT_LOCK_REVISION $RAFT_LOCK_KEY; while [ -e $1 ]; do sleep 0.05; done; exit 7";
    for name in ["hold.sh", "first", "third"] {
        fs::write(folder.path(name), script).unwrap();
    }
    let mut first = folder.start("lock job --ttl 1m -- sh hold.sh first");
    assert!(first.prints("holds ").await.starts_with("2 job/"));
    let mut second = folder.start(&format!("etcdctl --endpoints {} lock --ttl 60 job echo mine", nodes.address(1)));
    queue(2).await;
    let mut third = folder.start("lock job --ttl 15 -- sh hold.sh third");
    queue(3).await;
    assert_eq!(second.output() + &third.output(), "");
    fs::remove_file(folder.path("first")).unwrap();
    assert_eq!((first.exit_code().await, second.exit_code().await), (Some(7), Some(0)));
    assert_eq!(second.output(), "mine\n");

    native(&nodes, &format!("delete {}", third.prints("holds 4 ").await));
    assert_eq!(third.exit_code().await, Some(1));
    assert!(third.output().contains("the lock was lost"));
    folder.says("lock job -- ./no-such-program", 1, "cannot start ./no-such-program");
    queue(0).await;
}

#[tokio::test]
async fn dev_prints_endpoints_that_serve() {
    let folder = Folder::new();
    let mut dev = folder.start("dev --etcd");
    let endpoints = dev.prints("ETCD_ENDPOINTS=").await;
    let apis: Vec<_> = endpoints.split(',').map(|url| Api::new(url["http://".len()..].parse().unwrap())).collect();
    assert_eq!(apis.len(), 3);
    let members = folder.says(&format!("etcdctl --endpoints {endpoints} member list"), 0, "started");
    assert!(endpoints.split(',').all(|url| members.contains(url)), "{members}");
    eventually("a put", async || apis[0].put("a", "1").await.ok()).await;
    for api in apis {
        assert_eq!(api.ready().await.get("a").await.unwrap().value, "1");
    }
    kill_process(Pid::from_child(&dev.process), Signal::INT).unwrap();
    assert_eq!(dev.exit_code().await, Some(0));
}

#[tokio::test]
async fn metrics_count_requests_watchers_and_history() {
    let address = free_tcp_address().unwrap();
    let nodes = Nodes::start_with(1, &format!("[metrics]\nlisten = \"{address}\"\n")).await;
    let api = nodes.api(1);
    let mut watches = api.watch(watch_all(0)).await;
    for key in ["a", "b"] {
        api.put(key, "").await.unwrap();
        watches.next().await;
    }
    api.put("", "").await.unwrap_err();
    api.grant(1, 1000).await;
    api.kv().compact(CompactionRequest { revision: 2, physical: false }).await.unwrap();
    let becomes = async |series: &str, value| {
        eventually(series, async || (Http::metric(address, series).await == Some(value)).then_some(())).await;
    };
    for (series, value) in [
        (r#"raft_etcd_requests_total{method="Put",code="OK"}"#, 2),
        (r#"raft_etcd_requests_total{method="Put",code="InvalidArgument"}"#, 1),
        (r#"raft_etcd_request_seconds_count{method="Put"}"#, 3),
        ("raft_etcd_connections", 1),
        ("raft_etcd_watchers", 1),
        ("raft_etcd_watch_events_total", 2),
        ("raft_history_revision", 3),
        ("raft_history_compacted_revision", 2),
        ("raft_history_leases", 1),
    ] {
        becomes(series, value).await;
    }
    drop((watches, api));
    becomes("raft_etcd_watchers", 0).await;
    becomes("raft_etcd_connections", 0).await;
}

#[tokio::test]
async fn a_watch_passes_a_revision_that_is_longer_than_any_other_answer() {
    let nodes = Nodes::start(1).await;
    let api = nodes.api(1);
    for number in 0..66 {
        api.put(&format!("large/{number}"), vec![b'x'; 1 << 20]).await.unwrap();
    }
    let all = DeleteRangeRequest { key: "large/".into(), range_end: "large0".into(), prev_kv: false };
    let deleted = api.kv().delete_range(all).await.unwrap().into_inner().header.unwrap().revision;
    api.put("small", "after").await.unwrap();
    let printed = nodes.folder.says(&format!("watch --from {deleted} --count 67 --timeout 20s"), 0, "\tafter\n");
    assert_eq!(printed.matches("delete\tlarge/").count(), 66);
}
