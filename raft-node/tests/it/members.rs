//! Membership changes while clients use the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::Client;
use serde_json::Value;
use tokio::task::JoinHandle;

use super::cluster::{Cluster, program};

/// A client that writes one key after the other, and fails the test when a write fails.
struct Load {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl Load {
    fn start(client: Client) -> Load {
        let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (ends, count) = (stop.clone(), written.clone());
        let task = tokio::spawn(async move {
            while !ends.load(Ordering::Relaxed) {
                let n = count.load(Ordering::Relaxed);
                client.put(format!("key-{n}").as_bytes(), b"value").await.expect("a retry could finish it");
                count.store(n + 1, Ordering::Relaxed);
            }
        });
        Load { stop, written, task }
    }

    /// Waits until this many more writes have been acknowledged.
    async fn goes_on(&self, writes: u64) {
        let start = (Instant::now(), self.written.load(Ordering::Relaxed));
        while self.written.load(Ordering::Relaxed) < start.1 + writes {
            assert!(start.0.elapsed() < Duration::from_secs(30), "writes have stopped");
            assert!(!self.task.is_finished(), "a write failed");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn end(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("no write failed");
        self.written.load(Ordering::Relaxed)
    }
}

/// Runs `raft-node member ...` and returns what it prints.
pub(crate) async fn member(cluster: &Cluster, arguments: &[&str]) -> Result<String, String> {
    let mut command = program();
    command.arg("member").args(arguments).arg("--config").arg(cluster.dir().join("client.toml"));
    let output = tokio::task::spawn_blocking(move || command.output()).await.expect("no panic").expect("it runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Waits until a node has applied what the leader has committed by now.
pub(crate) async fn catches_up(client: &Client, id: NodeId) {
    let known = client.status_of_all().await;
    let goal = known.values().flatten().map(|status| status.commit_index).max().expect("somebody answers");
    let start = Instant::now();
    loop {
        let at = client.status(id).await.map_or(0, |status| status.applied_index);
        if at >= goal {
            return;
        }
        assert!(start.elapsed() < Duration::from_secs(30), "node {id} is at {at}, not at {goal}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_cluster_grows_from_one_to_five_and_shrinks_to_three_under_load() {
    let mut cluster = Cluster::prepare_to_grow(1, 5, "");
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    assert_eq!(cluster.leader().await, NodeId(1));
    let client = cluster.client();
    let load = Load::start(client.clone());
    load.goes_on(20).await;
    for id in 2..=5 {
        add_when_up(&cluster, NodeId(id)).await;
        load.goes_on(10).await;
    }
    let listed = member(&cluster, &["list", "--json"]).await.expect("a list");
    assert_eq!(listed.matches("\"voter\"").count(), 5, "{listed}");
    let leader = cluster.leader().await;
    let removed = member(&cluster, &["remove", &leader.to_string()]).await;
    assert!(removed.is_ok(), "the leader may go: {removed:?}");
    load.goes_on(20).await;
    let next = cluster.ids().into_iter().find(|id| *id != leader && Some(*id) != client.leader()).expect("another");
    let removed = member(&cluster, &["remove", &next.to_string(), &leader.to_string()]).await;
    assert!(removed.is_ok(), "{removed:?}");
    for id in [leader, next] {
        cluster.terminate(id);
    }
    load.goes_on(20).await;
    let written = load.end().await;
    let last = format!("key-{}", written - 1);
    assert!(client.get(last.as_bytes(), Consistency::Linearizable).await.expect("read").is_some());
    let listed = member(&cluster, &["list"]).await.expect("a list");
    assert_eq!(listed.matches(" voter ").count(), 3, "{listed}");
    for id in cluster.ids().into_iter().filter(|id| ![leader, next].contains(id)) {
        catches_up(&client, id).await;
    }
}

#[tokio::test]
async fn a_learner_gets_everything_and_its_vote_is_not_needed() {
    let mut cluster = Cluster::prepare_to_grow(1, 2, "");
    cluster.spawn(NodeId(1));
    cluster.leader().await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    let arguments = ["add", "2", &cluster.address(NodeId(2)), "--learner"];
    let refused = member(&cluster, &arguments).await.expect_err("nobody can say which node that is");
    assert!(refused.contains("start it first"), "{refused}");
    cluster.restart(NodeId(2)).await;
    let added = member(&cluster, &arguments).await;
    assert!(added.as_ref().is_ok_and(|text| text.contains("learner")), "{added:?}");
    catches_up(&client, NodeId(2)).await;
    let named = member(&cluster, &[&arguments[..], &["--name", "spare"]].concat()).await;
    assert!(named.is_ok(), "{named:?}");
    let listed = member(&cluster, &["list"]).await.expect("a list");
    assert!(listed.contains(" spare "), "{listed}");
    cluster.kill(NodeId(2));
    client.put(b"k", b"2").await.expect("its vote is not needed");
    tokio::time::sleep(Duration::from_secs(1)).await;
    let refused = member(&cluster, &["promote", "2"]).await.expect_err("it has not answered for a while");
    assert!(refused.contains("cannot vote yet"), "{refused}");
    let listed = member(&cluster, &["list"]).await.expect("a list");
    assert!(listed.lines().all(|line| line.ends_with("unreachable") == line.starts_with("2 ")), "{listed}");
    cluster.restart(NodeId(2)).await;
    catches_up(&client, NodeId(2)).await;
    let promoted = member(&cluster, &["promote", "2"]).await;
    assert!(promoted.is_ok(), "{promoted:?}");
}

/// A node that has lost its disk has forgotten its votes and acknowledgements. The others refuse it under its old id
/// until it has been removed and added again.
#[tokio::test]
async fn a_node_with_an_emptied_disk_is_refused_until_it_is_added_anew() {
    // The beginning of the log is soon compacted, so a node without data needs a snapshot.
    let often = "[snapshot]\nbytes = 65536\nkeep_entries = 10\nkeep_bytes = 16384\n";
    let mut cluster = Cluster::start_with(3, often).await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    for n in 0..300_u32 {
        client.put(&n.to_be_bytes(), &[7; 1024]).await.expect("written");
    }
    let leader = cluster.leader().await;
    let lost = cluster.ids().into_iter().find(|id| *id != leader).expect("a follower");
    catches_up(&client, lost).await;
    cluster.kill(lost);
    cluster.wipe(lost);
    cluster.restart(lost).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let status = cluster.client().status(lost).await.expect("it answers");
    assert_eq!((status.applied_index, status.role == "leader"), (0, false), "nobody talks to it: {status:?}");
    let log = cluster.log(lost);
    assert!(log.contains("raft-node member remove"), "it is told what to do:\n{log}");
    assert!(status.not_ready.contains(&format!("`raft-node member remove {lost}`")), "and tells it: {status:?}");
    let refused = member(&cluster, &["add", &lost.to_string(), &cluster.address(lost)]).await.expect_err("a member");
    assert!(refused.contains(&format!("remove it first: `raft-node member remove {lost}`")), "{refused}");
    client.put(b"k", b"2").await.expect("the others go on");

    cluster.kill(lost);
    cluster.wipe(lost);
    let removed = member(&cluster, &["remove", &lost.to_string()]).await;
    assert!(removed.is_ok(), "{removed:?}");
    cluster.spawn_joining(lost);
    add_when_up(&cluster, lost).await;
    catches_up(&client, lost).await;
    let status = cluster.client().status(lost).await.expect("it answers");
    assert!(status.metrics["snapshot.restored"] >= 1, "by a snapshot: {status:?}");
    assert_eq!(status.members.len(), 3, "which says who belongs to the cluster");
    let found = client.get(b"k", Consistency::Linearizable).await.expect("read").expect("kept");
    assert_eq!(&found.value[..], b"2");
    let other = cluster.ids().into_iter().find(|id| *id != leader && *id != lost).expect("a third");
    cluster.kill(other);
    client.put(b"k", b"3").await.expect("its vote counts again");
}

/// Once the founders have met, the leader writes their identities into the log. Waits until it is done with that.
async fn founders_are_recorded(client: &Client) {
    let (begin, mut known, mut since) = (Instant::now(), 0, Instant::now());
    while known == 0 || since.elapsed() < Duration::from_secs(1) {
        assert!(begin.elapsed() < Duration::from_secs(20), "the log says nothing about them");
        let now = client.status_of_all().await.values().flatten().map(|status| status.membership_index).max();
        let now = now.expect("somebody answers");
        if std::mem::replace(&mut known, now) != now {
            since = Instant::now();
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A node that was added while a founder was away refuses another data directory under the founder's id.
///
/// It has never met that founder, which may have lost its disk meanwhile.
#[tokio::test]
async fn who_was_added_later_knows_which_the_founders_are() {
    // Of two nodes the lower id dials the other.
    let (late, founders) = (NodeId(1), [2, 3, 4].map(NodeId));
    let mut cluster = Cluster::prepare_founded_by(2..=4, 4, "");
    founders.iter().for_each(|id| cluster.spawn(*id));
    cluster.leader().await;
    let client = cluster.client();
    founders_are_recorded(&client).await;
    let lost = founders.into_iter().find(|id| Some(*id) != client.leader()).expect("a follower");
    cluster.kill(lost);
    cluster.spawn(late);
    add_when_up(&cluster, late).await;
    for id in founders.into_iter().filter(|id| *id != lost) {
        cluster.kill(id);
    }
    cluster.wipe(lost);
    // Its configuration file names the new node, too.
    let settings = std::fs::read_to_string(cluster.file(lost, "toml")).expect("it is there");
    let everybody = settings.replace("[peers]\n", &format!("[peers]\n{late} = \"{}\"\n", cluster.address(late)));
    std::fs::write(cluster.file(lost, "toml"), everybody).expect("writable");
    cluster.restart(lost).await;
    let start = Instant::now();
    loop {
        let status = cluster.client().status(lost).await.expect("it answers");
        if status.refusals.contains_key(&late) {
            assert!(status.not_ready.contains(&format!("`raft-node member remove {lost}`")), "{status:?}");
            return;
        }
        assert!(start.elapsed() < Duration::from_secs(20), "it was let in: {status:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Adds a node as a voter. It was just started, so this is tried until it answers.
pub(crate) async fn add_when_up(cluster: &Cluster, id: NodeId) {
    add(cluster, id, &["--wait", "60s"]).await;
}

/// Adds a node as a learner. It was just started, so this is tried until it answers.
pub(crate) async fn add_learner_when_up(cluster: &Cluster, id: NodeId) {
    add(cluster, id, &["--learner"]).await;
}

async fn add(cluster: &Cluster, id: NodeId, how: &[&str]) {
    let (start, id, address) = (Instant::now(), id.to_string(), cluster.address(id));
    while let Err(text) = member(cluster, &[&["add", &id, &address], how].concat()).await {
        assert!(text.contains("start it first") && start.elapsed() < Duration::from_secs(30), "{text}");
    }
}

/// A node that joins need not know any member, whether its id is lower or higher than theirs.
///
/// Of two nodes the lower id dials the other, but a node that knows nobody is found in either case.
#[tokio::test]
async fn who_joins_need_not_know_anybody() {
    let mut cluster = Cluster::prepare_founded_by(2..=3, 4, "");
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    cluster.leader().await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    for id in [1, 4].map(NodeId) {
        add_when_up(&cluster, id).await;
        catches_up(&client, id).await;
    }
    for id in cluster.ids() {
        let log = cluster.log(id);
        assert!(!log.contains("refuses this node"), "nobody was taken for a stranger:\n{log}");
    }
    // Each pair is connected: every node can lead all others.
    for id in cluster.ids() {
        let to = client.leader().filter(|leader| *leader == id);
        if to.is_none() {
            cluster.lead(&client, id).await;
        }
        client.put(b"k", &id.0.to_be_bytes()).await.expect("written");
    }
}

/// A node that joins is found by the next leader, too. When the leader that has added it dies, it knows at most that
/// one.
#[tokio::test]
async fn the_next_leader_finds_who_joins_as_well() {
    let mut cluster = Cluster::prepare_founded_by(2..=4, 5, "");
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    cluster.leader().await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    for id in [1, 5].map(NodeId) {
        let leader = cluster.leader().await;
        add_learner_when_up(&cluster, id).await;
        cluster.kill(leader);
        client.put(b"k", b"2").await.expect("another leads");
        catches_up(&client, id).await;
        cluster.restart(leader).await;
        add_when_up(&cluster, id).await;
    }
}

/// A node that joins stays connected to the leader while it reads old memberships from its log.
///
/// The members in the oldest ones are gone, and the leader was added last.
#[tokio::test]
async fn who_joins_reads_of_those_who_were_there_and_keeps_to_the_one_that_leads() {
    // One entry in each append, so that the node sees each membership in turn.
    let mut cluster = Cluster::prepare_founded_by(2..=2, 5, "[raft]\nmax_append_bytes = 1\n");
    for id in 2..=5 {
        cluster.spawn(NodeId(id));
    }
    cluster.leader().await;
    let client = cluster.client();
    for id in [3, 4, 5].map(NodeId) {
        client.put(b"k", &id.0.to_be_bytes()).await.expect("written");
        add_when_up(&cluster, id).await;
    }
    cluster.lead(&client, NodeId(5)).await;
    for id in [2, 3].map(NodeId) {
        let removed = member(&cluster, &["remove", &id.to_string()]).await;
        assert!(removed.is_ok(), "{removed:?}");
        cluster.terminate(id);
    }
    cluster.spawn(NodeId(1));
    add_when_up(&cluster, NodeId(1)).await;
    catches_up(&client, NodeId(1)).await;
}

/// A leader that was added while a member was away finds it again, whichever of the two has the lower id and so has to
/// dial.
#[tokio::test]
async fn a_member_that_was_away_is_found_by_a_leader_that_was_added_meanwhile() {
    for (founders, away, added) in [(1..=3, 1, 4), (2..=4, 4, 1)] {
        let mut cluster = Cluster::prepare_founded_by(founders, 4, "");
        cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
        cluster.leader().await;
        let client = cluster.client();
        client.put(b"k", b"1").await.expect("written");
        cluster.kill(NodeId(away));
        add_when_up(&cluster, NodeId(added)).await;
        cluster.lead(&client, NodeId(added)).await;
        client.put(b"k", b"2").await.expect("written");
        cluster.restart(NodeId(away)).await;
        catches_up(&client, NodeId(away)).await;
    }
}

/// A member that was away follows a leader that was replaced meanwhile. Its own log still names the data directory that
/// the leader's id had before.
#[tokio::test]
async fn a_member_that_was_away_follows_a_leader_that_was_replaced_meanwhile() {
    let mut cluster = Cluster::start_with(5, "").await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    let leader = cluster.leader().await;
    let followers: Vec<NodeId> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    let (away, replaced) = (followers[0], followers[1]);
    for id in [away, replaced] {
        // These two must have met, so each of them leads the other once.
        cluster.lead(&client, id).await;
        client.put(b"k", &id.0.to_be_bytes()).await.expect("written");
        catches_up(&client, away).await;
    }
    cluster.lead(&client, leader).await;
    cluster.kill(away);
    cluster.kill(replaced);
    cluster.wipe(replaced);
    let removed = member(&cluster, &["remove", &replaced.to_string()]).await;
    assert!(removed.is_ok(), "{removed:?}");
    cluster.spawn_joining(replaced);
    add_when_up(&cluster, replaced).await;
    catches_up(&client, replaced).await;
    // After a restart, its state machine may be at an index before the change that made it a member.
    cluster.kill(replaced);
    cluster.restart(replaced).await;
    catches_up(&client, replaced).await;
    cluster.lead(&client, replaced).await;
    client.put(b"k", b"2").await.expect("written");
    cluster.restart(away).await;
    catches_up(&client, away).await;
    assert_eq!(cluster.leader().await, replaced, "nobody had to take over");
}

/// Who belongs to the cluster is in its log: the configuration file is only for the first start.
#[tokio::test]
async fn a_grown_cluster_survives_a_restart_of_all() {
    let mut cluster = Cluster::prepare_to_grow(1, 3, "");
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    cluster.leader().await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    add_when_up(&cluster, NodeId(2)).await;
    add_when_up(&cluster, NodeId(3)).await;
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for id in [2, 3] {
        cluster.spawn(NodeId(id));
    }
    let leader = cluster.leader().await;
    assert_ne!(leader, NodeId(1), "it does not run");
    let again = cluster.client();
    let found = again.get(b"k", Consistency::Linearizable).await.expect("read").expect("kept");
    assert_eq!(&found.value[..], b"1");
    cluster.restart(NodeId(1)).await;
    catches_up(&again, NodeId(1)).await;
}

/// A removed node still knows of its removal after a restart. Nobody talks to it any more, so it could not learn of it
/// again.
#[tokio::test]
async fn a_removed_node_knows_that_after_a_restart() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    let leader = cluster.leader().await;
    let out = cluster.ids().into_iter().find(|id| *id != leader).expect("a follower");
    catches_up(&client, out).await;
    let removed = member(&cluster, &["remove", &out.to_string()]).await;
    assert!(removed.is_ok(), "{removed:?}");
    let start = Instant::now();
    while !cluster.log(out).contains("it can be stopped") {
        assert!(start.elapsed() < Duration::from_secs(30), "it does not hear of it:\n{}", cluster.log(out));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // Several election timeouts, so that its state becomes durable. The second pause would give it time to campaign.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.kill(out);
    let before = cluster.log(out).len();
    cluster.restart(out).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let log = cluster.log(out);
    assert!(!log[before..].contains("campaigning"), "it asks for votes:\n{}", &log[before..]);
    let status = cluster.client().status(out).await.expect("it answers");
    assert!(!status.members.contains_key(&out), "{status:?}");
}

/// One change can replace a dead voter by a learner. Votes can be given and taken, and members removed, several at
/// once.
#[tokio::test]
async fn a_learner_takes_the_place_of_a_dead_voter_and_several_leave_together() {
    let mut cluster = Cluster::prepare_to_grow(3, 5, "");
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    let leader = cluster.leader().await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    for id in [4, 5].map(NodeId) {
        add_learner_when_up(&cluster, id).await;
        catches_up(&client, id).await;
    }
    let mut followers = (1..=3).map(NodeId).filter(|id| *id != leader);
    let (dead, other) = (followers.next().expect("a follower"), followers.next().expect("another"));
    cluster.kill(dead);
    let replace = ["promote", "4", "--replace", &dead.to_string(), "--json"];
    // The second time there is nothing left to do, which is no error.
    for _ in 0..2 {
        let done = member(&cluster, &replace).await.expect("replaced");
        let done: Value = serde_json::from_str(&done).expect("JSON");
        assert_eq!((&done["node"], &done["role"], &done["replaced"]), (&4.into(), &"voter".into(), &dead.0.into()));
    }
    let listed = member(&cluster, &["list"]).await.expect("a list");
    assert_eq!((listed.matches(" voter ").count(), listed.matches(" learner ").count()), (3, 1), "{listed}");

    // Votes are given and taken by the same kind of change, also several at once.
    let other_id = other.to_string();
    let demoted = member(&cluster, &["demote", &other_id]).await.expect("demoted");
    assert!(demoted.starts_with(&format!("node {other} is a learner")), "{demoted}");
    let unknown = member(&cluster, &["demote", "9"]).await.expect_err("there is none");
    assert!(unknown.contains("node 9 is no member"), "{unknown}");
    let promoted = member(&cluster, &["promote", "5", &other_id]).await.expect("promoted");
    assert!(promoted.starts_with(&format!("nodes 5, {other} are voters")), "{promoted}");
    let listed = member(&cluster, &["list"]).await.expect("a list");
    assert_eq!(listed.matches(" voter ").count(), 4, "{listed}");

    let removed = member(&cluster, &["remove", "5", &other_id, "--json"]).await.expect("removed");
    let removed: Value = serde_json::from_str(&removed).expect("JSON");
    assert_eq!((&removed["nodes"], &removed["role"]), (&vec![5, other.0].into(), &"removed".into()));
    let status = client.status(leader).await.expect("it answers");
    assert_eq!(status.members.into_keys().collect::<Vec<_>>(), [leader, NodeId(4)]);
    client.put(b"k", b"2").await.expect("two votes are enough");
}

/// The leader begins its own removal, and dies before the others have heard of it. The change is completed all the
/// same.
#[tokio::test]
async fn a_change_whose_leader_dies_in_the_middle_is_brought_to_its_end() {
    // With this timeout, it goes on leading for three seconds without the others.
    let mut cluster = Cluster::start_with(3, "[raft]\nelection_timeout_ms = 3000\n").await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    // Or that change could be taken for the removal.
    founders_are_recorded(&client).await;
    let leader = cluster.leader().await;
    let others: Vec<NodeId> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    others.iter().for_each(|id| cluster.pause(*id));
    let mut command = cluster.command("member");
    command.args(["remove", &leader.to_string(), "--force", "--timeout", "30s"]);
    let removal = tokio::task::spawn_blocking(move || command.output());
    let (start, observer) = (Instant::now(), cluster.client());
    while !observer.status(leader).await.is_ok_and(|status| status.membership_index > status.commit_index) {
        assert!(start.elapsed() < Duration::from_secs(30), "it does not begin");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    cluster.kill(leader);
    others.iter().for_each(|id| cluster.resume(*id));
    let output = removal.await.expect("no panic").expect("it runs");
    assert!(output.status.success(), "{output:?}");
    let next = cluster.leader().await;
    let status = client.status(next).await.expect("it answers");
    assert_eq!(status.members.into_keys().collect::<Vec<_>>(), others);
}
