//! `raft-node etcd --check`, beside a real etcd.

use std::fs;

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
