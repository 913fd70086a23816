//! Clusters that have the same name and certificates stay apart, whatever is emptied, restored or recovered.

use std::fs;
use std::time::Duration;

use raft_net::founding::Stated;
use raft_node_replica::{NodeId, Replica};
use raft_node_runtime::{Damage, Fatal, StartError};
use testkit::apps::Notes;
use testkit::{Site, eventually, soon};

use super::{ALL, Node, builder, dir, found, notes, start, stop, wipe};

/// As an operator does who wants a cluster without a founder that is down.
fn ask_for_cluster(site: &Site, id: u64) {
    fs::create_dir_all(dir(site, id)).and_then(|()| fs::write(dir(site, id).join("NEW_CLUSTER"), "")).unwrap();
}

fn founding(node: &Node) -> Stated {
    *node.raft().foundings().own().borrow()
}

/// Waits until `node` has refused `other` for its founding.
async fn has_refused(node: &Node, other: u64) {
    eventually("it is refused", async || node.raft().foundings().refused().remove(&NodeId(other))).await;
}

async fn assert_stops_for_recovery(node: &Node) {
    let ended = soon("it stops", node.stopped()).await;
    assert!(matches!(ended.as_ref().map_err(|fatal| &**fatal), Err(Fatal::RecoveredElsewhere { .. })), "{ended:?}");
}

/// Checks that a node is still running after the time in which it would have stopped for a recovered one.
async fn assert_goes_on(node: &Node) {
    let ended = tokio::time::timeout(Duration::from_secs(3), node.stopped()).await;
    assert!(ended.is_err(), "{ended:?}");
    node.submit("later".into()).await.unwrap();
}

#[tokio::test]
async fn each_directory_with_a_command_has_the_id_and_each_founding_has_another() {
    let site = Site::new();
    let mut ids = Vec::new();
    for _ in 0..2 {
        let nodes = found(&site).await;
        let id = founding(&nodes[0]);
        assert!(id.id().is_some() && !ids.contains(&id), "{id:?}");
        assert_eq!(
            ALL.iter().map(|id| raft_node_runtime::founding::stored(&dir(&site, *id)).unwrap()).collect::<Vec<_>>(),
            [id; 3]
        );
        stop(nodes).await;
        let alone = start(&site, 3, ALL).await;
        assert_eq!(founding(&alone), id, "it needs no leader to know that");
        stop([alone]).await;
        ids.push(id);
        // The file with the id is left behind.
        for id in ALL {
            fs::remove_dir_all(dir(&site, *id).join("log")).unwrap();
            fs::remove_file(dir(&site, *id).join("log.mark")).unwrap();
        }
    }
}

#[tokio::test]
async fn a_leader_that_appends_nothing_at_its_election_lets_no_command_wait() {
    let site = Site::new();
    let node = builder(&site, 1, &[1]).tune(|config| config.no_op_on_election = false).start().await.unwrap();
    node.submit("first".into()).await.unwrap();
    eventually("it is bound", async || founding(&node).id()).await;
    stop([node]).await;
}

#[tokio::test]
async fn a_node_whose_file_is_damaged_finds_its_id_again() {
    let site = Site::new();
    let node = start(&site, 1, &[1]).await;
    node.submit("old".into()).await.unwrap();
    let id = founding(&node);
    stop([node]).await;
    fs::write(dir(&site, 1).join("founding"), "rubbish").unwrap();
    let node = start(&site, 1, &[1]).await;
    node.submit("new".into()).await.unwrap();
    assert_eq!(raft_node_runtime::founding::stored(&dir(&site, 1)).unwrap(), id);
    stop([node]).await;
}

#[tokio::test]
async fn empty_founders_wait_for_the_one_that_is_down_unless_a_cluster_is_asked_for() {
    let site = Site::new();
    stop(found(&site).await).await;
    wipe(&site, &[1, 2]);
    let (one, two) = (start(&site, 1, ALL).await, start(&site, 2, ALL).await);
    // Twice the time after which they would do without node 3.
    let elected =
        tokio::time::timeout(Duration::from_secs(5), one.raft().leader().wait_for(Option::is_some)).await.is_ok();
    assert!(!elected);
    eventually("it says for whom it waits", async || {
        two.raft().not_ready().await.unwrap().filter(|why| {
            why.contains(&format!("waits for node 3 at {};", site.address(NodeId(3)))) && why.contains("NEW_CLUSTER")
        })
    })
    .await;

    stop([one]).await;
    ask_for_cluster(&site, 1);
    let one = start(&site, 1, ALL).await;
    two.submit("new".into()).await.unwrap();
    assert_eq!(notes(&one).await, ["new"]);
    stop([one, two]).await;
    assert!(!dir(&site, 1).join("NEW_CLUSTER").exists());
}

#[tokio::test]
async fn a_founder_that_is_late_needs_only_the_running_cluster() {
    let site = Site::new();
    ask_for_cluster(&site, 1);
    let (one, two) = (start(&site, 1, ALL).await, start(&site, 2, ALL).await);
    one.submit("old".into()).await.unwrap();
    assert_eq!(notes(&two).await, ["old"]);
    stop([two]).await;
    let three = start(&site, 3, ALL).await;
    assert_eq!(notes(&three).await, ["old"]);
    stop([one, three]).await;
}

#[tokio::test]
async fn an_initial_member_that_is_late_is_not_elected_with_the_vote_of_a_lost_disk() {
    let site = Site::new();
    ask_for_cluster(&site, 1);
    let (one, two) = (start(&site, 1, ALL).await, start(&site, 2, ALL).await);
    one.submit("old".into()).await.unwrap();
    assert_eq!(notes(&one).await, ["old"]);
    stop([two, one]).await;
    wipe(&site, &[2]);
    // Node 1 has the only copy, and leaves the election to the others.
    let reluctant = builder(&site, 1, ALL).tune(|config| config.election_timeout = Duration::from_hours(1));
    let one = reluctant.start().await.unwrap();
    let (two, three) = (start(&site, 2, &[]).await, start(&site, 3, ALL).await);
    let mut leader = three.raft().leader();
    let elected = tokio::time::timeout(Duration::from_secs(3), leader.wait_for(Option::is_some)).await.is_ok();
    assert!(!elected);
    stop([one]).await;
    let one = start(&site, 1, ALL).await;
    assert_eq!(notes(&three).await, ["old"]);
    stop([one, two, three]).await;
}

#[tokio::test]
async fn a_lone_founder_that_has_lost_its_disk_begins_no_cluster_beside_its_former_members() {
    let site = Site::new();
    let (one, two) = (start(&site, 1, &[1]).await, start(&site, 2, &[]).await);
    one.add_voter(NodeId(2), &site.address(NodeId(2)).to_string()).await.unwrap();
    stop([one]).await;
    wipe(&site, &[1]);
    // With the usual limits, which give the former member its time on a busy machine too.
    let one = site.builder(Notes::default(), 1, &[1]).start().await.unwrap();
    assert_eq!(one.raft().standing().borrow().kept_out_by, Some(NodeId(2)));
    let why = one.raft().not_ready().await.unwrap().unwrap();
    assert!(why.contains("disk not mounted?"), "{why}");
    assert_eq!(one.raft().status().await.unwrap().last_log.index.0, 0);
    stop([one, two]).await;
}

/// The leader of the second cluster is a node that the last copy has never met, and has only a snapshot to offer.
#[tokio::test]
async fn a_second_cluster_does_not_overwrite_the_last_copy() {
    let site = Site::new();
    stop(found(&site).await).await;
    wipe(&site, &[1, 2]);
    ask_for_cluster(&site, 1);
    let (one, two, four) = (start(&site, 1, ALL).await, start(&site, 2, ALL).await, start(&site, 4, &[]).await);
    one.add_voter(NodeId(4), &site.address(NodeId(4)).to_string()).await.unwrap();
    for _ in 0..20 {
        one.submit("new".into()).await.unwrap();
    }
    four.raft().snapshot().await.unwrap();
    eventually("node 4 leads", async || {
        let transfer = async |node: &Node| node.raft().transfer_leadership(Some(NodeId(4))).await;
        let _ = (transfer(&one).await, transfer(&two).await);
        (*four.raft().leader().borrow() == Some(NodeId(4))).then_some(())
    })
    .await;

    let last = start(&site, 3, ALL).await;
    has_refused(&last, 4).await;
    assert!(
        last.raft().not_ready().await.unwrap().is_some() && !last.raft().addresses().borrow().contains_key(&NodeId(4))
    );
    stop([last]).await;
    builder(&site, 3, ALL).survivor().unwrap().recover().unwrap();
    let last = start(&site, 3, ALL).await;
    assert_eq!(notes(&last).await, ["old"]);
    assert_goes_on(&four).await;
    stop([one, two, four, last]).await;
}

#[tokio::test]
async fn removed_founders_begin_no_cluster_beside_the_one_that_has_removed_them() {
    let site = Site::new();
    let [one, two, three] = found(&site).await;
    for id in [1, 2] {
        three.remove_member(NodeId(id)).await.unwrap();
    }
    stop([one, two]).await;
    wipe(&site, &[1, 2]);
    let emptied = [start(&site, 1, ALL).await, start(&site, 2, ALL).await];
    for node in &emptied {
        eventually("it is kept out", async || node.raft().standing().borrow().kept_out_by).await;
        assert!(node.raft().not_ready().await.unwrap().unwrap().contains("`Replica::add_voter`"));
    }
    // Longer than they wait for a founder that is down.
    assert_goes_on(&three).await;
    for node in &emptied {
        assert_eq!(node.raft().status().await.unwrap().last_log.index.0, 0);
    }

    // The operator means it.
    stop([three]).await;
    wipe(&site, &[3]);
    let three = start(&site, 3, ALL).await;
    emptied[0].submit("new".into()).await.unwrap();
    assert_eq!(notes(&three).await, ["new"]);
    stop(emptied.into_iter().chain([three])).await;
}

#[tokio::test]
async fn empty_founders_begin_no_cluster_beside_one_with_other_ids() {
    let site = Site::new();
    let address = site.address(NodeId(3));
    let other = builder(&site, 7, &[7]).listen(address).peers([(NodeId(7), address.to_string())]);
    let other = other.start().await.unwrap();
    other.submit("old".into()).await.unwrap();
    let founder = start(&site, 1, ALL).await;
    assert_eq!(eventually("it is kept out", async || founder.raft().standing().borrow().kept_out_by).await, NodeId(3));
    stop([founder, other]).await;
}

#[tokio::test]
async fn the_former_majority_stops_for_a_recovered_node_and_keeps_its_files() {
    let site = Site::new();
    let [one, two, three] = found(&site).await;
    let before = founding(&three);
    stop([three]).await;
    let (index, ()) = one.submit_with_index("acknowledged".into()).await.unwrap();
    // Its log no longer has the entry with the membership.
    two.wait_applied(index).await.unwrap();
    eventually("it has compacted its log", async || {
        two.submit("more".into()).await.unwrap();
        two.raft().snapshot().await.unwrap();
        let status = two.raft().status().await.unwrap();
        (status.log_start.index > status.membership_index).then_some(())
    })
    .await;
    builder(&site, 3, ALL).force(true).survivor().unwrap().recover().unwrap();
    let three = start(&site, 3, ALL).await;
    assert_ne!(founding(&three), before);
    assert_stops_for_recovery(&one).await;
    assert_stops_for_recovery(&two).await;
    assert_eq!(notes(&three).await, ["old"]);
    assert!(matches!(builder(&site, 1, ALL).start().await, Err(StartError::Diverged(_))));

    // A node that joins replays the former id, and does not take it.
    wipe(&site, &[2]);
    let two = start(&site, 2, &[]).await;
    three.add_voter(NodeId(2), &site.address(NodeId(2)).to_string()).await.unwrap();
    assert_eq!(founding(&two), founding(&three));
    stop([two, three]).await;

    fs::remove_file(dir(&site, 1).join("DIVERGED")).unwrap();
    builder(&site, 1, ALL).survivor().unwrap().recover().unwrap();
    let one = start(&site, 1, ALL).await;
    assert_eq!(notes(&one).await[..2], ["old", "acknowledged"]);
    stop([one]).await;
}

/// Three founders, of which the third is stopped, and restored from its backup as if it could not reach the others.
async fn found_and_restore(site: &Site) -> [Node; 2] {
    let [one, two, three] = found(site).await;
    let backup = site.dir().join("backup");
    three.back_up(&backup).await.unwrap();
    stop([three]).await;
    wipe(site, &[3]);
    builder(site, 3, ALL).force(true).restore(&backup).unwrap();
    [one, two]
}

async fn assert_stops_for_original(node: &Node) {
    let ended = soon("it stops", node.stopped()).await;
    assert!(matches!(ended.as_ref().map_err(|fatal| &**fatal), Err(Fatal::OriginalGoesOn { .. })), "{ended:?}");
}

#[tokio::test]
async fn all_members_of_a_restored_cluster_stop_when_one_of_them_meets_the_original() {
    let site = Site::new();
    let [one, two] = found_and_restore(&site).await;
    assert_goes_on(&one).await;
    // The restored cluster grows where the original cannot find it.
    let hidden = builder(&site, 3, &[3]).listen(site.address(NodeId(5)));
    let hidden = hidden.peers([(NodeId(3), site.address(NodeId(5)).to_string())]).start().await.unwrap();
    let four = start(&site, 4, &[]).await;
    hidden.add_voter(NodeId(4), &site.address(NodeId(4)).to_string()).await.unwrap();
    stop([hidden]).await;
    let three = start(&site, 3, ALL).await;
    assert_stops_for_original(&three).await;
    assert_stops_for_original(&four).await;
    assert!(matches!(builder(&site, 3, ALL).start().await, Err(StartError::Diverged(_))));
    assert_goes_on(&two).await;
    stop([one, two]).await;
}

#[tokio::test]
async fn a_founding_id_that_cannot_be_stored_is_stored_later() {
    let site = Site::new();
    let obstacle = dir(&site, 1).join("founding.tmp");
    fs::create_dir_all(&obstacle).unwrap();
    let node = start(&site, 1, &[1]).await;
    node.submit("old".into()).await.unwrap();
    let stored = || raft_node_runtime::founding::stored(&dir(&site, 1)).unwrap();
    assert_eq!(stored(), Stated::Nothing);
    fs::remove_dir(obstacle).unwrap();
    eventually("it is stored", async || stored() == founding(&node)).await;
    stop([node]).await;
}

/// The second cluster has a founder with the damaged node's id, and would remove that on its word.
#[tokio::test]
async fn a_damaged_node_is_not_rebuilt_from_a_second_cluster() {
    let site = Site::new();
    let start = async |id| Replica::start_with_repair(|| builder(&site, id, ALL)).await;
    let nodes = [start(1).await.unwrap(), start(2).await.unwrap(), start(3).await.unwrap()];
    nodes[0].submit("old".into()).await.unwrap();
    assert_eq!(notes(&nodes[2]).await, ["old"]);
    stop(nodes.into_iter().rev()).await;
    wipe(&site, &[1, 2]);
    ask_for_cluster(&site, 1);
    let (one, two) = (start(1).await.unwrap(), start(2).await.unwrap());
    one.submit("new".into()).await.unwrap();
    Damage::record(&dir(&site, 3), "a block is wrong");
    tokio::select! {
        repaired = start(3) => panic!("the repair has ended: {:?}", repaired.map(drop)),
        () = has_refused(&one, 3) => {}
    }
    assert!(!dir(&site, 3).join("set-aside-1").exists());
    assert_eq!(one.raft().status().await.unwrap().membership.voters().len(), 3);
    stop([one, two]).await;
}
