//! What a `Raft` handle offers beside commands and reads.

use raft_core::{LogIndex, MembershipChange, Role};
use raft_node_runtime::StateMachine;
use testkit::eventually;
use testkit::machines::Counter;
use testkit::nodes::{IDS, Nodes, ONE, THREE};

#[tokio::test]
async fn the_watch_tells_of_leaders_and_members_but_not_of_commands() {
    let nodes = Nodes::quic(IDS);
    for id in IDS {
        nodes.start_raft(id, Counter::default()).await;
    }
    let mut watched = nodes.raft(ONE).watch();
    eventually("node 1 leads the two that remain", async || {
        let leader = nodes.rafts().leader().await;
        // Either may have to be repeated.
        let _ = leader.change_membership(MembershipChange::new().remove(THREE)).await;
        let _ = leader.transfer_leadership(Some(ONE)).await;
        let state = nodes.raft(ONE).watch().borrow().clone();
        state.role == Role::Leader && state.is_membership_committed && !state.membership.contains(THREE)
    })
    .await;
    assert!(watched.has_changed().unwrap());
    let before = watched.borrow_and_update().clone();
    assert_eq!(before.leader, Some(ONE));
    for number in 0..3 {
        nodes.rafts().write(number).await;
    }
    let after = watched.borrow_and_update();
    assert_eq!(after.has_changed(), *after != before, "only an election meanwhile is news");
    drop(after);
    nodes.stop(ONE).await;
    assert!(watched.has_changed().is_err());
}

#[tokio::test]
async fn upkeep_gets_the_machine_on_its_own_thread() {
    let nodes = Nodes::quic([]);
    let raft = nodes.start_raft(ONE, Counter::default()).await;
    for number in 0..3 {
        nodes.rafts().write(number).await;
    }
    let look = |machine: &mut Counter| Ok((machine.applied(), std::thread::current().name().map(str::to_owned)));
    let (applied, thread) = raft.upkeep(look).await.unwrap();
    assert!(applied >= LogIndex(3));
    assert_eq!(thread.as_deref(), Some("raft-applier"));
}
