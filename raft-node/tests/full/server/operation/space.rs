//! Nodes on small disks that clients fill.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::{Client, Error};
use testkit::files::{named, noise};
use testkit::{Cluster, eventually};

use super::probes::{export, get, has_health};

/// Runs a command with a disk of so many MiB at `dir`, which only it sees, and which goes with it.
fn on_a_disk_of(mib: u32, dir: PathBuf) -> Command {
    on_a_tmpfs(&format!("size={mib}m"), dir)
}

fn on_a_tmpfs(options: &str, dir: PathBuf) -> Command {
    fs::create_dir(&dir).unwrap();
    let mut command = Command::new("unshare");
    let script = format!("mount -t tmpfs -o {options} none \"$0\" && exec \"$@\"");
    command.args(["--map-root-user", "--mount", "sh", "-c", &script]).arg(dir);
    command
}

/// Fails if there can be no small disks here.
fn prepare() -> Cluster {
    let cluster = Cluster::prepare(3, "");
    let tried = on_a_disk_of(1, cluster.dir().join("trial")).arg("true").status();
    let can_mount = tried.is_ok_and(|status| status.success());
    assert!(can_mount, "this test needs `unshare`, and the right to mount a tmpfs in a user namespace");
    cluster
}

async fn start(cluster: &mut Cluster, mib: [u32; 3]) -> Client {
    for (id, mib) in cluster.ids().into_iter().zip(mib) {
        cluster.spawn_in(id, &on_a_disk_of(mib, cluster.file(id, "data")));
    }
    cluster.leader().await;
    cluster.client_with(|config| config.timeout = Duration::from_secs(30))
}

/// Writes values of so many bytes until that has been refused for three seconds. Returns their number, and the reason.
async fn fill(client: &Client, bytes: usize) -> (u32, String) {
    let (mut written, mut refused) = (0u32, 0);
    loop {
        let mut puts = tokio::task::JoinSet::new();
        let batch = (1_000_000 / bytes) as u32;
        for key in written..written + batch {
            let client = client.clone();
            puts.spawn(async move { client.put(&key.to_be_bytes(), &noise(bytes)).await });
        }
        match puts.join_all().await.into_iter().find_map(Result::err) {
            None => (written, refused) = (written + batch, 0),
            Some(Error::NoSpace { why, .. }) if refused == 15 => return (written, why),
            Some(Error::NoSpace { .. }) => {
                refused += 1;
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            Some(error) => panic!("after {written} values: {error}"),
        }
    }
}

/// The disk of a node, as other processes see it.
fn disk_of(cluster: &Cluster, id: NodeId) -> PathBuf {
    PathBuf::from(format!("/proc/{}/root{}", cluster.pid(id), cluster.file(id, "data").display()))
}

fn free_bytes(disk: &Path) -> usize {
    rustix::fs::statvfs(disk).map(|disk| disk.f_bavail * disk.f_frsize).unwrap() as usize
}

/// Fills the disk of a node but for so many MiB. Returns the file that does so.
fn leave_free(cluster: &Cluster, id: NodeId, mib: usize) -> PathBuf {
    let disk = disk_of(cluster, id);
    fs::write(disk.join("ballast"), vec![1; free_bytes(&disk) - (mib << 20)]).unwrap();
    disk.join("ballast")
}

async fn writes_return(client: &Client) {
    eventually("writes return", async || client.put(b"again", &noise(100_000)).await.ok()).await;
}

async fn all_run(client: &Client) {
    let answers = client.status_of_all().await;
    assert!(answers.values().all(Result::is_ok), "{answers:?}");
}

/// Large values are in files of their own, small ones beside their keys.
#[tokio::test]
async fn puts_are_refused_in_time_and_return_when_keys_are_deleted() {
    for bytes in [1_000_000, 3000] {
        let mut cluster = prepare();
        let address = export(&cluster, NodeId(1));
        let client = start(&mut cluster, [48; 3]).await;
        let (written, why) = fill(&client, bytes).await;
        assert!(why.contains("nearly full") && written as usize * bytes > 8_000_000, "{written}: {why}");
        // The disks are just at their limit. The next compaction of the log might take them below it.
        let ballast: Vec<_> = cluster.ids().into_iter().map(|id| disk_of(&cluster, id).join("ballast")).collect();
        ballast.iter().for_each(|file| fs::write(file, vec![1; 3 << 20]).unwrap());
        has_health(address, 503, "nearly full").await;
        assert!(get(address, "/metrics").await.1.contains("\nraft_disk_size_bytes 50331648\n"));
        cluster.run("status").assert_says(0, "FREE").assert_says(0, "nearly full");
        assert!(client.get(&0u32.to_be_bytes(), Consistency::Linearizable).await.unwrap().is_some());
        ballast.iter().for_each(|file| fs::remove_file(file).unwrap());
        let mut deletes = tokio::task::JoinSet::new();
        for key in (0..written).step_by(2) {
            let client = client.clone();
            deletes.spawn(async move { client.delete(&key.to_be_bytes()).await });
        }
        assert!(deletes.join_all().await.into_iter().all(|deleted| deleted == Ok(true)));
        writes_return(&client).await;
        has_health(address, 200, "ready").await;
        all_run(&client).await;
    }
}

#[tokio::test]
async fn without_free_inodes_puts_are_refused_and_the_nodes_go_on() {
    let mut cluster = prepare();
    let address = export(&cluster, NodeId(1));
    for id in cluster.ids() {
        cluster.spawn_in(id, &on_a_tmpfs("size=3g,nr_inodes=300", cluster.file(id, "data")));
    }
    cluster.leader().await;
    let client = cluster.client_with(|config| config.timeout = Duration::from_secs(30));
    client.put(b"key", b"value").await.unwrap();
    let others: Vec<_> = cluster.ids().into_iter().map(|id| disk_of(&cluster, id).join("other")).collect();
    others.iter().for_each(|folder| fs::create_dir(folder).unwrap());
    let mut names = (0..).map(|number: u32| number.to_string());
    // First so few that they count as a nearly full disk, and then none.
    for left in [34, 0] {
        for folder in &others {
            while rustix::fs::statvfs(folder).unwrap().f_favail > left {
                // The node may take the last one for a moment.
                let _ = fs::File::create(folder.join(names.next().unwrap()));
            }
        }
        has_health(address, 503, "inodes").await;
        let (_, why) = fill(&client, 1_000_000).await;
        assert!(why.contains("inodes"), "{why}");
        for id in cluster.ids() {
            assert!(!cluster.log(id).contains("the log is compacted"), "a flush needs inodes, and frees none");
        }
    }
    assert!(client.get(b"key", Consistency::Linearizable).await.unwrap().is_some());
    others.iter().for_each(|folder| fs::remove_dir_all(folder).unwrap());
    writes_return(&client).await;
    all_run(&client).await;
}

#[tokio::test]
async fn a_quota_refuses_puts_until_keys_are_deleted() {
    for bytes in [500_000, 3000] {
        let mut cluster = Cluster::prepare(1, "quota_bytes = \"8MiB\"");
        let address = export(&cluster, NodeId(1));
        cluster.ask_for_cluster(NodeId(1));
        cluster.spawn(NodeId(1));
        cluster.leader().await;
        let client = cluster.client_with(|config| config.timeout = Duration::from_secs(30));
        let (written, why) = fill(&client, bytes).await;
        let megabytes = written as usize * bytes / 1_000_000;
        assert!(why.contains("quota of 8") && (6..=10).contains(&megabytes), "{written}: {why}");
        assert!(why.contains("raise `storage.quota_bytes`"), "{why}");
        has_health(address, 503, "quota").await;
        assert!(get(address, "/metrics").await.1.contains("\nraft_space_left_bytes 0\n"));
        let deletes = (0..written).step_by(2).map(async |key| client.delete(&key.to_be_bytes()).await);
        assert!(futures_util::future::join_all(deletes).await.into_iter().all(|deleted| deleted == Ok(true)));
        writes_return(&client).await;
        has_health(address, 200, "ready").await;
    }
}

#[tokio::test]
async fn a_leader_with_room_does_not_fill_the_disks_of_a_majority() {
    let mut cluster = prepare();
    let client = start(&mut cluster, [2048, 48, 48]).await;
    cluster.lead(&client, NodeId(1)).await;
    let (_, why) = fill(&client, 1_000_000).await;
    assert!(why.contains("nearly full at node"), "{why}");
    all_run(&client).await;
}

#[tokio::test]
async fn a_leader_whose_disk_is_filled_by_others_hands_over_and_is_well_again_when_there_is_room() {
    let (mut cluster, id) = (prepare(), NodeId(1));
    let address = export(&cluster, id);
    let client = start(&mut cluster, [48, 2048, 2048]).await;
    cluster.lead(&client, id).await;
    let ballast = leave_free(&cluster, id, 6);
    has_health(address, 503, "the others continue").await;
    client.put(b"k", b"v").await.expect("another node leads");
    assert_ne!(cluster.leader().await, id);
    fs::remove_file(ballast).unwrap();
    has_health(address, 200, "ready").await;
}

#[tokio::test]
async fn a_snapshot_stays_for_a_backup_while_there_is_any_room() {
    let (mut cluster, id) = (prepare(), NodeId(1));
    let client = start(&mut cluster, [48, 2048, 2048]).await;
    let snapshots = leave_free(&cluster, id, 16).with_file_name("snapshots");
    client.put(b"k", b"before").await.unwrap();
    eventually("it is short of space", async || cluster.log(id).contains("the log is compacted")).await;
    cluster.run("snapshot --node 1").assert_code(0);
    // The monitor has seen the snapshot by the first write, and would have compacted the log by the last.
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        client.put(b"k", b"after").await.unwrap();
    }
    assert_eq!(named(&snapshots, "snapshot-").len(), 1);
}

#[tokio::test]
async fn a_snapshot_that_takes_the_last_room_goes_without_a_write() {
    let (mut cluster, id) = (prepare(), NodeId(1));
    let address = export(&cluster, id);
    let client = start(&mut cluster, [96, 2048, 2048]).await;
    cluster.lead(&client, NodeId(2)).await;
    // The files of the store compress these values, and a snapshot does not.
    for key in 0..20u32 {
        client.put(&key.to_be_bytes(), &vec![0; 1_000_000]).await.unwrap();
    }
    cluster.run("snapshot --node 1").assert_code(0);
    let disk = disk_of(&cluster, id);
    let snapshot = fs::read_dir(disk.join("snapshots")).unwrap().next().unwrap().unwrap().path();
    let ballast = fs::File::create(disk.join("ballast")).unwrap();
    // The node first compacts its log. The room that this frees is filled too, or the snapshot could stay.
    let is_gone = async || {
        let free = free_bytes(&disk);
        if !snapshot.exists() {
            return Some(());
        }
        (&ballast).write_all(&vec![1; free.saturating_sub(8 << 20)]).unwrap();
        None
    };
    eventually("the snapshot goes", is_gone).await;
    has_health(address, 200, "ready").await;
}
