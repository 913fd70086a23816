//! The process as a whole: its name, its exit codes, its log, and systemd. The unit tests have the single flags.

use std::fs;
use std::os::unix::net::UnixDatagram;

use xtask_cluster::leashed;

use super::{members, terminate};
use crate::client::Http;
use crate::cluster::{Folder, PATIENCE, eventually, program};

#[test]
fn under_the_name_etcd_it_takes_the_flags_of_etcd_and_says_what_it_is() {
    let folder = Folder::new();
    std::os::unix::fs::symlink(program(), folder.path("etcd")).unwrap();
    let version = String::from_utf8(leashed(folder.path("etcd")).arg("-version").output().unwrap().stdout).unwrap();
    assert!(version.starts_with("etcd Version: 3.6.0\nThis is raft-node 0."), "{version}");
    folder.says("etcd --help", 0, "This is raft-node");
    folder.says("etcd --no-such-flag", 2, "flag provided but not defined: -no-such-flag");
    folder.says("etcd gateway start --endpoints a:2379", 2, "`etcd gateway` is not supported: list all members");
    folder.says("etcd grpc-proxy start", 2, "`etcd grpc-proxy` is not supported: list all members");
    folder.says("etcd --max-txn-ops many", 2, "whole number");
    folder.says("etcd --discovery-srv example.org", 1, "there is no discovery");
    assert!(!folder.path("default.etcd").exists());
}

#[tokio::test]
async fn a_file_replaces_the_flags_and_systemd_is_told_when_the_member_serves() {
    let (folder, [member]) = (Folder::new(), members());
    let file = format!(
        "name: from-file\nlisten-client-urls: http://{}\nlisten-peer-urls: http://localhost:0\nsnapshot-count: 10000\n\
         enable-pprof: true\nlog-outputs: [stderr, etcd.log]\n",
        member.client
    );
    fs::write(folder.path("etcd.yml"), file).unwrap();
    let systemd = UnixDatagram::bind(folder.path("notify")).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut command = folder.command("etcd --name from-flag");
    command.env("ETCD_CONFIG_FILE", "etcd.yml").env("NOTIFY_SOCKET", folder.path("notify"));
    let running = folder.spawn(command);
    let mut message = [0; 7];
    systemd.recv(&mut message).unwrap();
    assert_eq!(&message, b"READY=1");
    assert_eq!(member.api().put("a", "").await.unwrap(), 2);
    assert!(member.ctl(&folder, "member list").await.contains("started, from-file, http://localhost:2380"));
    assert!(running.prints("are ignored").await.contains("`enable-pprof`, `snapshot-count`"));
    terminate(running).await;
    assert!(fs::read_to_string(folder.path("etcd.log")).unwrap().contains("this is raft-node"));
    assert!(folder.path("from-file.etcd/member/identity").exists());
}

#[tokio::test]
async fn a_url_for_http_serves_no_grpc() {
    let (folder, [member, plain]) = (Folder::new(), members());
    let _running = member.serve(&folder, &format!("--listen-client-http-urls http://{}", plain.client)).await;
    assert_eq!(Http::send(plain.client, "GET /health", "").await.status, 200);
    assert_eq!(plain.api().put("a", "").await.unwrap_err().code(), tonic::Code::Unimplemented);
    assert!(!member.has("a").await);
}

#[tokio::test]
async fn history_is_compacted_by_age_or_by_number() {
    let (folder, [member]) = (Folder::new(), members());
    let compacted = async |revision| {
        let is_there =
            async || (member.metric("etcd_debugging_mvcc_compact_revision").await == Some(revision)).then_some(());
        eventually("a compaction", is_there).await;
    };
    let running = member.serve(&folder, "").await;
    for _ in 2..=10 {
        member.api().put("a", "").await.unwrap();
    }
    terminate(running).await;
    let running = member.serve(&folder, "--auto-compaction-mode revision --auto-compaction-retention 3").await;
    compacted(7).await;
    terminate(running).await;
    let _running = member.serve(&folder, "--auto-compaction-retention 1s").await;
    compacted(10).await;
}
