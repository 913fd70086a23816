//! The process as a whole: its name, its exit codes, its log, and systemd. The unit tests have the single flags.

use std::fs;
use std::os::unix::net::UnixDatagram;

use testkit::etcd::Http;
use testkit::{Shell, TIMEOUT, program_path};
use xtask_cluster::leashed;

use super::{members, start_alone};

#[test]
fn under_the_name_etcd_it_takes_the_flags_of_etcd_and_says_what_it_is() {
    let shell = Shell::new();
    std::os::unix::fs::symlink(program_path(), shell.path("etcd")).unwrap();
    let version = String::from_utf8(leashed(shell.path("etcd")).arg("-version").output().unwrap().stdout).unwrap();
    assert!(version.starts_with("etcd Version: 3.6.0\nThis is raft-node 0."), "{version}");
    shell.run("etcd --help").assert_says(0, "This is raft-node");
    shell.run("etcd --no-such-flag").assert_says(2, "flag provided but not defined: -no-such-flag");
    shell
        .run("etcd gateway start --endpoints a:2379")
        .assert_says(2, "`etcd gateway` is not supported: list all members");
    shell.run("etcd grpc-proxy start").assert_says(2, "`etcd grpc-proxy` is not supported: list all members");
    shell.run("etcd --max-txn-ops many").assert_says(2, "whole number");
    shell.run("etcd --discovery-srv example.org").assert_says(1, "there is no discovery");
    assert!(!shell.path("default.etcd").exists());
}

#[tokio::test]
async fn a_file_replaces_the_flags_and_systemd_is_told_when_the_member_serves() {
    let (mut cluster, [member]) = members();
    let file = format!(
        "name: from-file\nlisten-client-urls: http://{}\nlisten-peer-urls: http://localhost:0\nsnapshot-count: 10000\n\
         enable-pprof: true\nlog-outputs: [stderr, etcd.log]\n",
        member.client
    );
    fs::write(cluster.path("etcd.yml"), file).unwrap();
    let systemd = UnixDatagram::bind(cluster.path("notify")).unwrap();
    systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut command = cluster.command("etcd --name from-flag");
    command.env("ETCD_CONFIG_FILE", "etcd.yml").env("NOTIFY_SOCKET", cluster.path("notify"));
    cluster.spawn_command(member.node, &mut command);
    let mut message = [0; 7];
    systemd.recv(&mut message).unwrap();
    assert_eq!(&message, b"READY=1");
    assert_eq!(member.api().put("a", "").await.unwrap(), 2);
    assert!(member.ctl(&cluster, "member list").await.contains("started, from-file, http://localhost:2380"));
    assert!(cluster.prints(member.node, "are ignored").await.contains("`enable-pprof`, `snapshot-count`"));
    cluster.terminate(member.node);
    assert!(fs::read_to_string(cluster.path("etcd.log")).unwrap().contains("this is raft-node"));
    assert!(cluster.path("from-file.etcd/member/identity").exists());
}

#[tokio::test]
async fn a_url_for_http_serves_no_grpc() {
    let (mut cluster, [member, plain]) = members();
    start_alone(&mut cluster, member, &format!("--listen-client-http-urls http://{}", plain.client)).await;
    assert_eq!(Http::get(plain.client, "/health").await.status, 200);
    assert_eq!(plain.api().put("a", "").await.unwrap_err().code(), tonic::Code::Unimplemented);
    assert!(!member.has("a").await);
}

#[tokio::test]
async fn history_is_compacted_by_age_or_by_number() {
    let (mut cluster, [member]) = members();
    let compacted = async |revision| member.metric_becomes("etcd_debugging_mvcc_compact_revision", revision).await;
    start_alone(&mut cluster, member, "").await;
    for _ in 2..=10 {
        member.api().put("a", "").await.unwrap();
    }
    cluster.terminate(member.node);
    start_alone(&mut cluster, member, "--auto-compaction-mode revision --auto-compaction-retention 3").await;
    compacted(7).await;
    cluster.terminate(member.node);
    start_alone(&mut cluster, member, "--auto-compaction-retention 1s").await;
    compacted(10).await;
}
