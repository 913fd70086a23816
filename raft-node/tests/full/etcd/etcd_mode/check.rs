//! `raft-node etcd --check`, beside a real etcd.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use testkit::etcd::initial;
use testkit::{Run as _, program_path};

use super::conversion::tree;
use super::{members, start_etcd, tool};

#[tokio::test]
async fn a_check_names_all_obstacles_while_etcd_runs_and_changes_nothing() {
    let (mut cluster, [member]) = members();
    start_etcd(&mut cluster, member, "--wal-dir wal").await;
    let long = ["a", "b"].map(|letter| letter.repeat(5011));
    for key in &long {
        member.put(key).await;
    }
    member.ctl(&cluster, "snapshot save saved").await;
    for source in ["", "saved"] {
        let flags = member.flags("--wal-dir wal --proxy on --log-level loud");
        let said =
            cluster.run(&format!("etcd --check {source} {flags}")).assert_says(1, "a start would be refused").text();
        for expected in ["--wal-dir is not", "--proxy is not", "--log-level is", "with `aaa", "with `bbb", "is running"]
        {
            assert!(said.contains(expected), "{expected}: {said}");
        }
    }
    for key in &long {
        member.ctl(&cluster, &format!("del {key}")).await;
    }
    member.put("kept").await;
    cluster.terminate(member.node);

    fs::rename(cluster.path("wal"), member.dir(&cluster).join("member/wal")).unwrap();
    let before = tree(cluster.dir());
    cluster.run(&format!("etcd {} --check", member.flags("--log-outputs etcd.log"))).assert_says(0, "with 1 keys");
    assert_eq!(tree(cluster.dir()), before);
    cluster.start_member(member, "").await;
    assert!(member.has("kept").await);
}

#[tokio::test]
async fn a_check_of_one_of_several_members_asks_for_a_snapshot_and_a_secret() {
    let (mut cluster, [one, two]) = members();
    let all = initial(&[one, two]);
    for member in [one, two] {
        cluster.spawn_command(member.node, &mut tool(&cluster, "etcd", &member.flags(&all)));
    }
    one.put("a").await;
    one.ctl(&cluster, "snapshot save saved").await;
    // After its first start a member needs no list of the others.
    let said = cluster.run(&format!("etcd --check {}", one.flags(""))).assert_says(1, "one of several members").text();
    assert!(said.contains("RAFT_NODE_PEER_SECRET"), "{said}");
    one.command(&cluster, "--check=saved").run().assert_code(0);
}

#[tokio::test]
async fn a_check_reads_the_flags_of_a_founder_that_has_not_served_yet() {
    let (mut cluster, [one, two, three]) = members();
    cluster.spawn_member(one, &initial(&[one, two]));
    cluster.prints(one.node, "raft-node new-cluster --data-dir").await;
    cluster.terminate(one.node);
    let without_it = one.flags(&initial(&[two, three]));
    cluster.run(&format!("etcd --check {without_it}")).assert_says(1, "lacks this member's name");
}

#[tokio::test]
async fn a_check_names_a_log_that_cannot_be_written_and_addresses_of_other_hosts() {
    let (cluster, [member]) = members();
    for output in ["missing/etcd.log", "."] {
        let flags = member.flags(&format!("--log-outputs {output}"));
        cluster.run(&format!("etcd --check {flags}")).assert_says(1, &format!("cannot write the log to {output}"));
    }
    // This address is reserved for documentation, so no host has it.
    for (flag, whom) in [("client", "clients"), ("peer", "peers"), ("metrics", "metrics")] {
        let flags = member.flags(&format!("--listen-{flag}-urls http://192.0.2.1:2390"));
        cluster
            .run(&format!("etcd --check {flags}"))
            .assert_says(1, &format!("cannot listen for {whom} at 192.0.2.1:2390"));
    }
}

#[tokio::test]
async fn a_check_compares_the_data_with_the_quota() {
    let (mut cluster, [member]) = members();
    start_etcd(&mut cluster, member, "").await;
    for key in 0..11 {
        member.ctl(&cluster, &format!("put {key} {}", "v".repeat(100_000))).await;
    }
    cluster.terminate(member.node);
    let check = |quota: u64| format!("etcd --check {}", member.flags(&format!("--quota-backend-bytes {quota}")));
    cluster.run(&check(1 << 20)).assert_says(0, "puts would be refused at once");
    assert!(!cluster.run(&check(8 << 20)).assert_says(0, "with 11 keys").text().contains("after the migration"));
}

#[tokio::test]
async fn a_check_warns_of_the_dates_of_the_peers_certificate() {
    let (cluster, [member]) = members();
    cluster.run("cert ca --cluster test --out ca --days 5").assert_code(0);
    cluster.run("cert node --ca ca --id 1 --out ca --days 5").assert_code(0);
    let url = member.url().replace("http:", "https:");
    let flags = member.flags(
        "--peer-cert-file ca/node-1.pem --peer-key-file ca/node-1.key --peer-trusted-ca-file ca/ca.pem \
         --peer-client-cert-auth",
    );
    let said = cluster.run(&format!("etcd --check {}", flags.replace(&member.url(), &url))).text();
    assert!(said.matches("expires soon").count() == 2 && said.contains("the CA of"), "{said}");
}

#[tokio::test]
async fn a_check_fails_where_a_start_could_not_write() {
    let (mut cluster, [member]) = members();
    cluster.run("init --cluster prod --node 1=localhost:1 --out out").assert_code(0);
    let checks =
        [format!("etcd --check {}", member.flags("")), "serve --check --config out/node-1/node.toml".to_owned()];
    let shell = cluster.shell();
    // In a namespace of its own, even root has only the rights that the modes give.
    let code = |line: &str| {
        let mut command = xtask_cluster::leashed("unshare");
        command.arg("--map-user=1").arg(program_path()).args(line.split_whitespace());
        command.current_dir(shell.dir()).output().unwrap().status.code()
    };
    let passes_only_if_writable = |line: &str, path: &str| {
        let before = fs::metadata(shell.path(path)).unwrap().permissions();
        assert_eq!(code(line), Some(0), "{path}");
        fs::set_permissions(shell.path(path), Permissions::from_mode(0o500)).unwrap();
        let refused = code(line);
        fs::set_permissions(shell.path(path), before).unwrap();
        assert_eq!(refused, Some(1), "{path}");
    };
    fs::create_dir(member.dir(&cluster)).unwrap();
    passes_only_if_writable(&checks[0], "m1");
    passes_only_if_writable(&checks[1], "out/node-1");
    cluster.start_member(member, "").await;
    cluster.terminate(member.node);
    for path in ["m1/member", "m1/member/log", "m1/member/kv/LOCK"] {
        passes_only_if_writable(&checks[0], path);
    }
}
