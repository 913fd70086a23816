//! Who is admitted, by what the logs of the open groups say.

use std::thread::{self, JoinHandle};

use raft_core::{LogId, Message, ReadIndex, Term, VoteReply, VoteRequest};
use raft_storage::{Identity, MemoryStorage, Options, RocksStorage};
use testkit::eventually_blocking;

use super::*;
use crate::base::error::Fatal;
use crate::workers::inbox::{Inbox, News};
use crate::workers::writer::{self, Watch, Writer};

const G: [GroupId; 4] = [GroupId(0), GroupId(1), GroupId(2), GroupId(3)];

fn own(data_dir: u128) -> Incarnation {
    Incarnation { data_dir, belongs_to: Vec::new() }
}

fn of(ids: &[u64]) -> Membership {
    Membership::of_voters(ids.iter().map(|id| NodeId(*id)))
}

#[test]
fn of_who_joined_the_log_says_which_one_is_meant() {
    let doorkeeper = Doorkeeper::default();
    let check = doorkeeper.check();
    let membership = of(&[1, 2]).with_identity(NodeId(2), DiskId(1 << 70 | 6).identity());
    assert_eq!(doorkeeper.follow(G[1], (LogIndex(1), &membership)), []);
    assert_eq!((check.0)(NodeId(2), &own(1 << 70 | 6)), Ok(()));
    let Err(Unwelcome::Another(why)) = (check.0)(NodeId(2), &own(8)) else { panic!("it is another") };
    assert!(why.contains("move its data directory aside"), "it says what to do: {why}");
    assert_eq!((check.0)(NodeId(1), &own(8)), Ok(()));
}

#[test]
fn a_successor_that_the_home_group_has_is_admitted_and_ignored_where_its_predecessor_is_a_member() {
    let (former, successor, stuck) = (1 << 70 | 6, 1 << 70 | 8, GroupId(77));
    let with = |data_dir| of(&[1, 2]).with_identity(NodeId(2), DiskId(data_dir).identity());
    let mut doorkeeper = Doorkeeper::default();
    let check = doorkeeper.check();
    doorkeeper.note_home_group();
    doorkeeper.follow(stuck, (LogIndex(1), &with(former)));
    doorkeeper.follow(GroupId::FIRST, (LogIndex(9), &with(successor)));
    assert!((check.0)(NodeId(2), &own(former)).is_err());
    assert_eq!((check.0)(NodeId(2), &own(successor)), Ok(()));
    assert!(doorkeeper.counts(GroupId::FIRST, &vote(), DiskId(successor)));
    assert!(!doorkeeper.counts(stuck, &vote(), DiskId(successor)));
    assert!(!doorkeeper.may_ask(stuck, (NodeId(2), DiskId(successor))));
}

#[test]
fn a_founder_whose_disk_the_program_names_counts_despite_the_record_of_its_predecessor() {
    let mut bench = Bench::new();
    let (mut doorkeeper, check) = bench.start(&[]);
    doorkeeper.follow(G[2], (LogIndex(1), &of(&[1, 2])));
    assert!((check.0)(NodeId(2), &own(5)).is_ok());
    // A closed group keeps the record.
    doorkeeper.leave(G[2]);
    doorkeeper.expect_founders(G[3], [(NodeId(2), DiskId(7).identity())].into());
    assert_eq!(doorkeeper.follow(G[3], (LogIndex(1), &of(&[1, 2]))), [NodeId(2)]);
    assert!((check.0)(NodeId(2), &own(5)).is_err() && (check.0)(NodeId(2), &own(7)).is_ok());
    assert!(doorkeeper.counts(G[3], &vote(), DiskId(7)) && !doorkeeper.counts(G[3], &vote(), DiskId(5)));
}

struct Bench {
    storage: Option<RocksStorage>,
    dir: tempfile::TempDir,
    inbox: (Inbox, tokio::sync::mpsc::UnboundedReceiver<News>),
    writer: Option<(Arc<mpsc::Sender<Order>>, JoinHandle<()>)>,
}

impl Bench {
    fn new() -> Bench {
        Bench { storage: None, dir: tempfile::tempdir().unwrap(), inbox: Inbox::new(), writer: None }
    }

    /// Restarts the node, with these groups on its disk.
    fn start(&mut self, dormant: &[(GroupId, &[u64])]) -> (Doorkeeper, PeerCheck) {
        self.stop();
        self.storage = None;
        let storage =
            RocksStorage::open(self.dir.path(), &Identity::new("test", NodeId(1)), &Options::default()).unwrap();
        let dormant = dormant.iter().map(|(group, ids)| (*group, ids.iter().map(|id| NodeId(*id)).collect()));
        let doorkeeper = Doorkeeper::new(storage.known_peers(GroupId::FIRST).unwrap(), dormant.collect());
        let watch = Watch { timings: None, syncs: Arc::default() };
        let Writer { orders, thread, .. } = writer::spawn(MemoryStorage::new(), self.inbox.0.clone(), watch).unwrap();
        let orders = Arc::new(orders);
        doorkeeper.write_with(&orders);
        (self.storage, self.writer) = (Some(storage), Some((orders, thread)));
        (doorkeeper.clone(), doorkeeper.check())
    }

    /// Lets the writer finish what was ordered, and end.
    fn stop(&mut self) {
        if let Some((orders, thread)) = self.writer.take() {
            drop(orders);
            thread.join().unwrap();
        }
    }

    /// Makes the disk hang until the result is dropped.
    fn hang(&self) -> mpsc::Sender<()> {
        let (release, released) = mpsc::channel();
        let hangs = move || {
            let _ = released.recv();
            Ok(())
        };
        self.writer.as_ref().unwrap().0.send(Order::Peers(Box::new(hangs))).unwrap();
        release
    }

    fn on_disk(&self) -> Vec<(NodeId, u128)> {
        self.storage.as_ref().unwrap().known_peers(GroupId::FIRST).unwrap().all()
    }
}

/// Node 2 connects with this data directory. Returns when a record for its id is being written.
fn connects(doorkeeper: &Doorkeeper, data_dir: u128) -> JoinHandle<Result<(), Unwelcome>> {
    let check = doorkeeper.check();
    let checking = thread::spawn(move || (check.0)(NodeId(2), &own(data_dir)));
    eventually_blocking("a record is written", || doorkeeper.lock().is_pending(NodeId(2)));
    checking
}

fn vote() -> Envelope {
    let body = Message::RequestVoteReply(VoteReply { election: Term(7), granted: true });
    Envelope { from: NodeId(2), to: NodeId(1), term: Term(7), body }
}

#[test]
fn the_node_stops_when_a_peer_cannot_be_recorded_or_forgotten() {
    for forgets in [false, true] {
        let mut bench = Bench::new();
        let (doorkeeper, check) = bench.start(&[]);
        doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 2, 3])));
        assert!((check.0)(NodeId(2), &own(5)).is_ok() && (check.0)(NodeId(2), &own(6)).is_err());
        assert!(bench.inbox.1.is_empty());
        bench.storage = None;
        if forgets {
            doorkeeper.follow(G[1], (LogIndex(2), &of(&[1, 3])));
        } else {
            for data_dir in [7, 7, 8] {
                assert!(matches!((check.0)(NodeId(3), &own(data_dir)), Err(Unwelcome::CannotTell(_))));
            }
        }
        bench.stop();
        assert!(matches!(bench.inbox.1.try_recv(), Ok(News::Fatal(Fatal::Storage(_)))), "{forgets}");
    }
}

#[test]
fn a_node_that_stops_records_no_further_peer() {
    let mut bench = Bench::new();
    let (doorkeeper, check) = bench.start(&[]);
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 2, 3])));
    assert!((check.0)(NodeId(2), &own(5)).is_ok());
    bench.stop();
    assert_eq!((check.0)(NodeId(3), &own(7)), Err(Unwelcome::CannotTell("this node is shutting down".into())));
    assert!((check.0)(NodeId(2), &own(5)).is_ok(), "the last messages may be for a peer that is known");
    assert!(bench.inbox.1.is_empty(), "the storage has not failed");
}

#[test]
fn while_a_record_is_written_the_loop_goes_on_and_nobody_with_that_id_is_admitted_or_refused() {
    let mut bench = Bench::new();
    let (mut doorkeeper, check) = bench.start(&[]);
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 2, 3])));
    assert_eq!((check.0)(NodeId(3), &own(9)), Ok(()));
    let disk = bench.hang();
    let connections = [5, 6, 5].map(|data_dir| connects(&doorkeeper, data_dir));
    assert_eq!(doorkeeper.follow(G[2], (LogIndex(1), &of(&[1, 2, 3]))), []);
    assert!(doorkeeper.counts(G[1], &Envelope { from: NodeId(3), ..vote() }, DiskId(9)));
    assert_eq!((check.0)(NodeId(3), &own(9)), Ok(()), "a peer that is known need not wait");
    thread::sleep(Duration::from_millis(50));
    assert!(!connections.iter().any(JoinHandle::is_finished) && doorkeeper.met(NodeId(2)).is_none());
    drop(disk);
    let verdicts = connections.map(|connection| connection.join().unwrap());
    assert!(matches!(verdicts, [Ok(()), Err(Unwelcome::Another(_)), Ok(())]), "{verdicts:?}");
    assert_eq!(bench.on_disk(), [(NodeId(2), 5), (NodeId(3), 9)]);
}

#[test]
fn a_peer_that_is_replaced_while_its_record_is_written_is_refused_and_forgotten() {
    let mut bench = Bench::new();
    let (doorkeeper, _) = bench.start(&[]);
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 2])));
    let disk = bench.hang();
    let connection = connects(&doorkeeper, 5);
    doorkeeper.follow(G[1], (LogIndex(2), &of(&[1])));
    doorkeeper.follow(G[1], (LogIndex(3), &of(&[1, 2]).with_identity(NodeId(2), DiskId(6).identity())));
    drop(disk);
    assert!(matches!(connection.join().unwrap(), Err(Unwelcome::Another(_))));
    bench.stop();
    assert_eq!(bench.on_disk(), []);
}

/// Node 2 was admitted by its identity in the log of group 1, without a record.
#[test]
fn a_connected_peer_counts_as_the_founder_of_a_new_group_only_once_its_record_is_durable() {
    let mut bench = Bench::new();
    let (mut doorkeeper, check) = bench.start(&[]);
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 2]).with_identity(NodeId(2), DiskId(5).identity())));
    assert_eq!((check.0)(NodeId(2), &own(5)), Ok(()));
    assert!(doorkeeper.counts(G[1], &vote(), DiskId(5)));
    let disk = bench.hang();
    assert_eq!(doorkeeper.follow(G[2], (LogIndex(1), &of(&[1, 2]))), []);
    assert_eq!([G[1], G[2]].map(|group| doorkeeper.counts(group, &vote(), DiskId(5))), [true, false]);
    assert!(!doorkeeper.may_ask(G[2], (NodeId(2), DiskId(5))));
    assert!(!doorkeeper.is_to_greet_again(Instant(0), G[2], (NodeId(2), DiskId(5))), "its connection stays");
    drop(disk);
    eventually_blocking("it counts", || doorkeeper.clone().counts(G[2], &vote(), DiskId(5)));
    assert_eq!(bench.on_disk(), [(NodeId(2), 5)]);
}

#[test]
fn a_founder_of_any_group_is_known_for_as_long_as_it_belongs_to_one() {
    let mut bench = Bench::new();
    let (doorkeeper, check) = bench.start(&[]);
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 2])));
    doorkeeper.follow(G[2], (LogIndex(1), &of(&[1, 2])));
    assert!((check.0)(NodeId(2), &own(5)).is_ok() && (check.0)(NodeId(2), &own(6)).is_err());
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1])));
    assert!((check.0)(NodeId(2), &own(6)).is_err(), "it belongs to the other group");
    // A group that is stopped, or not opened yet, still has its members.
    doorkeeper.leave(G[2]);
    doorkeeper.follow(G[3], (LogIndex(1), &of(&[1, 3])));
    doorkeeper.follow(G[3], (LogIndex(1), &of(&[1])));
    assert!((check.0)(NodeId(2), &own(6)).is_err(), "it belongs to the group that is stopped");
    let (doorkeeper, check) = bench.start(&[(G[1], &[1]), (G[2], &[1, 2]), (G[3], &[1])]);
    assert!((check.0)(NodeId(2), &own(6)).is_err(), "also before a group is open");
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1])));
    doorkeeper.follow(G[3], (LogIndex(1), &of(&[1])));
    assert!((check.0)(NodeId(2), &own(6)).is_err());
    doorkeeper.follow(G[2], (LogIndex(1), &of(&[1, 2])));
    assert!((check.0)(NodeId(2), &own(6)).is_err());
    doorkeeper.follow(G[2], (LogIndex(1), &of(&[1])));
    assert!((check.0)(NodeId(2), &own(6)).is_ok(), "it belonged to none any more");
}

/// An operator replaces a node group by group, so at any time some group names its id. The data directory on record
/// for the old node must be forgotten all the same.
#[test]
fn who_was_replaced_in_all_groups_can_be_a_founder_of_the_next() {
    let mut bench = Bench::new();
    let (doorkeeper, check) = bench.start(&[]);
    for group in [G[1], G[2]] {
        doorkeeper.follow(group, (LogIndex(1), &of(&[1, 2])));
    }
    assert!((check.0)(NodeId(2), &own(5)).is_ok());
    let again = of(&[1, 2]).with_identity(NodeId(2), DiskId(6).identity());
    for group in [G[1], G[2]] {
        assert!((check.0)(NodeId(2), &own(6)).is_err(), "group 2 means the other");
        doorkeeper.follow(group, (LogIndex(2), &of(&[1])));
        doorkeeper.follow(group, (LogIndex(3), &again));
    }
    assert!((check.0)(NodeId(2), &own(6)).is_ok());
    assert_eq!(doorkeeper.follow(G[3], (LogIndex(1), &of(&[1, 2]))), []);
    assert!((check.0)(NodeId(2), &own(6)).is_ok() && (check.0)(NodeId(2), &own(5)).is_err());
}

#[test]
fn a_group_that_this_node_has_left_speaks_against_nobody() {
    let doorkeeper = Doorkeeper::default();
    let check = doorkeeper.check();
    let (old, new) = ([5, 6]).map(|dir| of(&[1, 2]).with_identity(NodeId(2), DiskId(dir).identity())).into();
    doorkeeper.follow(G[1], (LogIndex(1), &old));
    doorkeeper.follow(G[2], (LogIndex(1), &old));
    assert!((check.0)(NodeId(2), &own(5)).is_ok());
    doorkeeper.follow(G[1], (LogIndex(2), &of(&[2]).with_identity(NodeId(2), DiskId(5).identity())));
    doorkeeper.follow(G[2], (LogIndex(3), &new));
    assert!((check.0)(NodeId(2), &own(6)).is_err(), "nobody knows yet that this node has left");
    doorkeeper.removed(G[1], LogIndex(2));
    assert!((check.0)(NodeId(2), &own(6)).is_ok());
}

/// Node 2 has lost its disk, and was removed and added again while this node was away.
#[test]
fn who_belongs_by_a_newer_membership_is_let_in_but_its_votes_do_not_count_yet() {
    let mut bench = Bench::new();
    let (mut doorkeeper, check) = bench.start(&[]);
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 2])));
    assert_eq!((check.0)(NodeId(2), &own(5)), Ok(()));
    let newcomer = |at| Incarnation { data_dir: 6, belongs_to: vec![(G[1], LogIndex(at))] };
    assert!((check.0)(NodeId(2), &own(6)).is_err(), "it does not belong to the cluster");
    assert!((check.0)(NodeId(2), &newcomer(1)).is_err(), "nobody knows better than the own log");
    let message = |body| Envelope { from: NodeId(2), to: NodeId(1), term: Term(7), body };
    let asks = message(Message::PreVote(VoteRequest { last_log: LogId::ZERO, transfer: false }));
    let votes = message(Message::RequestVoteReply(VoteReply { election: Term(7), granted: true }));
    assert!(doorkeeper.counts(G[1], &votes, DiskId(5)), "nobody else is here");
    assert_eq!((check.0)(NodeId(2), &newcomer(9)), Ok(()));
    let reads = message(Message::ReadIndex(ReadIndex { id: 1 }));
    assert_eq!(
        [&asks, &votes, &reads].map(|message| doorkeeper.counts(G[1], message, DiskId(6))),
        [true, false, false]
    );
    assert!(doorkeeper.may_ask(G[1], (NodeId(2), DiskId(6))));

    // The log here reaches the membership that names the new node 2.
    assert_eq!(doorkeeper.follow(G[1], (LogIndex(2), &of(&[1, 2, 3]))), []);
    assert!(!doorkeeper.counts(G[1], &votes, DiskId(6)));
    doorkeeper.follow(G[1], (LogIndex(5), &of(&[1])));
    let joined = of(&[1, 2]).with_identity(NodeId(2), DiskId(6).identity());
    assert_eq!(doorkeeper.follow(G[1], (LogIndex(9), &joined)), []);
    assert!(doorkeeper.counts(G[1], &votes, DiskId(6)));
    assert!(!doorkeeper.counts(G[1], &votes, DiskId(5)), "the former node's vote was still in the queue");
    let former = Incarnation { data_dir: 5, belongs_to: vec![(G[1], LogIndex(2))] };
    assert!((check.0)(NodeId(2), &former).is_err(), "the one whose place it has taken");
}

/// The replaced node 2 and its successor both run, and connect in turn. Their messages wait for the loop meanwhile.
#[test]
fn a_message_is_judged_by_who_has_sent_it_and_not_by_who_was_admitted_last() {
    let mut bench = Bench::new();
    let (mut doorkeeper, check) = bench.start(&[]);
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 2])));
    let body = Message::RequestVoteReply(VoteReply { election: Term(7), granted: true });
    let votes = Envelope { from: NodeId(2), to: NodeId(1), term: Term(7), body };
    let (former, newcomer) = (own(5), Incarnation { data_dir: 6, belongs_to: vec![(G[1], LogIndex(9))] });
    for last in [&former, &newcomer, &former] {
        assert_eq!((check.0)(NodeId(2), last), Ok(()));
        assert_eq!([5, 6].map(|data_dir| doorkeeper.counts(G[1], &votes, DiskId(data_dir))), [true, false], "{last:?}");
    }
    // If the newcomer's connection is the one that still stands, it has to say again who it is.
    let greets = |data_dir| doorkeeper.is_to_greet_again(Instant(0), G[1], (NodeId(2), DiskId(data_dir)));
    assert_eq!([5, 6].map(greets), [false, true]);
}

/// Node 2 has lost its disk, and was added again to group 1 only. In group 2 it has forgotten what it promised, and
/// must be ignored.
#[test]
fn who_was_replaced_in_one_group_is_nobody_in_the_others() {
    let mut bench = Bench::new();
    let (mut doorkeeper, check) = bench.start(&[]);
    for group in [G[1], G[2]] {
        doorkeeper.follow(group, (LogIndex(1), &of(&[1, 2, 3])));
    }
    assert_eq!((check.0)(NodeId(2), &own(5)), Ok(()));
    for peer in [2, 3] {
        // Node 3 is met for the first time.
        let newcomer = Incarnation { data_dir: 6, belongs_to: vec![(G[1], LogIndex(9)), (G[3], LogIndex(9))] };
        assert_eq!((check.0)(NodeId(peer), &newcomer), Ok(()));
    }
    let body = Message::PreVote(VoteRequest { last_log: LogId::ZERO, transfer: false });
    let asks = Envelope { from: NodeId(2), to: NodeId(1), term: Term(7), body };
    assert_eq!([G[1], G[2]].map(|group| doorkeeper.counts(group, &asks, DiskId(6))), [true, false]);
    assert_eq!([G[1], G[2]].map(|group| doorkeeper.may_ask(group, (NodeId(2), DiskId(6)))), [true, false]);

    // It may have opened group 2 only after it had connected: it is made to reconnect, with a backoff.
    let asked = |ms, group| doorkeeper.is_to_greet_again(Instant::from_millis(ms), group, (NodeId(2), DiskId(6)));
    assert_eq!([5, 6, 1004, 1005, 3004, 3005].map(|ms| asked(ms, G[2])), [true, false, false, true, false, true]);
    assert!(!asked(1_000_000, G[1]), "there it is heard");
    // It names no new group, so the backoff goes on. Otherwise the connection would be reset again and again.
    let same = Incarnation { data_dir: 6, belongs_to: vec![(G[1], LogIndex(9))] };
    assert_eq!((check.0)(NodeId(2), &same), Ok(()));
    assert!(!asked(3006, G[2]));

    // With the next connection it can name the other group, too.
    let later = Incarnation { data_dir: 6, belongs_to: vec![(G[2], LogIndex(8))] };
    assert_eq!((check.0)(NodeId(2), &later), Ok(()));
    assert_eq!([G[1], G[2]].map(|group| doorkeeper.may_ask(group, (NodeId(2), DiskId(6)))), [true, true]);
}

#[test]
fn a_node_names_the_groups_that_it_has_joined() {
    let doorkeeper = Doorkeeper::default();
    let shown = doorkeeper.incarnation(NodeId(1), DiskId(6));
    let joined = of(&[1, 2]).with_identity(NodeId(1), DiskId(6).identity());
    doorkeeper.follow(G[1], (LogIndex(7), &joined));
    doorkeeper.follow(G[2], (LogIndex(8), &of(&[1, 2])));
    assert_eq!((shown.0)(), Incarnation { data_dir: 6, belongs_to: vec![(G[1], LogIndex(7))] });
    (10..200).for_each(|group| drop(doorkeeper.follow(GroupId(group), (LogIndex(7), &joined))));
    assert_eq!((shown.0)().belongs_to.len(), Incarnation::MAX_GROUPS);
}

#[test]
fn who_cannot_be_judged_is_not_taken_for_another() {
    let mut bench = Bench::new();
    let (doorkeeper, check) = bench.start(&[]);
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 2])));
    // The node stops.
    bench.storage = None;
    assert!(matches!((check.0)(NodeId(2), &own(5)), Err(Unwelcome::CannotTell(_))));
}

#[test]
fn a_group_that_is_deleted_knows_nobody_any_more() {
    let mut bench = Bench::new();
    let (doorkeeper, check) = bench.start(&[(G[1], &[1, 3]), (G[2], &[1, 2])]);
    assert!((check.0)(NodeId(2), &own(5)).is_ok());
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 3])));
    assert!((check.0)(NodeId(2), &own(6)).is_err(), "it belongs to the group that is not open");
    doorkeeper.delete(G[2]);
    assert!((check.0)(NodeId(2), &own(6)).is_ok());
}

#[test]
fn who_came_in_before_a_group_was_open_is_judged_when_it_is() {
    let mut bench = Bench::new();
    let (doorkeeper, check) = bench.start(&[]);
    let joined = |identity| of(&[1, 2]).with_identity(NodeId(2), identity);
    assert_eq!(doorkeeper.follow(G[1], (LogIndex(1), &joined(5))), []);
    assert!((check.0)(NodeId(2), &own(5)).is_ok());
    assert_eq!(doorkeeper.follow(G[2], (LogIndex(1), &joined(5))), []);
    assert!(doorkeeper.follow(G[3], (LogIndex(1), &of(&[1, 2]))).is_empty(), "the first that is seen");
    // Group 3 has recorded data directory 5 for its founder 2.
    doorkeeper.leave(G[1]);
    doorkeeper.leave(G[2]);
    assert!((check.0)(NodeId(2), &own(7)).is_err());
    assert_eq!(
        doorkeeper.follow(G[1], (LogIndex(1), &joined(7))),
        [NodeId(2)],
        "it is not the one that is meant there"
    );
    assert!(!doorkeeper.may_ask(G[1], (NodeId(2), DiskId(5))), "it may still be connected");
    assert_eq!(doorkeeper.met(NodeId(2)), None, "its identity would be written into the log as the founder's");
    assert!((check.0)(NodeId(2), &own(5)).is_err() && (check.0)(NodeId(2), &own(7)).is_err(), "nobody is both");
}

/// The last that was seen under id 2 is the data directory that was lost.
#[test]
fn who_was_removed_from_all_groups_is_not_recorded_as_a_founder_of_the_next() {
    founded_after_a_removal(|_| {});
    founded_after_a_removal(|doorkeeper| doorkeeper.leave(G[1]));
}

fn founded_after_a_removal(meanwhile: fn(&Doorkeeper)) {
    let mut bench = Bench::new();
    let (doorkeeper, check) = bench.start(&[]);
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 2])));
    assert_eq!((check.0)(NodeId(2), &own(5)), Ok(()));
    doorkeeper.follow(G[1], (LogIndex(2), &of(&[1])));
    meanwhile(&doorkeeper);
    for group in [G[2], G[3]] {
        assert_eq!(doorkeeper.follow(group, (LogIndex(1), &of(&[1, 2]))), [NodeId(2)], "it has to show itself again");
        assert!(!doorkeeper.may_ask(group, (NodeId(2), DiskId(5))) && doorkeeper.met(NodeId(2)).is_none());
    }
    assert_eq!((check.0)(NodeId(2), &own(6)), Ok(()));
    assert!(doorkeeper.may_ask(G[2], (NodeId(2), DiskId(6))) && (check.0)(NodeId(2), &own(5)).is_err());
}

/// A node that has lost its disk goes on connecting after it was removed. Then its directory is emptied once more, and
/// it joins.
#[test]
fn what_connects_under_an_id_that_no_group_has_is_not_held_against_the_next() {
    let mut bench = Bench::new();
    let (doorkeeper, check) = bench.start(&[]);
    doorkeeper.follow(G[1], (LogIndex(1), &of(&[1, 2])));
    assert_eq!((check.0)(NodeId(2), &own(5)), Ok(()));
    doorkeeper.follow(G[1], (LogIndex(2), &of(&[1])));
    assert_eq!((check.0)(NodeId(2), &own(8)), Ok(()));
    doorkeeper.follow(G[1], (LogIndex(3), &of(&[1, 2]).with_identity(NodeId(2), DiskId(6).identity())));
    assert_eq!((check.0)(NodeId(2), &own(6)), Ok(()));
    assert_eq!(doorkeeper.follow(G[2], (LogIndex(1), &of(&[1, 2]))), []);
    assert!(doorkeeper.may_ask(G[1], (NodeId(2), DiskId(6))));
}
