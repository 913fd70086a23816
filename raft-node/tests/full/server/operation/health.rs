//! Whether nodes say truly how they are, over HTTP and in `status`; and the habits of a service.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_storage::Engine;
use rustix::process::Signal;
use testkit::{Cluster, eventually, require_strace, strace};

use super::probes::{export, get, has_health};

#[tokio::test]
async fn a_node_tells_whether_it_can_serve_and_how_long_its_disk_takes() {
    let mut cluster = Cluster::prepare(2, "");
    let address = export(&cluster, NodeId(1));
    cluster.spawn(NodeId(1));
    let (status, reason) = get(address, "/health").await;
    assert!(status == 503 && reason.len() > 10, "{status}: {reason}");

    cluster.spawn(NodeId(2));
    cluster.client().put(b"key", b"value").await.expect("written");
    let (status, text) = get(address, "/health").await;
    assert!(status == 200 && text == "ready\n", "{status}: {text}");
    let (status, text) = get(address, "/metrics").await;
    let syncs = text.lines().find_map(|line| line.strip_prefix("raft_log_sync_seconds_count "));
    assert!(status == 200 && syncs.and_then(|count| count.parse().ok()) > Some(0), "{status}: {text}");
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
    let (status, text) = get(address, "/health").await;
    assert!(status == 503 && text.contains("starting"), "{status}: {text}");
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
    let metric = async |name: &str| {
        let text = get(address, "/metrics").await.1;
        text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok()).expect("it is exported")
    };
    let slow_writes =
        async || metric("raft_commit_seconds_count").await - metric("raft_commit_seconds_bucket{le=\"0.25\"}").await;
    let before = slow_writes().await;
    let slowness = cluster.slow_down_log(id, Duration::from_millis(300));
    eventually("it hands over", async || {
        client.put(b"key", b"value").await.ok()?;
        (cluster.leader().await != id && metric("raft_disk_slow ").await > 0.0).then_some(())
    })
    .await;
    assert!(slow_writes().await >= before + 3.0, "the latency includes the wait for the own disk");
    assert!(cluster.log(id).contains("it leads, and its disk takes"), "health has said so");
    assert!(get(address, "/").await.1.contains("The disk of node 1 is many times slower"));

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
    has_health(address, 200, "ready").await;
    cluster.certify(id, Duration::from_secs(10));
    has_health(address, 503, "no client can connect").await;
    cluster.certify(id, Duration::from_hours(24));
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2] {
        cluster.signal(id, signal);
    }
    has_health(address, 200, "ready").await;
    cluster.signal(id, Signal::QUIT);
    assert!(cluster.ended(id).success() && cluster.log(id).contains("SIGHUP"));
}

#[tokio::test]
async fn status_fails_if_a_backup_was_restored_on_every_node_but_not_if_a_node_is_down() {
    let mut cluster = Cluster::start(3).await;
    cluster.run("put k v").assert_code(0);
    cluster.run("snapshot --node 1").assert_code(0);
    cluster.run_on(NodeId(1), "backup backup").assert_code(0);
    cluster.kill(NodeId(3));
    cluster.leader().await;
    cluster.run("status --timeout 1s").assert_code(0);
    [1, 2].into_iter().for_each(|id| cluster.kill(NodeId(id)));
    for id in cluster.ids() {
        cluster.wipe(id);
        cluster.run_on(id, "restore backup").assert_code(0);
    }
    for id in cluster.ids() {
        cluster.restart(id).await;
    }
    eventually("status fails", async || cluster.run("status").says(1, "")).await.assert_says(1, "separate clusters");
}

#[tokio::test]
async fn a_node_that_is_removed_or_cut_off_gives_old_data_only_on_request() {
    let mut cluster = Cluster::start(3).await;
    cluster.run("put k v").assert_code(0);
    cluster.run("snapshot").assert_code(0);
    cluster.run("member remove 2").assert_code(0);
    cluster.kill(NodeId(3));
    for id in [2, 1] {
        for line in [format!("snapshot --node {id}"), format!("backup backup-{id} --config node-{id}.toml")] {
            let refused = cluster.run(&format!("{line} --timeout 3s"));
            let said = &refused.stderr;
            assert!(refused.code != 0 && said.contains("may be old") && said.contains("--stale"), "{line}: {said}");
            cluster.run(&format!("{line} --timeout 3s --stale")).assert_code(0);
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
    cluster.run("snapshot").assert_code(0);
    cluster.run_on(id, "backup backup").assert_code(0);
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
    cluster.start_all().await;
    let client = cluster.client();
    let has = async |line: &str| get(address, "/metrics").await.1.lines().any(|found| found == line);
    let leads_with = async |cluster: &Cluster, line: &str| {
        cluster.lead(&client, id).await;
        has(line).await
    };
    eventually("all voters answer", async || leads_with(&cluster, "raft_tolerated_failures 1").await).await;
    assert!(has("raft_backup_timestamp_seconds 0").await);
    cluster.run_on(id, "backup --timeout 60s saved").assert_code(0);
    eventually("the backup is noted", async || !has("raft_backup_timestamp_seconds 0").await).await;
    cluster.kill(NodeId(3));
    eventually("a voter is missed", async || leads_with(&cluster, "raft_tolerated_failures 0").await).await;
}
