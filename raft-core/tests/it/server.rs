//! One server, driven by hand: the test plays all other servers.

use std::time::Duration;

use raft_core::{
    AppendAck, AppendEntries, Config, Entries, EntryKind, Envelope, Event, HeartbeatReply, Input, Instant, LogId,
    LogIndex, Membership, Message, NodeId, Proposed, Raft, Recovered, Segment, Term, VoteReply, VoteRequest, Write,
    WriteSeq,
};

/// Server 1 of a cluster, with a disk that is quick unless told otherwise.
pub(crate) struct Server {
    pub(crate) raft: Raft,
    pub(crate) now: Instant,
    /// Whether writes are durable at once. If not, they wait for [`Server::persist`].
    pub(crate) quick_disk: bool,
    /// Whether the core is told at once that entries are applied. If not, it is never told.
    pub(crate) applies: bool,
    pub(crate) writes: Vec<Write>,
    pub(crate) applied: Vec<LogId>,
    pub(crate) events: Vec<Event>,
    unfinished: Option<WriteSeq>,
}

pub(crate) fn config() -> Config {
    Config {
        election_timeout: Duration::from_millis(300),
        heartbeat_interval: Duration::from_millis(100),
        pre_vote: false,
        check_quorum: false,
        no_op_on_election: false,
        ..Config::new(NodeId(1), 0)
    }
}

pub(crate) fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

/// One command for each of `terms`, with indices from `first` on.
pub(crate) fn entries(first: u64, terms: &[u64]) -> Entries {
    let mut entries = Entries::new();
    for (term, index) in terms.iter().zip(first..) {
        let payload = format!("command {index} of term {term}");
        let segment = Segment::pack(LogIndex(index), Term(*term), EntryKind::Command, &[payload]).expect("one entry");
        entries.push(segment).expect("ascending");
    }
    entries
}

/// An AppendEntries with entries of these `terms`, which follow `prev`.
pub(crate) fn append(seq: u64, prev: LogId, terms: &[u64], commit: u64) -> Message {
    let entries = entries(prev.index.next().0, terms);
    Message::AppendEntries(AppendEntries { epoch: 1, seq, prev_log: prev, leader_commit: LogIndex(commit), entries })
}

/// A heartbeat reply of a follower that has the log up to `index` on its disk, and whose state machine keeps up.
pub(crate) fn beat_reply(epoch: u64, round: u64, index: u64) -> HeartbeatReply {
    let (received, match_index) = (LogIndex(index), LogIndex(index));
    let (promise_ms, priority, vigil, is_behind) = (0, 0, 1, false);
    HeartbeatReply { epoch, round, received, match_index, promise_ms, priority, vigil, is_behind }
}

pub(crate) fn vote(election: u64, granted: bool) -> Message {
    Message::RequestVoteReply(VoteReply { election: Term(election), granted })
}

pub(crate) fn ask_vote(last_log: LogId) -> Message {
    Message::RequestVote(VoteRequest { last_log, transfer: false })
}

impl Server {
    /// A fresh server in a cluster of `voters`.
    pub(crate) fn new(voters: u64) -> Self {
        Server::with(config(), voters)
    }

    pub(crate) fn with(config: Config, voters: u64) -> Self {
        let recovered = Recovered::fresh(Membership::of_voters((1..=voters).map(NodeId)));
        let raft = Raft::new(config, recovered, Instant(0)).expect("the settings are fine");
        let (writes, applied, events) = (Vec::new(), Vec::new(), Vec::new());
        Server { raft, now: Instant(0), quick_disk: true, applies: true, writes, applied, events, unfinished: None }
    }

    /// The leader of term 1, elected by all, with these settings and an empty log. Also returns what it has sent.
    pub(crate) fn leading_with(config: Config, voters: u64) -> (Self, Vec<Envelope>) {
        Server::with(config, voters).elected()
    }

    /// A server that got the entries of these terms from server 2, the leader of `term`.
    pub(crate) fn following(voters: u64, term: u64, terms: &[u64]) -> Self {
        let mut server = Server::new(voters);
        server.receive(2, term, append(1, LogId::ZERO, terms, 0));
        assert_eq!(server.raft.status().last_log.index, LogIndex(terms.len() as u64));
        server
    }

    /// A server with entries of these terms that was then elected leader by everyone.
    pub(crate) fn leading(voters: u64, terms: &[u64]) -> (Self, Vec<Envelope>) {
        let mut server = Server::new(voters);
        if let Some(last) = terms.last() {
            server.receive(2, *last, append(1, LogId::ZERO, terms, 0));
        }
        server.elected()
    }

    fn elected(mut self) -> (Self, Vec<Envelope>) {
        self.time_out();
        let term = self.term();
        let voters: Vec<NodeId> = self.raft.membership().1.voters().to_vec();
        let mut sent = Vec::new();
        for voter in voters.into_iter().filter(|voter| *voter != NodeId(1)) {
            sent.extend(self.receive(voter.0, term, vote(term, true)));
        }
        assert!(self.raft.is_leader());
        (self, sent)
    }

    pub(crate) fn term(&self) -> u64 {
        self.raft.current_term().0
    }

    pub(crate) fn last_log(&self) -> LogId {
        self.raft.status().last_log
    }

    pub(crate) fn commit(&self) -> u64 {
        self.raft.commit_index().0
    }

    /// The terms of all entries in the log.
    pub(crate) fn log(&self) -> Vec<u64> {
        (1..=self.last_log().index.0).map(|i| self.raft.term_at(LogIndex(i)).expect("within the log").0).collect()
    }

    /// Match and next index of a follower.
    pub(crate) fn progress(&self, of: u64) -> (u64, u64) {
        let status = self.raft.status();
        let follower = status.followers.iter().find(|f| f.id == NodeId(of)).expect("leads, and has this follower");
        (follower.match_index.0, follower.next_index.0)
    }

    /// Delivers a message from server `from`, which is in `term`. Returns what is sent because of it.
    pub(crate) fn receive(&mut self, from: u64, term: u64, body: Message) -> Vec<Envelope> {
        self.step(Input::Message(Envelope { from: NodeId(from), to: NodeId(1), term: Term(term), body }))
    }

    pub(crate) fn step(&mut self, input: Input) -> Vec<Envelope> {
        self.raft.step(self.now, input);
        self.settle()
    }

    /// Lets time pass in which only timers fire. Returns what is sent.
    pub(crate) fn pass(&mut self, millis: u64) -> Vec<Envelope> {
        let until = self.now + Duration::from_millis(millis);
        let mut sent = Vec::new();
        while self.raft.deadline() <= until {
            self.now = self.raft.deadline();
            sent.extend(self.step(Input::Wake));
        }
        self.now = until;
        sent
    }

    /// Advances the clock to the next timer, which fires.
    pub(crate) fn time_out(&mut self) -> Vec<Envelope> {
        self.now = self.raft.deadline();
        self.step(Input::Wake)
    }

    /// Fires timers until the server campaigns in a new term. Returns what it sends then.
    pub(crate) fn stand(&mut self) -> Vec<Envelope> {
        let term = self.term();
        loop {
            let sent = self.time_out();
            if self.term() > term {
                return sent;
            }
        }
    }

    pub(crate) fn propose(&mut self, commands: &[&str]) -> (Proposed, Vec<Envelope>) {
        let proposed = self.raft.propose(self.now, commands).expect("leads");
        (proposed, self.settle())
    }

    /// The disk completes all pending writes.
    pub(crate) fn persist(&mut self) -> Vec<Envelope> {
        match self.unfinished.take() {
            Some(seq) => self.step(Input::Persisted(seq)),
            None => Vec::new(),
        }
    }

    /// Carries out the core's output until there is none, as a driver does. Returns the messages.
    pub(crate) fn settle(&mut self) -> Vec<Envelope> {
        let mut sent = Vec::new();
        loop {
            let output = self.raft.take_output();
            self.raft.check_invariants();
            if output.is_empty() {
                return sent;
            }
            sent.extend(output.messages);
            self.events.extend(output.events);
            self.applied.extend(output.apply.iter().map(|entry| entry.id()));
            if let Some(last) = output.apply.last_index().filter(|_| self.applies) {
                self.raft.step(self.now, Input::Applied(last));
            }
            if let Some(write) = output.write {
                self.unfinished = Some(write.seq);
                self.writes.push(write);
            }
            if self.quick_disk
                && let Some(seq) = self.unfinished.take()
            {
                self.raft.step(self.now, Input::Persisted(seq));
            }
        }
    }
}

/// The messages in `sent` that go to server `to`.
pub(crate) fn to(sent: &[Envelope], to: u64) -> Vec<Message> {
    sent.iter().filter(|envelope| envelope.to == NodeId(to)).map(|envelope| envelope.body.clone()).collect()
}

/// The AppendEntries in `sent` that go to this server.
pub(crate) fn appends(sent: &[Envelope], server: u64) -> Vec<AppendEntries> {
    to(sent, server)
        .into_iter()
        .filter_map(|body| match body {
            Message::AppendEntries(append) => Some(append),
            _ => None,
        })
        .collect()
}

/// The acknowledgement of an append and of everything before it.
pub(crate) fn ack(append: &AppendEntries) -> Message {
    let match_index = append.prev_log.index + append.entries.len() as u64;
    Message::AppendAck(AppendAck { epoch: append.epoch, match_index })
}

/// Follower `from` acknowledges the last append in `sent`, in term 1. Returns what is sent because of that.
pub(crate) fn answer(leader: &mut Server, from: u64, sent: &[Envelope]) -> Vec<Envelope> {
    let append = appends(sent, from).pop().expect("an append");
    leader.receive(from, 1, ack(&append))
}

/// [`beat_reply`], as a message.
pub(crate) fn heartbeat_reply(epoch: u64, round: u64, index: u64) -> Message {
    Message::HeartbeatReply(beat_reply(epoch, round, index))
}
