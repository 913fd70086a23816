//! Four servers in one thread, each around a `Driver`, which keeps the requests that wait for an answer. The state is a sum.
//!
//! It shows a command, a linearizable read, a command at a leader that is cut off, and a change of the membership.
//!
//! ```text
//! cargo run -p raft-core --example driver
//! ```
#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::driver::{Driver, Job, Ports, RequestError, Settled, settle};
use raft_core::{Config, EntryKind, Envelope, Event, Fetch, Input, Instant, LogId, Membership, MembershipChange};
use raft_core::{NodeId, Raft, Recovered, SendSnapshot, Write};

/// The sum after a request, or why the request has failed.
type Answer = Result<u64, RequestError>;

/// The network, the disk and the state machine of one server. There is one client, so a proposer or a reader is just `()`.
#[derive(Default)]
struct Io {
    sum: u64,
    sent: Vec<Envelope>,
    /// Work that is finished, and is yet to be reported to the driver.
    done: Vec<Input>,
    answer: Option<Answer>,
}

impl Ports for Io {
    type Proposer = ();
    type Reader = ();

    fn send(&mut self, messages: &mut Vec<Envelope>) {
        self.sent.append(messages);
    }

    fn write(&mut self, write: Write) {
        // Here a real server writes and syncs.
        self.done.push(Input::Persisted(write.seq));
    }

    fn apply(&mut self, job: Job<(), ()>) {
        match job {
            Job::Apply { entries, waiting } => {
                let mut replies = Vec::new();
                for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Command) {
                    self.sum += u64::from(entry.payload[0]);
                    replies.push(self.sum);
                }
                settle(&entries, waiting, |(), settled| {
                    self.answer = Some(match settled {
                        Settled::Applied { command, .. } => Ok(replies[command]),
                        // Another leader has overwritten the entry, so it is safe to propose the command again.
                        Settled::Replaced => Err(RequestError::NotLeader { hint: None }),
                    });
                });
                self.done.extend(entries.last_index().map(Input::Applied));
            }
            Job::Query(_) => self.answer = Some(Ok(self.sum)),
            Job::Restore(_) => unreachable!("no log is compacted"),
        }
    }

    fn fetch(&mut self, _: Fetch) {
        unreachable!("so few entries stay in memory");
    }

    fn send_snapshot(&mut self, _: SendSnapshot) {
        unreachable!("no log is compacted");
    }

    fn event(&mut self, _: &Event) {}

    fn fail_proposal(&mut self, (): (), error: RequestError) {
        self.answer = Some(Err(error));
    }

    fn changed(&mut self, (): (), _: LogId) {
        self.answer = Some(Ok(self.sum));
    }

    fn fail_read(&mut self, (): (), error: RequestError) {
        self.answer = Some(Err(error));
    }
}

struct Cluster {
    servers: BTreeMap<NodeId, (Driver<(), ()>, Io)>,
    now: Instant,
    /// Messages from and to this server are lost.
    cut_off: Option<NodeId>,
}

impl Cluster {
    fn start(&mut self, id: NodeId, identity: u64, members: Membership) {
        // A real server draws its seed.
        let config = Config { identity, ..Config::new(id, id.0) };
        let core = Raft::new(config, Recovered::fresh(members), self.now).expect("the settings are valid");
        self.servers.insert(id, (Driver::new(core), Io::default()));
    }

    /// Lets a millisecond pass. A real server sleeps until the next event or `Driver::deadline`.
    fn tick(&mut self) {
        self.now = self.now + Duration::from_millis(1);
        let mut network: Vec<_> = self.servers.values_mut().flat_map(|(_, io)| io.sent.drain(..)).collect();
        network.retain(|message| self.cut_off.is_none_or(|id| id != message.from && id != message.to));
        for (id, (driver, io)) in &mut self.servers {
            let messages = network.extract_if(.., |message| message.to == *id).map(Input::Message);
            for input in messages.chain(io.done.drain(..)).chain([Input::Wake]) {
                driver.step(self.now, input);
            }
            while driver.turn(self.now, io) {}
        }
    }

    /// Lets ten seconds pass, which is enough for an election and for catching up. Returns the leader.
    fn calm_down(&mut self) -> NodeId {
        (0..10_000).for_each(|_| self.tick());
        *self.servers.iter().find(|(_, (driver, _))| driver.core().is_leader()).expect("a majority is connected").0
    }

    /// Makes a request at a server, and waits for the answer. Every request gets one.
    fn ask(&mut self, id: NodeId, request: impl FnOnce(&mut Driver<(), ()>, Instant)) -> Answer {
        request(&mut self.servers.get_mut(&id).expect("the server runs").0, self.now);
        loop {
            self.tick();
            if let Some(answer) = self.servers.get_mut(&id).and_then(|(_, io)| io.answer.take()) {
                println!("server {id} answers {answer:?}");
                return answer;
            }
        }
    }

    fn add(&mut self, id: NodeId, number: u8) -> Answer {
        self.ask(id, |driver, now| driver.propose(now, vec![number].into(), ()))
    }

    fn read(&mut self, id: NodeId) -> Answer {
        self.ask(id, |driver, _| driver.read(()))
    }

    fn change(&mut self, id: NodeId, change: &MembershipChange) -> Answer {
        self.ask(id, |driver, now| driver.change_membership(now, change, ()))
    }
}

fn main() {
    let voters = [1, 2, 3].map(NodeId);
    let mut cluster = Cluster { servers: BTreeMap::new(), now: Instant(0), cut_off: None };
    for id in voters {
        cluster.start(id, 0, Membership::of_voters(voters));
    }
    let first = cluster.calm_down();
    assert_eq!(cluster.add(first, 1), Ok(1));
    // A read is linearizable at a follower, too.
    for id in voters {
        assert_eq!(cluster.read(id), Ok(1));
    }

    // A leader that is cut off cannot know whether the others have got its entry. Here the next leader overwrites it.
    cluster.cut_off = Some(first);
    assert_eq!(cluster.add(first, 100), Err(RequestError::OutcomeUnknown));
    let second = cluster.calm_down();
    assert_eq!(cluster.add(second, 2), Ok(3));
    assert!(cluster.read(first).is_err(), "it does not answer from its stale state");
    cluster.cut_off = None;
    let leader = cluster.calm_down();
    assert_eq!(cluster.read(first), Ok(3));

    // A new server joins as a learner. Once it has caught up, it takes the vote of the first leader.
    let (new, identity) = (NodeId(4), 7);
    cluster.start(new, identity, Membership::default());
    assert_eq!(cluster.change(leader, &MembershipChange::new().learner(new).identity(new, identity)), Ok(3));
    let leader = cluster.calm_down();
    assert_eq!(cluster.change(leader, &MembershipChange::new().voter(new).remove(first)), Ok(3));
    assert_eq!(cluster.read(new), Ok(3));
}

/// The tests of this crate run it, too.
#[test]
fn each_request_gets_the_right_answer() {
    main();
}
