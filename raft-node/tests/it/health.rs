//! Whether nodes say truly how they are, over HTTP and in `status`; and the habits of a service.

use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_storage::Engine;
use rustix::process::Signal;

use crate::cluster::{Cluster, free_port};
use crate::failing_store::{require_strace, strace};
use crate::groups::sleep::eventually;

/// Gives a node that does not run a port for metrics.
pub(crate) fn export(cluster: &Cluster, id: NodeId) -> SocketAddr {
    let mut addresses = std::iter::repeat_with(|| SocketAddr::from(([127, 0, 0, 1], free_port())));
    let address = addresses.find(|address| TcpListener::bind(address).is_ok()).expect("there is no end");
    let file = OpenOptions::new().append(true).open(cluster.file(id, "toml"));
    write!(file.expect("it is there"), "\n[metrics]\nlisten = \"{address}\"\n").expect("writable");
    address
}

/// Waits until `/health` has this code, and these words in its text.
pub(crate) async fn has_health(address: SocketAddr, code: &str, words: &str) {
    let has = async || Some(get(address, "/health")).filter(|(head, text)| head.contains(code) && text.contains(words));
    eventually(&format!("{code} with `{words}`"), has).await;
}

/// Returns the status line and the text of a response, once the node listens.
pub(crate) fn get(address: SocketAddr, path: &str) -> (String, String) {
    let begin = Instant::now();
    let mut stream = loop {
        match TcpStream::connect(address) {
            Ok(stream) => break stream,
            Err(error) => assert!(begin.elapsed() < Duration::from_secs(30), "{error}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    write!(stream, "GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it answers");
    let (head, text) = response.split_once("\r\n\r\n").expect("a head and a body");
    (head.lines().next().unwrap_or_default().to_owned(), text.to_owned())
}

#[tokio::test]
async fn a_node_tells_whether_it_can_serve_and_how_long_its_disk_takes() {
    let mut cluster = Cluster::prepare(2, "");
    let address = export(&cluster, NodeId(1));
    cluster.spawn(NodeId(1));
    let (head, reason) = get(address, "/health");
    assert!(head.contains("503") && reason.len() > 10, "{head}: {reason}");

    cluster.spawn(NodeId(2));
    cluster.client().put(b"key", b"value").await.expect("written");
    let (head, text) = get(address, "/health");
    assert!(head.contains("200") && text == "ready\n", "{head}: {text}");
    let (head, text) = get(address, "/metrics");
    let syncs = text.lines().find_map(|line| line.strip_prefix("raft_log_sync_seconds_count "));
    assert!(head.contains("200") && syncs.and_then(|count| count.parse().ok()) > Some(0), "{head}: {text}");
}

#[tokio::test]
async fn a_node_that_is_slow_to_start_says_so() {
    require_strace();
    let mut cluster = Cluster::prepare(1, "");
    let address = export(&cluster, NodeId(1));
    // With -D the node itself is the child, and strace ends with it.
    let mut slow = strace();
    slow.args(["-D", "-o", "/dev/null", "-e", "trace=fsync", "-e", "inject=fsync:delay_enter=2s"]);
    cluster.spawn_in(NodeId(1), &slow);
    let (head, text) = get(address, "/health");
    assert!(head.contains("503") && text.contains("starting"), "{head}: {text}");
}

#[tokio::test]
async fn a_leader_with_a_slow_disk_shows_that_and_hands_over_in_spite_of_its_priority() {
    require_strace();
    let (mut cluster, id) = (Cluster::prepare(3, ""), NodeId(1));
    let address = export(&cluster, id);
    let file = OpenOptions::new().append(true).open(cluster.file(id, "toml"));
    writeln!(file.expect("it is there"), "[raft]\npriority = 9\nmax_write_stall_ms = 60000").expect("writable");
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    let client = cluster.client();
    cluster.lead(&client, id).await;
    let metric = |name: &str| {
        let text = get(address, "/metrics").1;
        text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok()).expect("it is exported")
    };
    let slow_writes = || metric("raft_commit_seconds_count") - metric("raft_commit_seconds_bucket{le=\"0.25\"}");
    let before = slow_writes();
    let slowness = cluster.slow_down_log(id, Duration::from_millis(300));
    eventually("it hands over", async || {
        client.put(b"key", b"value").await.ok()?;
        (cluster.leader().await != id && metric("raft_disk_slow ") > 0.0).then_some(())
    })
    .await;
    assert!(slow_writes() >= before + 3.0, "the latency includes the wait for the own disk");
    assert!(cluster.log(id).contains("it leads, and its disk takes"), "health has said so");
    assert!(get(address, "/").1.contains("The disk of node 1 is many times slower"));

    // With its priority, it would get the leadership back with the first heartbeat that it answers in time.
    drop(slowness);
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(3) {
        client.put(b"key", b"value").await.expect("written");
    }
    assert_ne!(cluster.leader().await, id);
}

#[tokio::test]
async fn a_node_whose_certificate_has_expired_is_not_healthy_until_sighup_brings_another() {
    let (mut cluster, id) = (Cluster::prepare(1, ""), NodeId(1));
    let address = export(&cluster, id);
    cluster.spawn(id);
    has_health(address, "200", "ready").await;
    cluster.certify(id, Duration::from_secs(10));
    has_health(address, "503", "no client can connect").await;
    cluster.certify(id, Duration::from_hours(24));
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2] {
        cluster.signal(id, signal);
    }
    has_health(address, "200", "ready").await;
    cluster.signal(id, Signal::QUIT);
    assert!(cluster.ended(id).success() && cluster.log(id).contains("SIGHUP"));
}

#[tokio::test]
async fn status_fails_if_a_backup_was_restored_on_every_node_but_not_if_a_node_is_down() {
    let mut cluster = Cluster::start(3).await;
    assert_eq!(cluster.run(None, &["put", "k", "v"]).0, 0);
    assert_eq!(cluster.run(None, &["snapshot", "--node", "1"]).0, 0);
    assert_eq!(cluster.run(Some(NodeId(1)), &["backup", "backup"]).0, 0);
    cluster.kill(NodeId(3));
    cluster.leader().await;
    assert_eq!(cluster.run(None, &["status", "--timeout", "1s"]).0, 0);
    [1, 2].into_iter().for_each(|id| cluster.kill(NodeId(id)));
    for id in cluster.ids() {
        cluster.wipe(id);
        assert_eq!(cluster.run(Some(id), &["restore", "backup"]).0, 0);
    }
    for id in cluster.ids() {
        cluster.restart(id).await;
    }
    let fails = async || Some(cluster.run(None, &["status"])).filter(|(code, _)| *code == 1);
    let (_, said) = eventually("status fails", fails).await;
    assert!(said.contains("separate clusters"), "{said}");
}

#[tokio::test]
async fn a_node_that_is_removed_or_cut_off_gives_old_data_only_on_request() {
    let mut cluster = Cluster::start(3).await;
    assert_eq!(cluster.run(None, &["put", "k", "v"]).0, 0);
    assert_eq!(cluster.run(None, &["snapshot"]).0, 0);
    assert_eq!(cluster.run(None, &["member", "remove", "2"]).0, 0);
    cluster.kill(NodeId(3));
    for id in [2, 1].map(NodeId) {
        let (node, file) = (id.to_string(), format!("backup-{id}"));
        for (config, words) in [
            (None, &["snapshot", "--node", &node, "--timeout", "3s"][..]),
            (Some(id), &["backup", &file, "--timeout", "3s"]),
        ] {
            let (code, said) = cluster.run(config, words);
            assert!(code != 0 && said.contains("may be old") && said.contains("--stale"), "{words:?}: {said}");
            let (code, said) = cluster.run(config, &[words, &["--stale"]].concat());
            assert_eq!(code, 0, "{words:?}: {said}");
        }
    }
}

#[tokio::test]
async fn a_new_data_directory_has_its_log_in_rocksdb_and_like_a_backup_is_for_its_owner_only() {
    let (mut cluster, id) = (Cluster::prepare(1, ""), NodeId(1));
    let (file, data) = (cluster.file(id, "toml"), cluster.file(id, "data"));
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("engine = \"rocksdb\"", "")).unwrap();
    let mut careless = Command::new("sh");
    careless.args(["-c", "umask 0 && exec \"$@\"", "sh"]);
    cluster.spawn_in(id, &careless);
    cluster.leader().await;
    assert_eq!(cluster.run(None, &["snapshot"]).0, 0);
    assert_eq!(cluster.run(Some(id), &["backup", "backup"]).0, 0);
    assert!(cluster.terminate(id).success());
    assert_eq!(Engine::found_in(data.join("log")), Some(Engine::RocksDb));
    let mut paths = vec![data, cluster.dir().join("backup")];
    while let Some(path) = paths.pop() {
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
        paths.extend(fs::read_dir(&path).into_iter().flatten().map(|entry| entry.unwrap().path()));
    }
}

#[tokio::test]
async fn metrics_tell_of_the_last_backup_and_of_the_failures_that_are_tolerated() {
    let (mut cluster, id) = (Cluster::prepare(3, ""), NodeId(1));
    let address = export(&cluster, id);
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    cluster.leader().await;
    let client = cluster.client();
    let has = |line: &str| get(address, "/metrics").1.lines().any(|found| found == line);
    let leads_with = async |cluster: &Cluster, line: &str| {
        cluster.lead(&client, id).await;
        has(line).then_some(())
    };
    eventually("all voters answer", async || leads_with(&cluster, "raft_tolerated_failures 1").await).await;
    assert!(has("raft_backup_timestamp_seconds 0"));
    let (code, said) = cluster.run(Some(id), &["backup", "--timeout", "60s", "saved"]);
    assert_eq!(code, 0, "{said}");
    eventually("the backup is noted", async || (!has("raft_backup_timestamp_seconds 0")).then_some(())).await;
    cluster.kill(NodeId(3));
    eventually("a voter is missed", async || leads_with(&cluster, "raft_tolerated_failures 0").await).await;
}
