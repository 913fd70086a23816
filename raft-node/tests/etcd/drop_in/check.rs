//! `raft-node etcd --check`, beside a real etcd.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::files::tree;
use super::{initial, members, terminate};
use crate::cluster::Folder;

#[tokio::test]
async fn a_check_names_all_obstacles_while_etcd_runs_and_changes_nothing() {
    let (folder, [member]) = (Folder::new(), members());
    let etcd = member.serve_etcd(&folder, "--wal-dir wal").await;
    let long = ["a", "b"].map(|letter| letter.repeat(5011));
    for key in &long {
        member.put(key).await;
    }
    member.ctl(&folder, "snapshot save saved").await;
    for source in ["", "saved"] {
        let flags = member.flags("--wal-dir wal --proxy on --log-level loud");
        let said = folder.says(&format!("etcd --check {source} {flags}"), 1, "a start would be refused");
        for expected in ["--wal-dir is not", "--proxy is not", "--log-level is", "with `aaa", "with `bbb", "is running"]
        {
            assert!(said.contains(expected), "{expected}: {said}");
        }
    }
    for key in &long {
        member.ctl(&folder, &format!("del {key}")).await;
    }
    member.put("kept").await;
    terminate(etcd).await;

    fs::rename(folder.path("wal"), member.dir(&folder).join("member/wal")).unwrap();
    let before = tree(&folder.path(""));
    folder.says(&format!("etcd {} --check", member.flags("--log-outputs etcd.log")), 0, "with 1 keys");
    assert_eq!(tree(&folder.path("")), before);
    let _running = member.serve(&folder, "").await;
    assert!(member.has("kept").await);
}

#[tokio::test]
async fn a_check_of_one_of_several_members_asks_for_a_snapshot_and_a_secret() {
    let (folder, [one, two]) = (Folder::new(), members());
    let all = initial(&[&one, &two]);
    let _etcd = [&one, &two].map(|member| member.start_etcd(&folder, &all));
    one.put("a").await;
    one.ctl(&folder, "snapshot save saved").await;
    // After its first start a member needs no list of the others.
    let said = folder.says(&format!("etcd --check {}", one.flags("")), 1, "one of several members");
    assert!(said.contains("RAFT_NODE_PEER_SECRET"), "{said}");
    let checked = one.command(&folder, "--check=saved").output().unwrap();
    assert!(checked.status.success(), "{checked:?}");
}

#[tokio::test]
async fn a_check_reads_the_flags_of_a_founder_that_has_not_served_yet() {
    let (folder, [one, two, three]) = (Folder::new(), members());
    let waiting = one.start(&folder, &initial(&[&one, &two]));
    waiting.prints("raft-node new-cluster --data-dir").await;
    terminate(waiting).await;
    let without_it = one.flags(&initial(&[&two, &three]));
    folder.says(&format!("etcd --check {without_it}"), 1, "lacks this member's name");
}

#[test]
fn a_check_names_a_log_that_cannot_be_written_and_addresses_of_other_hosts() {
    let (folder, [member]) = (Folder::new(), members());
    for output in ["missing/etcd.log", "."] {
        let flags = member.flags(&format!("--log-outputs {output}"));
        folder.says(&format!("etcd --check {flags}"), 1, &format!("cannot write the log to {output}"));
    }
    // This address is reserved for documentation, so no host has it.
    for (flag, whom) in [("client", "clients"), ("peer", "peers"), ("metrics", "metrics")] {
        let flags = member.flags(&format!("--listen-{flag}-urls http://192.0.2.1:2390"));
        folder.says(&format!("etcd --check {flags}"), 1, &format!("cannot listen for {whom} at 192.0.2.1:2390"));
    }
}

#[tokio::test]
async fn a_check_compares_the_data_with_the_quota() {
    let (folder, [member]) = (Folder::new(), members());
    let etcd = member.serve_etcd(&folder, "").await;
    for key in 0..11 {
        member.ctl(&folder, &format!("put {key} {}", "v".repeat(100_000))).await;
    }
    terminate(etcd).await;
    let check = |quota: u64| format!("etcd --check {}", member.flags(&format!("--quota-backend-bytes {quota}")));
    folder.says(&check(1 << 20), 0, "puts would be refused at once");
    assert!(!folder.says(&check(8 << 20), 0, "with 11 keys").contains("after the move"));
}

#[test]
fn a_check_warns_of_the_dates_of_the_peers_certificate() {
    let (folder, [member]) = (Folder::new(), members());
    folder.says("cert ca --cluster test --out ca --days 5", 0, "");
    folder.says("cert node --ca ca --id 1 --out ca --days 5", 0, "");
    let url = member.url().replace("http:", "https:");
    let flags = member.flags(
        "--peer-cert-file ca/node-1.pem --peer-key-file ca/node-1.key --peer-trusted-ca-file ca/ca.pem \
         --peer-client-cert-auth",
    );
    let said = folder.run(&format!("etcd --check {}", flags.replace(&member.url(), &url))).1;
    assert!(said.matches("expires soon").count() == 2 && said.contains("the authority of"), "{said}");
}

#[tokio::test]
async fn a_check_fails_where_a_start_could_not_write() {
    let (folder, [member]) = (Folder::new(), members());
    folder.says("init --cluster prod --node 1=localhost:1 --out out", 0, "");
    let checks =
        [format!("etcd --check {}", member.flags("")), "serve --check --config out/node-1/node.toml".to_owned()];
    // In a namespace of its own, even root has only the rights that the modes give.
    let code = |line: &str| {
        let mut command = xtask_cluster::leashed("unshare");
        command.arg("--map-user=1").arg(crate::cluster::program()).args(line.split_whitespace());
        command.current_dir(folder.path("")).output().unwrap().status.code()
    };
    let passes_only_if_writable = |line: &str, path: &str| {
        let before = fs::metadata(folder.path(path)).unwrap().permissions();
        assert_eq!(code(line), Some(0), "{path}");
        fs::set_permissions(folder.path(path), Permissions::from_mode(0o500)).unwrap();
        let refused = code(line);
        fs::set_permissions(folder.path(path), before).unwrap();
        assert_eq!(refused, Some(1), "{path}");
    };
    fs::create_dir(member.dir(&folder)).unwrap();
    passes_only_if_writable(&checks[0], "m1");
    passes_only_if_writable(&checks[1], "out/node-1");
    terminate(member.serve(&folder, "").await).await;
    for path in ["m1/member", "m1/member/log", "m1/member/kv/LOCK"] {
        passes_only_if_writable(&checks[0], path);
    }
}
