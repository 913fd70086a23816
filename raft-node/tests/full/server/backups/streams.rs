//! Backups on standard output and standard input, and what `--inspect` says of their origin.

use std::fs::{self, File};
use std::io::Read as _;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::protocol::BackupPiece;
use serde_json::{Value, json};
use testkit::files::{named, noise};
use testkit::{CLUSTER, Cluster, Run as _};

const ONE: NodeId = NodeId(1);
const INSPECT: &str = "backup --inspect --json -";
const RESTORE: &str = "restore --config node-1.toml -";

/// What `backup -` writes to standard output. Its report on standard error must have the same size.
#[track_caller]
fn streamed(cluster: &Cluster, flags: &str) -> Vec<u8> {
    let output = cluster.command(&format!("backup --json --timeout 60s {flags} -")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stderr).unwrap();
    assert_eq!(report["bytes"], output.stdout.len());
    output.stdout
}

#[tokio::test]
async fn a_stream_in_either_format_is_inspected_and_restored_only_if_it_is_whole() {
    let mut cluster = Cluster::start(1).await;
    let value = noise(700_000);
    cluster.client().put(b"key", &value).await.unwrap();
    let (native, etcd) = (streamed(&cluster, ""), streamed(&cluster, "--format etcd"));
    assert!(cluster.terminate(ONE).success());
    let of_stopped_node = streamed(&cluster, "--config node-1.toml");

    for backup in [native, etcd, of_stopped_node] {
        let inspected = cluster.command(INSPECT).run_with_input(&backup).assert_code(0).json();
        assert_eq!((&inspected["keys"], &inspected["bytes"]), (&json!(1), &json!(backup.len())));

        let mut new = Cluster::prepare(1, "");
        // The last two lack exactly the end: the native footer, and etcd's hash.
        for length in [0, backup.len() / 2, backup.len() - 1, backup.len() - 24, backup.len() - 32] {
            for line in [INSPECT, RESTORE] {
                new.command(line).run_with_input(&backup[..length]).assert_code(1);
            }
        }
        new.command(RESTORE).run_with_input(&backup).assert_code(0);
        assert_eq!(named(&new.file(ONE, "data"), "standard-input").first(), None);
        new.restart(ONE).await;
        new.leader().await;
        let restored = new.client().get(b"key", Consistency::Linearizable).await.unwrap().unwrap();
        assert!(restored.value == value, "the contents differ");
    }
}

#[tokio::test]
async fn a_stream_fails_when_its_reader_or_its_node_goes_away() {
    let mut cluster = Cluster::start(1).await;
    // More pieces than the pipe and the command's buffers hold.
    for key in 0..8 {
        cluster.client().put(&[key], &noise(1_000_000)).await.unwrap();
    }
    let begin = |cluster: &Cluster| {
        let mut backup = cluster.command("backup --timeout 60s -").stdout(Stdio::piped()).spawn().unwrap();
        let (mut stream, mut start) = (backup.stdout.take().unwrap(), vec![0; 1000]);
        stream.read_exact(&mut start).unwrap();
        (backup, stream, start)
    };
    let (mut backup, stream, _) = begin(&cluster);
    drop(stream);
    assert_eq!(backup.wait().unwrap().code(), Some(1));

    let (mut backup, mut stream, mut received) = begin(&cluster);
    cluster.kill(ONE);
    cluster.restart(ONE).await;
    stream.read_to_end(&mut received).unwrap();
    assert!(!backup.wait().unwrap().success());
    cluster.command(INSPECT).run_with_input(&received).assert_code(1);
}

#[tokio::test]
async fn inspect_shows_the_date_and_the_cluster_that_the_backup_has_recorded() {
    let cluster = Cluster::start(1).await;
    let before = SystemTime::now() - Duration::from_secs(1);
    cluster.run("backup --timeout 60s new").assert_code(0);
    let after = SystemTime::now();
    File::open(cluster.path("new")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let inspected = cluster.run("backup --inspect --json new").json();
    let created = inspected["created"].as_str().unwrap();
    assert!((before..=after).contains(&humantime::parse_rfc3339(created).unwrap()), "{created}");
    assert_eq!(inspected["cluster"], CLUSTER);
    cluster.run("backup --inspect new").assert_says(0, &format!("created: {created}\ncluster: {CLUSTER}\n"));

    // A node sends format 1, which records neither.
    let client = cluster.client();
    let sent = client.backup_piece(ONE, BackupPiece::first(1, false), client.timeout()).await.unwrap();
    fs::write(cluster.path("plain"), sent).unwrap();
    let inspected = cluster.run("backup --inspect --json plain").assert_code(0).json();
    assert_eq!((inspected.get("created"), inspected.get("cluster")), (Some(&Value::Null), Some(&Value::Null)));
    cluster.run("backup --inspect plain").assert_says(0, "created: unknown\ncluster: unknown\n");
}

#[tokio::test]
async fn the_configuration_and_the_backup_cannot_share_standard_input() {
    let cluster = Cluster::prepare(1, "");
    let config = fs::read(cluster.file(ONE, "toml")).unwrap();
    cluster.command("restore --config - -").run_with_input(config).assert_says(1, "cannot both");
}
