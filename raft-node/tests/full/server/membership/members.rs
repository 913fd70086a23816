//! Membership changes while clients use the cluster.

use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_node::client::Client;
use raft_node::client::protocol::MemberChange;
use raft_node::{Consistency, MemberInfo};
use testkit::{Cluster, Load, Run as _, Writes, catches_up, eventually, has_status};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_grows_from_one_to_five_and_shrinks_to_three_under_load() {
    let mut cluster = Cluster::prepare_to_grow(1, 5, "");
    assert_eq!(cluster.start_all().await, NodeId(1));
    let client = cluster.client();
    let mut load = Load::new();
    load.write(client.clone(), "key", Writes::default());
    load.progress(20).await;
    for id in 2..=5 {
        cluster.add_voter(NodeId(id)).await;
        load.progress(10).await;
    }
    let listed = cluster.run("member list --json").assert_code(0).stdout;
    assert_eq!(listed.matches("\"voter\"").count(), 5, "{listed}");
    let leader = cluster.leader().await;
    cluster.run(&format!("member remove {leader}")).assert_code(0);
    load.progress(20).await;
    let next = cluster.ids().into_iter().find(|id| *id != leader && Some(*id) != client.leader()).expect("another");
    cluster.run(&format!("member remove {next} {leader}")).assert_code(0);
    for id in [leader, next] {
        cluster.terminate(id);
    }
    load.progress(20).await;
    load.verify(&client).await;
    let listed = cluster.run("member list").assert_code(0).stdout;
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
    let add = format!("member add 2 {} --learner", cluster.address(NodeId(2)));
    cluster.run(&add).assert_says(4, "start it first");
    cluster.restart(NodeId(2)).await;
    cluster.run(&add).assert_says(0, "learner");
    catches_up(&client, NodeId(2)).await;
    cluster.run(&format!("{add} --name spare")).assert_code(0);
    let listed = cluster.run("member list").assert_code(0).stdout;
    assert!(listed.contains(" spare "), "{listed}");
    cluster.kill(NodeId(2));
    client.put(b"k", b"2").await.expect("its vote is not needed");
    // The leader counts a learner as silent after an election timeout.
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.run("member promote 2").assert_says(1, "cannot vote yet");
    let listed = cluster.run("member list").assert_code(0).stdout;
    assert!(listed.lines().all(|line| line.ends_with("unreachable") == line.starts_with("2 ")), "{listed}");
    cluster.restart(NodeId(2)).await;
    catches_up(&client, NodeId(2)).await;
    cluster.run("member promote 2").assert_code(0);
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
    let lost = cluster.others(leader)[0];
    catches_up(&client, lost).await;
    cluster.kill(lost);
    cluster.wipe(lost);
    cluster.restart(lost).await;
    cluster.is_not_ready(lost, &format!("`raft-node member replace {lost}`")).await;
    eventually("it logs what to do", async || cluster.log(lost).contains("raft-node member replace")).await;
    cluster
        .run(&format!("member add {lost} {}", cluster.address(lost)))
        .assert_says(1, &format!("run `raft-node member replace {lost}`"));
    client.put(b"k", b"2").await.expect("the others go on");
    let status = cluster.client().status(lost).await.expect("it answers");
    assert_eq!((status.applied_index, status.role == "leader"), (0, false), "nobody talks to it: {status:?}");

    cluster.kill(lost);
    cluster.wipe(lost);
    cluster.run(&format!("member remove {lost}")).assert_code(0);
    cluster.spawn_joining(lost);
    cluster.add_voter(lost).await;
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
    let mut known = 0;
    let mut since = Instant::now();
    eventually("the membership has settled", async || {
        let now = client.status_of_all().await.values().flatten().map(|status| status.membership_index).max();
        let now = now.expect("somebody answers");
        if std::mem::replace(&mut known, now) != now {
            since = Instant::now();
        }
        known > 0 && since.elapsed() >= Duration::from_secs(1)
    })
    .await;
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
    cluster.add_voter(late).await;
    for id in founders.into_iter().filter(|id| *id != lost) {
        cluster.kill(id);
    }
    cluster.wipe(lost);
    // Its configuration file names the new node, too.
    let settings = std::fs::read_to_string(cluster.file(lost, "toml")).expect("it is there");
    let everybody = settings.replace("[peers]\n", &format!("[peers]\n{late} = \"{}\"\n", cluster.address(late)));
    std::fs::write(cluster.file(lost, "toml"), everybody).expect("writable");
    cluster.restart(lost).await;
    let status = has_status(&cluster.client(), lost, "it is refused", |it| it.refusals.contains_key(&late)).await;
    assert!(status.not_ready.contains(&format!("`raft-node member replace {lost}`")), "{status:?}");
}

/// A node that joins is found by the next leader, too. When the leader that has added it dies, it knows at most that
/// one.
#[tokio::test]
async fn the_next_leader_finds_who_joins_as_well() {
    let mut cluster = Cluster::prepare_founded_by(2..=4, 5, "");
    cluster.start_all().await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    for id in [1, 5].map(NodeId) {
        let leader = cluster.leader().await;
        cluster.add_learner(id).await;
        cluster.kill(leader);
        client.put(b"k", b"2").await.expect("another leads");
        catches_up(&client, id).await;
        cluster.restart(leader).await;
        cluster.add_voter(id).await;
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
        cluster.add_voter(id).await;
    }
    cluster.lead(&client, NodeId(5)).await;
    for id in [2, 3].map(NodeId) {
        cluster.run(&format!("member remove {id}")).assert_code(0);
        cluster.terminate(id);
    }
    cluster.spawn(NodeId(1));
    cluster.add_voter(NodeId(1)).await;
    catches_up(&client, NodeId(1)).await;
}

/// A leader that was added while a member was away finds it again, whichever of the two has the lower id and so has to
/// dial.
#[tokio::test]
async fn a_member_that_was_away_is_found_by_a_leader_that_was_added_meanwhile() {
    for (founders, away, added) in [(1..=3, 1, 4), (2..=4, 4, 1)] {
        let mut cluster = Cluster::prepare_founded_by(founders, 4, "");
        cluster.start_all().await;
        let client = cluster.client();
        client.put(b"k", b"1").await.expect("written");
        cluster.kill(NodeId(away));
        cluster.add_voter(NodeId(added)).await;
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
    let followers = cluster.others(leader);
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
    cluster.run(&format!("member remove {replaced}")).assert_code(0);
    cluster.spawn_joining(replaced);
    cluster.add_voter(replaced).await;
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

/// A removed node still knows of its removal after a restart. Nobody talks to it any more, so it could not learn of it
/// again.
#[tokio::test]
async fn a_removed_node_knows_that_after_a_restart() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    let leader = cluster.leader().await;
    let out = cluster.others(leader)[0];
    catches_up(&client, out).await;
    cluster.run(&format!("member remove {out}")).assert_code(0);
    eventually("it hears of its removal", async || cluster.log(out).contains("it can be stopped")).await;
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
    let leader = cluster.start_all().await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    for id in [4, 5].map(NodeId) {
        cluster.add_learner(id).await;
        catches_up(&client, id).await;
    }
    let mut followers = (1..=3).map(NodeId).filter(|id| *id != leader);
    let (dead, other) = (followers.next().expect("a follower"), followers.next().expect("another"));
    cluster.kill(dead);
    // The second time there is nothing left to do, which is no error.
    for _ in 0..2 {
        let done = cluster.run(&format!("member promote 4 --replace {dead} --json")).assert_code(0).json();
        assert_eq!((&done["node"], &done["role"], &done["replaced"]), (&4.into(), &"voter".into(), &dead.0.into()));
    }
    let listed = cluster.run("member list").assert_code(0).stdout;
    assert_eq!((listed.matches(" voter ").count(), listed.matches(" learner ").count()), (3, 1), "{listed}");

    // Votes are given and taken by the same kind of change, also several at once.
    let demoted = cluster.run(&format!("member demote {other}")).assert_code(0).stdout;
    assert!(demoted.starts_with(&format!("node {other} is a learner")), "{demoted}");
    cluster.run("member demote 9").assert_says(1, "node 9 is no member");
    let promoted = cluster.run(&format!("member promote 5 {other}")).assert_code(0).stdout;
    assert!(promoted.starts_with(&format!("nodes 5, {other} are voters")), "{promoted}");
    let listed = cluster.run("member list").assert_code(0).stdout;
    assert_eq!(listed.matches(" voter ").count(), 4, "{listed}");

    let removed = cluster.run(&format!("member remove 5 {other} --json")).assert_code(0).json();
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
    let others = cluster.others(leader);
    others.iter().for_each(|id| cluster.pause(*id));
    let removal = cluster.command(&format!("member remove {leader} --force --timeout 30s")).run_async();
    has_status(&cluster.client(), leader, "the change begins", |it| it.membership_index > it.commit_index).await;
    cluster.kill(leader);
    others.iter().for_each(|id| cluster.resume(*id));
    removal.await.assert_code(0);
    let next = cluster.leader().await;
    let status = client.status(next).await.expect("it answers");
    assert_eq!(status.members.into_keys().collect::<Vec<_>>(), others);
}

#[tokio::test]
async fn processes_that_a_client_has_added_without_their_identity_take_over_from_a_killed_leader() {
    let others = [2, 3].map(NodeId);
    let mut cluster = Cluster::prepare_to_grow(1, 3, "");
    cluster.spawn(NodeId(1));
    others.into_iter().for_each(|id| cluster.spawn_joining(id));
    let client = cluster.client();
    let info = others.map(|id| (id, MemberInfo::at(cluster.address(id)))).into();
    let learners = MemberChange { learners: others.into(), info, ..MemberChange::default() };
    for change in [learners, MemberChange { voters: others.into(), ..MemberChange::default() }] {
        eventually("a change", async || client.change_membership(change.clone()).await).await;
    }
    cluster.kill(NodeId(1));
    eventually("a write", async || client.put(b"k", b"v").await).await;
}
