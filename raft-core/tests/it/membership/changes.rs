//! Rules of membership changes at the leader.

use raft_core::{
    AppendAck, ChangeError, Envelope, Input, LogIndex, Membership, MembershipChange, Message, NodeId, Term,
};

use crate::server::Server;

/// A leader in a cluster of `voters` that has committed a command, and with it an entry of its own term.
fn leading(voters: u64) -> Server {
    let (mut leader, _) = Server::leading(voters, &[]);
    leader.propose(&["x"]);
    acknowledge(&mut leader, 1);
    assert_eq!(leader.commit(), 1);
    leader
}

/// Server 2 acknowledges the log up to `match_index`.
fn acknowledge(leader: &mut Server, match_index: u64) {
    leader.receive(2, 1, Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(match_index) }));
}

fn change(leader: &mut Server, change: &MembershipChange) -> Result<(), ChangeError> {
    let begun = leader.raft.change_membership(leader.now, change);
    leader.settle();
    begun.map(drop)
}

/// Messages of a removed server do not count as signs of life of another one that is to get its id.
///
/// The leader goes on talking to the removed server for a while, so that it learns of its removal.
#[test]
fn who_is_told_that_it_is_out_is_not_taken_for_the_next_with_its_id() {
    let mut leader = leading(2);
    change(&mut leader, &MembershipChange::new().remove(NodeId(2))).expect("one is left");
    acknowledge(&mut leader, 2);
    assert_eq!((leader.commit(), leader.raft.membership().1.voters()), (3, &[NodeId(1)][..]));
    acknowledge(&mut leader, 3);
    assert_eq!(leader.progress(2).0, 3, "it is still there, and has everything");
    let again = MembershipChange::new().voter(NodeId(2)).identity(NodeId(2), 7);
    assert_eq!(change(&mut leader, &again), Err(ChangeError::Silent(NodeId(2))));
}

/// A request may come right behind the acknowledgement that commits the leader's removal, before it hands over.
///
/// If it gave its id to a server with an empty disk, it would count its own disk for that one. Entries that only one
/// other server has would be committed, and the newcomer could help to elect a leader without them.
#[test]
fn a_removed_leader_does_not_give_its_id_to_another_server() {
    refuses_when_just_removed(&MembershipChange::new().voter(NodeId(1)).identity(NodeId(1), 7));
}

/// It would go on leading until that change is committed. But with that change the others cut their links to it.
#[test]
fn a_removed_leader_begins_no_other_change() {
    refuses_when_just_removed(&MembershipChange::new().learner(NodeId(3)).identity(NodeId(3), 7));
}

fn refuses_when_just_removed(next: &MembershipChange) {
    let mut leader = leading(2);
    change(&mut leader, &MembershipChange::new().remove(NodeId(1))).expect("one is left");
    acknowledge(&mut leader, 2);
    let body = Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(3) });
    leader.raft.step(leader.now, Input::Message(Envelope { from: NodeId(2), to: NodeId(1), term: Term(1), body }));
    assert_eq!((leader.commit(), leader.raft.membership().1.members()), (3, vec![NodeId(2)]));
    assert_eq!(change(&mut leader, next), Err(ChangeError::InProgress { index: LogIndex(3) }));
    assert!(!leader.raft.is_leader(), "the next leader may do it");
}

/// Entries that only the removed voters lacked are committed as soon as the new membership takes effect.
///
/// That is when it is appended, not when it is durable.
#[test]
fn what_a_new_membership_has_is_committed_as_soon_as_it_counts() {
    let mut leader = leading(3);
    change(&mut leader, &MembershipChange::new().remove(NodeId(2)).remove(NodeId(3))).expect("one is left");
    leader.propose(&["y"]);
    assert_eq!(leader.commit(), 1);
    leader.quick_disk = false;
    acknowledge(&mut leader, 2);
    assert!(!leader.raft.membership().1.is_joint(), "it counts");
    assert_eq!((leader.commit(), leader.last_log().index), (3, LogIndex(4)));
}

/// The limit on the size of a membership holds even if entries may be larger, because snapshots contain it, too.
#[test]
fn what_is_to_be_known_of_the_members_must_fit_into_a_snapshot() {
    let mut leader = leading(2);
    let info = |bytes| MembershipChange::new().info(NodeId(2), vec![7; bytes]);
    let limit = Membership::MAX_BYTES;
    assert!(leader.raft.config().max_entry_bytes > limit);
    assert!(matches!(change(&mut leader, &info(limit)), Err(ChangeError::TooLarge { limit: l, .. }) if l == limit));
    change(&mut leader, &info(limit - 1000)).expect("it fits");
}
