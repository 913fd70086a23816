//! The directory `member`: what runbooks do with it, and how the data of version 0.2.0 move into it.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use testkit::etcd::Member;
use testkit::{Cluster, Run as _, eventually, program_path};
use xtask_cluster::etcd::flatten;

use super::conversion::{stopped_etcd, tree};
use super::{members, restore, tool};

/// Files of other people, some in folders that have the names of a node's.
const OTHERS: [&str; 3] = ["notes.txt", "snapshots/snapshot-2026-01-01.db", "state/supervisor.json"];

fn write(dir: &Path, names: &[&str]) {
    for path in names.iter().map(|name| dir.join(name)) {
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, "text")).unwrap();
    }
}

/// The names of the files in the data directory that are not in `member`.
fn outside(dir: &Path) -> Vec<String> {
    let paths = tree(dir).into_keys().filter(|path| !path.starts_with("member"));
    paths.map(|path| path.display().to_string()).collect()
}

/// A stopped member that has the key `kept`, and a snapshot of that in `saved.db`.
async fn stopped_member(cluster: &mut Cluster, member: Member) {
    cluster.start_member(member, "").await;
    member.put("kept").await;
    member.ctl(cluster, "snapshot save saved.db").await;
    let record = member.dir(cluster).join("member/member");
    eventually("it has written its record for repairs", async || record.exists()).await;
    cluster.terminate(member.node);
}

#[tokio::test]
async fn replacing_the_folder_restores_and_emptying_it_empties_the_member() {
    let (mut cluster, [member, other]) = members();
    let dir = member.dir(&cluster);
    let others = ["log/etcd.log", "snapshots/snapshot-2026-01-01.db"];
    write(&dir, &others);
    stopped_member(&mut cluster, member).await;
    cluster.start_member(member, "").await;
    member.put("later").await;
    cluster.terminate(member.node);

    restore(&cluster, "saved.db", other, &[other]);
    fs::remove_dir_all(dir.join("member")).unwrap();
    fs::rename(other.dir(&cluster).join("member"), dir.join("member")).unwrap();
    cluster.start_member(member, "").await;
    assert!(member.has("kept").await && !member.has("later").await);
    cluster.terminate(member.node);

    fs::remove_dir_all(dir.join("member")).and_then(|()| fs::create_dir(dir.join("member"))).unwrap();
    cluster.start_member(member, "").await;
    assert!(!member.has("kept").await);
    cluster.terminate(member.node);
    assert_eq!(outside(&dir), others);
}

#[tokio::test]
async fn a_linked_folder_has_all_data_after_a_conversion() {
    let (mut cluster, [member]) = members();
    let dir = member.dir(&cluster);
    stopped_etcd(&mut cluster, member).await;
    fs::rename(dir.join("member"), cluster.path("volume")).unwrap();
    for (found, new) in [("kept", "first"), ("first", "second")] {
        fs::remove_dir_all(&dir).and_then(|()| fs::create_dir(&dir)).unwrap();
        symlink("../volume", dir.join("member")).unwrap();
        cluster.start_member(member, "").await;
        assert!(member.has(found).await);
        member.put(new).await;
        cluster.kill(member.node);
    }
}

#[tokio::test]
async fn the_placeholder_passes_for_data_nowhere() {
    let (mut cluster, [member, other]) = members();
    stopped_member(&mut cluster, member).await;
    let database = cluster.path("m1/member/snap/db");
    assert!(cluster.path("m1/member/wal").is_dir() && database.is_file());
    assert!(!Command::new("cp").arg(&database).arg(cluster.path("copied")).output().unwrap().status.success());
    let note = fs::read_to_string(database.with_file_name("README")).unwrap();
    assert!(note.contains("etcdctl snapshot save"), "{note}");
    assert_ne!(tool(&cluster, "etcd", &member.flags("")).start().exit_code().await, 0);

    // An archive of etcd's folders, which has left the link out.
    write(&other.dir(&cluster), &["member/snap/README"]);
    other.refuses(&cluster, "", "is a placeholder without data").await;
    fs::remove_dir_all(other.dir(&cluster)).unwrap();

    // As version 0.3.0 has written it.
    let text = "This is a placeholder of raft-node, and no database of etcd.\n";
    fs::remove_file(&database).and_then(|()| fs::write(&database, text)).unwrap();
    assert_ne!(tool(&cluster, "etcd", &member.flags("")).start().exit_code().await, 0);
    for (flag, to) in [("", "checked"), ("--skip-hash-check", "m2")] {
        let line = format!("snapshot restore m1/member/snap/db --data-dir {to} {flag}");
        assert_ne!(tool(&cluster, "etcdutl", &line).run().code, 0);
    }
    // The restore has left its copy behind.
    other.refuses(&cluster, "--force-new-cluster", "is a placeholder without data").await;

    let dir = member.dir(&cluster).display().to_string();
    cluster.run(&format!("restore --config node-1.toml {dir}/member/snap/db")).assert_says(1, "snap/db");
    cluster.run(&format!("serve --config node-1.toml --data-dir {dir}")).assert_says(1, "is started as etcd");
    // A backup looks into the folder.
    let record = member.dir(&cluster).join("member/DAMAGED");
    fs::write(&record, "a block is wrong\n").unwrap();
    cluster.run(&format!("backup --config node-1.toml --data-dir {dir} copy")).assert_says(1, "a block is wrong");
    fs::remove_file(record).unwrap();
    cluster.start_member(member, "").await;
    assert!(member.has("kept").await && fs::read(&database).is_err());
}

#[tokio::test]
async fn a_directory_opens_after_the_tools_that_copy_it_and_keeps_a_regular_placeholder() {
    let (mut cluster, [member]) = members();
    stopped_member(&mut cluster, member).await;
    fs::rename(member.dir(&cluster), cluster.path("original")).unwrap();
    for copy in ["cp -a original/. m1", "tar -cC original . | tar -xC m1", "tar -chC original . | tar -xC m1"] {
        let line = format!("rm -rf m1 && mkdir m1 && {copy} && test -f m1/member/snap/db");
        assert!(
            Command::new("sh").args(["-c", &line]).current_dir(cluster.dir()).status().unwrap().success(),
            "{copy}"
        );
        cluster.start_member(member, "").await;
        assert!(member.has("kept").await && fs::read(cluster.path("m1/member/snap/db")).is_err(), "{copy}");
        cluster.kill(member.node);
    }
}

#[tokio::test]
async fn a_directory_with_our_data_and_those_of_etcd_is_refused_unchanged() {
    let (mut cluster, [member, other]) = members();
    let dir = member.dir(&cluster);
    let refuses = async |cluster: &Cluster| {
        let before = tree(&dir);
        member.refuses(cluster, "", "there are both").await;
        assert_eq!(tree(&dir), before);
    };
    stopped_member(&mut cluster, member).await;
    fs::remove_file(dir.join("member/snap/db")).unwrap();
    fs::copy(cluster.path("saved.db"), dir.join("member/snap/db")).unwrap();
    refuses(&cluster).await;

    flatten(&dir).unwrap();
    restore(&cluster, "saved.db", other, &[other]);
    fs::remove_file(dir.join("member")).unwrap();
    fs::rename(other.dir(&cluster).join("member"), dir.join("member")).unwrap();
    refuses(&cluster).await;
}

#[tokio::test]
async fn a_flat_directory_moves_at_its_first_start_unless_it_has_links() {
    let (mut cluster, [member]) = members();
    let dir = member.dir(&cluster);
    stopped_member(&mut cluster, member).await;
    flatten(&dir).unwrap();

    // A link that is moved would lead nowhere.
    fs::rename(dir.join("log"), cluster.path("fast")).and_then(|()| symlink("../fast", dir.join("log"))).unwrap();
    cluster.start_member(member, "").await;
    cluster.prints(member.node, "is a link or a mount point").await;
    cluster.terminate(member.node);
    assert!(dir.join("member").is_file());

    // Version 0.2.0 has no such file.
    fs::remove_file(dir.join("founding")).unwrap();
    fs::remove_file(dir.join("log")).and_then(|()| fs::rename(cluster.path("fast"), dir.join("log"))).unwrap();
    cluster.start_member(member, "").await;
    assert!(member.has("kept").await && dir.join("member/log").is_dir());
}

#[tokio::test]
async fn a_move_that_is_killed_at_any_step_is_finished_at_the_next_start() {
    let (mut cluster, [member]) = members();
    let (dir, moved) = (member.dir(&cluster), member.dir(&cluster).join("member"));
    stopped_member(&mut cluster, member).await;
    let snapshot = format!("snapshots/damaged-snapshot-{0:020}-{0:020}-{0:016x}", 1);
    let kept = ["member.etcd/snap/db", "set-aside-1/digest", &snapshot];
    write(&moved, &kept);
    for calls in ["fsync", "/^rename"] {
        let mut interrupted = 0;
        for nth in 1.. {
            flatten(&dir).unwrap();
            write(&dir, &OTHERS);
            let mut strace = xtask_cluster::killed_at(calls, nth, &program_path());
            let mut killed =
                strace.arg("etcd").args(member.flags("").split_whitespace()).current_dir(cluster.dir()).start();
            let is_done = eventually("it is killed, or has moved its data", async || {
                let has_ended = killed.exited().is_some();
                let is_done = moved.join("identity").exists() && !moved.join("MOVING").exists();
                (has_ended || is_done).then_some(is_done)
            })
            .await;
            drop(killed);
            // Version 0.2.0 refuses a folder `member`. Without one it must find all that it needs.
            assert!(moved.is_dir() || ["log", "kv", "identity"].iter().all(|name| dir.join(name).exists()));

            cluster.start_member(member, "").await;
            assert!(member.has("kept").await, "{calls} {nth}");
            cluster.terminate(member.node);
            assert_eq!(outside(&dir), OTHERS, "{calls} {nth}");
            assert!(kept.iter().chain(&["member", "snap/db", "wal"]).all(|name| moved.join(name).exists()));
            fs::remove_dir_all(dir.join("snapshots")).unwrap();
            if is_done {
                break;
            }
            interrupted += 1;
        }
        assert!(interrupted >= 10, "{calls}: {interrupted}");
    }
}

#[tokio::test]
async fn a_lone_member_is_forced_to_go_on_from_a_slow_copy_with_a_higher_revision() {
    let (mut cluster, [member]) = members();
    let (files, copy) = (member.dir(&cluster).join("member"), cluster.path("copy"));
    stopped_member(&mut cluster, member).await;
    assert!(Command::new("cp").arg("-r").args([&files, &copy]).status().unwrap().success());
    cluster.start_member(member, "").await;
    let given_out = member.api().ready().await.put("later", "").await.unwrap();
    cluster.terminate(member.node);
    fs::copy(files.join("log.mark"), copy.join("log.mark")).unwrap();
    fs::remove_dir_all(&files).and_then(|()| fs::rename(copy, &files)).unwrap();

    member.refuses(&cluster, "", "docs/server/corruption.md").await;
    cluster.start_member(member, "--force-new-cluster").await;
    cluster.prints(member.node, "the log lacks its end").await;
    assert!(member.has("kept").await && !member.has("later").await);
    assert!(member.api().put("next", "").await.unwrap() > given_out + 1_000_000);
}
