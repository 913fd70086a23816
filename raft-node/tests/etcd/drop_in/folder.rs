//! The folder `member`: what runbooks do with it, and how the data of version 0.2.0 move into it.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use xtask_cluster::etcd::{command, flatten};

use super::files::{stopped_etcd, tree};
use super::{Member, members, restore, terminate};
use crate::cluster::{Folder, Nodes, eventually};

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
async fn stopped_member(folder: &Folder, member: &Member) {
    let running = member.serve(folder, "").await;
    member.put("kept").await;
    member.ctl(folder, "snapshot save saved.db").await;
    let record = member.dir(folder).join("member/member");
    eventually("it has written its record for repairs", async || record.exists().then_some(())).await;
    terminate(running).await;
}

#[tokio::test]
async fn replacing_the_folder_restores_and_emptying_it_empties_the_member() {
    let (folder, [member, other]) = (Folder::new(), members());
    let dir = member.dir(&folder);
    let others = ["log/etcd.log", "snapshots/snapshot-2026-01-01.db"];
    write(&dir, &others);
    stopped_member(&folder, &member).await;
    let running = member.serve(&folder, "").await;
    member.put("later").await;
    terminate(running).await;

    restore(&folder, "saved.db", &other, &[&other]);
    fs::remove_dir_all(dir.join("member")).unwrap();
    fs::rename(other.dir(&folder).join("member"), dir.join("member")).unwrap();
    let running = member.serve(&folder, "").await;
    assert!(member.has("kept").await && !member.has("later").await);
    terminate(running).await;

    fs::remove_dir_all(dir.join("member")).and_then(|()| fs::create_dir(dir.join("member"))).unwrap();
    let running = member.serve(&folder, "").await;
    assert!(!member.has("kept").await);
    terminate(running).await;
    assert_eq!(outside(&dir), others);
}

#[tokio::test]
async fn a_linked_folder_has_all_data_after_a_conversion() {
    let (folder, [member]) = (Folder::new(), members());
    let dir = member.dir(&folder);
    stopped_etcd(&folder, &member).await;
    fs::rename(dir.join("member"), folder.path("volume")).unwrap();
    for (found, new) in [("kept", "first"), ("first", "second")] {
        fs::remove_dir_all(&dir).and_then(|()| fs::create_dir(&dir)).unwrap();
        symlink("../volume", dir.join("member")).unwrap();
        let _running = member.serve(&folder, "").await;
        assert!(member.has(found).await);
        member.put(new).await;
    }
}

#[tokio::test]
async fn the_placeholder_passes_for_data_nowhere() {
    let (folder, [member, other]) = (Folder::new(), members());
    stopped_member(&folder, &member).await;
    let database = folder.path("m1/member/snap/db");
    assert!(folder.path("m1/member/wal").is_dir() && database.is_file());
    assert!(!Command::new("cp").arg(&database).arg(folder.path("copied")).output().unwrap().status.success());
    let note = fs::read_to_string(database.with_file_name("README")).unwrap();
    assert!(note.contains("etcdctl snapshot save"), "{note}");
    assert_ne!(member.start_etcd(&folder, "").exit_code().await, Some(0));

    // An archive of etcd's folders, which has left the link out.
    write(&other.dir(&folder), &["member/snap/README"]);
    other.refuses(&folder, "", "is a placeholder without data").await;
    fs::remove_dir_all(other.dir(&folder)).unwrap();

    // As version 0.3.0 has written it.
    let text = "This is a placeholder of raft-node, and no database of etcd.\n";
    fs::remove_file(&database).and_then(|()| fs::write(&database, text)).unwrap();
    assert_ne!(member.start_etcd(&folder, "").exit_code().await, Some(0));
    for (flag, to) in [("", "checked"), ("--skip-hash-check", "m2")] {
        let line = format!("snapshot restore m1/member/snap/db --data-dir {to} {flag}");
        let mut etcdutl = command("etcdutl").unwrap();
        assert!(!etcdutl.current_dir(folder.path("")).args(line.split_whitespace()).output().unwrap().status.success());
    }
    // The restore has left its copy behind.
    other.refuses(&folder, "--force-new-cluster", "is a placeholder without data").await;

    let nodes = Nodes::new(1);
    nodes.cluster.configure(1, &nodes.cluster.addresses, "").unwrap();
    let dir = member.dir(&folder).display().to_string();
    nodes.folder.says(&format!("restore --config node-1.toml {dir}/member/snap/db"), 1, "snap/db");
    nodes.folder.says(&format!("serve --config node-1.toml --data-dir {dir}"), 1, "is started as etcd");
    // A backup looks into the folder.
    let record = member.dir(&folder).join("member/DAMAGED");
    fs::write(&record, "a block is wrong\n").unwrap();
    nodes.folder.says(&format!("backup --config node-1.toml --data-dir {dir} copy"), 1, "a block is wrong");
    fs::remove_file(record).unwrap();
    let _running = member.serve(&folder, "").await;
    assert!(member.has("kept").await && fs::read(&database).is_err());
}

#[tokio::test]
async fn a_directory_opens_after_the_tools_that_copy_it_and_keeps_a_regular_placeholder() {
    let (folder, [member]) = (Folder::new(), members());
    stopped_member(&folder, &member).await;
    fs::rename(member.dir(&folder), folder.path("original")).unwrap();
    for copy in ["cp -a original/. m1", "tar -cC original . | tar -xC m1", "tar -chC original . | tar -xC m1"] {
        let line = format!("rm -rf m1 && mkdir m1 && {copy} && test -f m1/member/snap/db");
        assert!(
            Command::new("sh").args(["-c", &line]).current_dir(folder.path("")).status().unwrap().success(),
            "{copy}"
        );
        let _running = member.serve(&folder, "").await;
        assert!(member.has("kept").await && fs::read(folder.path("m1/member/snap/db")).is_err(), "{copy}");
    }
}

#[tokio::test]
async fn a_directory_with_our_data_and_those_of_etcd_is_refused_unchanged() {
    let (folder, [member, other]) = (Folder::new(), members());
    let dir = member.dir(&folder);
    let refuses = async || {
        let before = tree(&dir);
        member.refuses(&folder, "", "there are both").await;
        assert_eq!(tree(&dir), before);
    };
    stopped_member(&folder, &member).await;
    fs::remove_file(dir.join("member/snap/db")).unwrap();
    fs::copy(folder.path("saved.db"), dir.join("member/snap/db")).unwrap();
    refuses().await;

    flatten(&dir).unwrap();
    restore(&folder, "saved.db", &other, &[&other]);
    fs::remove_file(dir.join("member")).unwrap();
    fs::rename(other.dir(&folder).join("member"), dir.join("member")).unwrap();
    refuses().await;
}

#[tokio::test]
async fn a_flat_directory_moves_at_its_first_start_unless_it_has_links() {
    let (folder, [member]) = (Folder::new(), members());
    let dir = member.dir(&folder);
    stopped_member(&folder, &member).await;
    flatten(&dir).unwrap();

    // A link that is moved would lead nowhere.
    fs::rename(dir.join("log"), folder.path("fast")).and_then(|()| symlink("../fast", dir.join("log"))).unwrap();
    let running = member.serve(&folder, "").await;
    running.prints("is a link or a mount point").await;
    terminate(running).await;
    assert!(dir.join("member").is_file());

    // Version 0.2.0 has no such file.
    fs::remove_file(dir.join("founding")).unwrap();
    fs::remove_file(dir.join("log")).and_then(|()| fs::rename(folder.path("fast"), dir.join("log"))).unwrap();
    let _running = member.serve(&folder, "").await;
    assert!(member.has("kept").await && dir.join("member/log").is_dir());
}

#[tokio::test]
async fn a_move_that_is_killed_at_any_step_is_finished_at_the_next_start() {
    let (folder, [member]) = (Folder::new(), members());
    let (dir, moved) = (member.dir(&folder), member.dir(&folder).join("member"));
    stopped_member(&folder, &member).await;
    let snapshot = format!("snapshots/damaged-snapshot-{0:020}-{0:020}-{0:016x}", 1);
    let kept = ["member.etcd/snap/db", "set-aside-1/digest", &snapshot];
    write(&moved, &kept);
    for calls in ["fsync", "/^rename"] {
        let mut interrupted = 0;
        for nth in 1.. {
            flatten(&dir).unwrap();
            write(&dir, &OTHERS);
            let mut killed = member.start_until(&folder, calls, nth);
            let is_done = eventually("it is killed, or has moved its data", async || {
                let has_ended = killed.process.try_wait().unwrap().is_some();
                let is_done = moved.join("identity").exists() && !moved.join("MOVING").exists();
                (has_ended || is_done).then_some(is_done)
            })
            .await;
            drop(killed);
            // Version 0.2.0 refuses a folder `member`. Without one it must find all that it needs.
            assert!(moved.is_dir() || ["log", "kv", "identity"].iter().all(|name| dir.join(name).exists()));

            let running = member.serve(&folder, "").await;
            assert!(member.has("kept").await, "{calls} {nth}");
            terminate(running).await;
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
    let (folder, [member]) = (Folder::new(), members());
    let (files, copy) = (member.dir(&folder).join("member"), folder.path("copy"));
    stopped_member(&folder, &member).await;
    assert!(Command::new("cp").arg("-r").args([&files, &copy]).status().unwrap().success());
    let running = member.serve(&folder, "").await;
    let given_out = member.api().ready().await.put("later", "").await.unwrap();
    terminate(running).await;
    fs::copy(files.join("log.mark"), copy.join("log.mark")).unwrap();
    fs::remove_dir_all(&files).and_then(|()| fs::rename(copy, &files)).unwrap();

    member.refuses(&folder, "", "also accepts a copy").await;
    let running = member.serve(&folder, "--force-new-cluster").await;
    running.prints("the log lacks its end").await;
    assert!(member.has("kept").await && !member.has("later").await);
    assert!(member.api().put("next", "").await.unwrap() > given_out + 1_000_000);
}
