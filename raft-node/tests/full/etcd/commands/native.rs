//! The API beside the native protocol and the command line.

use std::fs;

use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use raft_node_etcd_proto::mvccpb::event::EventType;
use rustix::process::Signal;
use serde_json::Value;
use testkit::etcd::{Api, Http, STEADY, assert_fails, one, watch_all};
use testkit::{Cluster, Shell, eventually, free_address};
use tonic::Code;

/// Runs a native command that succeeds, and returns its JSON.
fn native(cluster: &Cluster, line: &str) -> Value {
    cluster.run(&format!("{line} --json --timeout 60s")).assert_code(0).json()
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
    let (mut cluster, metrics) = (Cluster::prepare_for_etcd(1), free_address());
    let port = format!("[metrics]\nlisten = \"{metrics}\"\n");
    cluster.spawn_with_config(NodeId(1), &port);

    // So large that a walk takes several steps.
    for key in ["a", "b", "c", "d", "e", "a"] {
        native(&cluster, &format!("put {key} {}", "v".repeat(100_000)));
    }
    native(&cluster, "delete b");
    Http::metric_becomes(metrics, "raft_store_keys", 4).await;
    assert!(Http::metric(metrics, "raft_store_size_bytes").await > Some(0));
    assert!(Http::get(metrics, "/").await.text().await.contains("4 keys, "));
    let table = cluster.run("status").assert_says(0, "KEYS").stdout;
    assert_eq!(table.lines().nth(1).unwrap().split_whitespace().nth_back(3), Some("4"), "{table}");

    native(&cluster, "history enable");
    cluster.spawn_with_etcd(NodeId(1), &port);
    cluster.api(NodeId(1)).ready().await.put("f", "").await.unwrap();
    Http::metric_becomes(metrics, "etcd_debugging_mvcc_keys_total", 5).await;
}

#[tokio::test]
async fn a_cluster_with_native_keys_gets_the_port_and_history_only_on_request() {
    let mut cluster = Cluster::prepare_for_etcd(3);
    cluster.ids().into_iter().for_each(|id| cluster.spawn_with_config(id, STEADY));
    let old = native(&cluster, "put old kept")["revision"].as_i64().unwrap();
    assert!(!cluster.ids().into_iter().any(|id| has_tcp_socket(cluster.pid(id))));
    for line in ["watch --timeout 60s", "put a 1 --ttl 5 --timeout 60s", "lock a --timeout 60s -- true"] {
        cluster.run(line).assert_says(1, "raft-node history enable");
    }

    cluster.ids().into_iter().for_each(|id| cluster.spawn_with_etcd(id, STEADY));
    let api = cluster.api(NodeId(2));
    let refusal = eventually("the port answers", async || {
        Some(api.put("a", "1").await.unwrap_err()).filter(|status| status.code() == Code::FailedPrecondition)
    });
    assert!(refusal.await.message().contains("raft-node history enable"));
    assert!(has_tcp_socket(cluster.pid(NodeId(2))));
    assert_eq!(native(&cluster, "history status")["history"], "off");

    let first = native(&cluster, "history enable")["revision"].as_i64().unwrap();
    let kept = api.get("old").await.unwrap();
    assert_eq!((&kept.value[..], kept.create_revision, kept.mod_revision, kept.version), (&b"kept"[..], old, old, 1));
    assert!(first > old);
    let before = api.range(RangeRequest { revision: old, ..one("old") }).await;
    assert_fails(before, Code::OutOfRange, "mvcc: required revision has been compacted");
    assert_eq!(api.put("old", "new").await.unwrap(), first + 1);
    for id in cluster.ids() {
        let then = cluster.api(id).ready().await.range(RangeRequest { revision: first, ..one("old") }).await;
        assert_eq!(then.unwrap().kvs, std::slice::from_ref(&kept));
    }
}

#[tokio::test]
async fn a_compaction_passes_the_last_delete_once_all_members_run_and_can_be_repeated() {
    let mut cluster = Cluster::start_with_etcd(3, STEADY).await;
    // The leader would count a killed node as connected until a timeout.
    cluster.terminate(NodeId(3));
    native(&cluster, "put key value");
    native(&cluster, "delete key");
    let compact =
        |cluster: &Cluster, words: &str| native(cluster, &format!("history compact {words}"))["oldest_revision"].take();
    let deleted_at = native(&cluster, "history status")["revision"].as_i64().unwrap();
    for words in ["", "", "2"] {
        assert_eq!(compact(&cluster, words), deleted_at, "node 3 might come back with an older version");
    }
    cluster.spawn_with_etcd(NodeId(3), STEADY);
    eventually("the mark passes the delete", async || compact(&cluster, "") == deleted_at + 1).await;
    assert_eq!(compact(&cluster, ""), deleted_at + 1);
    cluster.run("verify --timeout 60s").assert_code(0);
}

#[tokio::test]
async fn a_key_with_a_time_to_live_goes_by_itself() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let api = cluster.api(NodeId(1));
    native(&cluster, "put long 1 --ttl 1h");
    cluster.run("put short 1 --ttl 500ms").assert_says(2, "at least 2 s");

    let (mut watches, begin) = (api.watch(watch_all(4)).await, std::time::Instant::now());
    native(&cluster, "put short 1 --ttl 4");
    let event = watches.next().await.events.remove(0);
    assert_eq!((event.r#type(), event.kv.unwrap().key), (EventType::Delete, "short".into()));
    assert!(begin.elapsed().as_secs() >= 4 && api.get("long").await.is_some());
}

#[tokio::test]
async fn a_lock_has_one_holder_whichever_port_it_is_taken_at() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let (api, shell) = (cluster.api(NodeId(1)), cluster.shell());
    let queue = async |length| eventually("the queue", async || api.contents().await.1.len() == length).await;
    let script = "echo holds $RAFT_LOCK_REVISION $RAFT_LOCK_KEY; while [ -e $1 ]; do sleep 0.05; done; exit 7";
    for name in ["hold.sh", "first", "third"] {
        fs::write(shell.path(name), script).unwrap();
    }
    let mut first = shell.start("lock job --ttl 1m -- sh hold.sh first");
    assert!(first.prints("holds ").await.starts_with("2 job/"));
    let mut second =
        shell.start(&format!("etcdctl --endpoints {} lock --ttl 60 job echo mine", cluster.etcd_address(NodeId(1))));
    queue(2).await;
    let mut third = shell.start("lock job --ttl 15 -- sh hold.sh third");
    queue(3).await;
    assert_eq!(second.output() + &third.output(), "");
    fs::remove_file(shell.path("first")).unwrap();
    assert_eq!((first.exit_code().await, second.exit_code().await), (7, 0));
    assert_eq!(second.output(), "mine\n");

    native(&cluster, &format!("delete {}", third.prints("holds 4 ").await));
    assert_eq!(third.exit_code().await, 1);
    assert!(third.output().contains("the lock was lost"));
    shell.run("lock job -- ./no-such-program").assert_says(1, "cannot start ./no-such-program");
    queue(0).await;
}

#[tokio::test]
async fn dev_prints_endpoints_that_serve() {
    let shell = Shell::new();
    let mut dev = shell.start("dev --etcd");
    let endpoints = dev.prints("ETCD_ENDPOINTS=").await;
    let apis: Vec<_> = endpoints.split(',').map(|url| Api::new(url["http://".len()..].parse().unwrap())).collect();
    assert_eq!(apis.len(), 3);
    let members = shell.run(&format!("etcdctl --endpoints {endpoints} member list")).assert_says(0, "started").stdout;
    assert!(endpoints.split(',').all(|url| members.contains(url)), "{members}");
    eventually("a put", async || apis[0].put("a", "1").await).await;
    for api in apis {
        assert_eq!(api.ready().await.get("a").await.unwrap().value, "1");
    }
    dev.signal(Signal::INT);
    assert_eq!(dev.exit_code().await, 0);
}

#[tokio::test]
async fn a_watch_passes_a_revision_that_is_longer_than_any_other_answer() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let api = cluster.api(NodeId(1));
    for number in 0..66 {
        api.put(&format!("large/{number}"), vec![b'x'; 1 << 20]).await.unwrap();
    }
    let all = DeleteRangeRequest { key: "large/".into(), range_end: "large0".into(), prev_kv: false };
    let deleted = api.kv().delete_range(all).await.unwrap().into_inner().header.unwrap().revision;
    api.put("small", "after").await.unwrap();
    let printed =
        cluster.run(&format!("watch --from {deleted} --count 67 --timeout 20s")).assert_says(0, "\tafter\n").stdout;
    assert_eq!(printed.matches("delete\tlarge/").count(), 66);
}
