//! An idle group costs nothing: it takes no steps and sends no messages. Hard interleavings are in
//! `scripts/quiesce*.txt`.

use std::time::Duration;

use raft_core::{
    Config, ConfigError, Envelope, Event, Input, Instant, LogId, LogIndex, Membership, MembershipChange, Message,
    NodeId, Raft, Recovered, StepDownReason, VoteReply, VoteRequest, WriteSeq,
};

/// Servers on one clock. A message takes a millisecond; disks and state machines take no time.
struct Group {
    servers: Vec<Raft>,
    now: Instant,
    wire: Vec<(Instant, Envelope)>,
    /// Number of inputs to all cores, and the messages that were sent.
    steps: u64,
    sent: Vec<Envelope>,
    events: Vec<Event>,
    /// Whether the disk of the first server hangs, and the last write that it got since then.
    hangs: bool,
    unfinished: Option<WriteSeq>,
}

fn config(id: u64) -> Config {
    Config { quiesce_after: Some(Duration::from_millis(500)), ..Config::new(NodeId(id), 7) }
}

impl Group {
    fn new(count: u64, change: impl Fn(&mut Config)) -> Group {
        let raft = |id| {
            let mut config = config(id);
            change(&mut config);
            let recovered = Recovered::fresh(Membership::of_voters((1..=count).map(NodeId)));
            Raft::new(config, recovered, Instant(0)).expect("the settings are fine")
        };
        let (now, servers) = (Instant(0), (1..=count).map(raft).collect());
        let (wire, sent, events) = (Vec::new(), Vec::new(), Vec::new());
        Group { servers, now, wire, steps: 0, sent, events, hangs: false, unfinished: None }
    }

    /// Simulates `wait`: delivers messages and fires timers in order.
    fn run(&mut self, wait: Duration) {
        let until = self.now + wait;
        loop {
            let timer = self.servers.iter().map(Raft::deadline).min().unwrap_or(Instant::NEVER);
            let next = self.wire.iter().map(|(at, _)| *at).fold(timer, Instant::min);
            if next > until {
                break;
            }
            self.now = self.now.max(next);
            let now = self.now;
            let arrived: Vec<_> = self.wire.extract_if(.., |(at, _)| *at <= now).collect();
            for (_, envelope) in arrived {
                let to = envelope.to.0 as usize - 1;
                if to < self.servers.len() {
                    self.step(to, Input::Message(envelope));
                }
            }
            for i in 0..self.servers.len() {
                if self.servers[i].deadline() <= now {
                    self.step(i, Input::Wake);
                }
            }
        }
        self.now = until;
    }

    fn step(&mut self, i: usize, input: Input) {
        self.steps += 1;
        self.servers[i].step(self.now, input);
        self.pump(i);
    }

    fn pump(&mut self, i: usize) {
        let arrival = self.now + Duration::from_millis(1);
        let raft = &mut self.servers[i];
        loop {
            let output = raft.take_output();
            raft.check_invariants();
            if output.is_empty() {
                return;
            }
            self.sent.extend(output.messages.iter().cloned());
            self.wire.extend(output.messages.into_iter().map(|envelope| (arrival, envelope)));
            self.events.extend(output.events);
            if let Some(last) = output.apply.last_index() {
                raft.step(self.now, Input::Applied(last));
            }
            match output.write.map(|write| write.seq) {
                Some(seq) if self.hangs && i == 0 => self.unfinished = Some(seq),
                Some(seq) => raft.step(self.now, Input::Persisted(seq)),
                None => {}
            }
        }
    }

    fn leader(&self) -> usize {
        self.servers.iter().position(Raft::is_leader).expect("there is a leader")
    }

    fn propose(&mut self, command: &str) {
        let leader = self.leader();
        self.servers[leader].propose(self.now, &[command]).expect("it leads");
        self.pump(leader);
    }

    fn sleeps(&self) -> bool {
        let resting = |raft: &Raft| raft.status().quiesced && raft.deadline() == Instant::NEVER;
        self.wire.is_empty() && self.servers.iter().all(resting)
    }
}

const HOUR: Duration = Duration::from_hours(1);

#[test]
fn a_group_in_which_nothing_happens_takes_no_step_and_sends_no_message() {
    for count in [1, 2, 3, 5] {
        let mut group = Group::new(count, |_| {});
        group.run(Duration::from_secs(5));
        assert!(group.sleeps(), "{count} servers are still busy");
        for command in ["one", "two", "three"] {
            let (steps, sent, leader) = (group.steps, group.sent.len(), group.leader());
            group.run(HOUR);
            assert_eq!((group.steps, group.sent.len(), group.leader()), (steps, sent, leader), "{count} servers");
            // A command wakes the group, and the same leader serves it at once. Then the group sleeps again.
            group.propose(command);
            let last = group.servers[leader].status().last_log.index;
            group.run(Duration::from_millis(10));
            assert!(group.servers.iter().all(|raft| raft.applied_index() == last), "{count} servers, {command}");
            group.run(Duration::from_secs(5));
            assert!(group.sleeps() && group.servers[leader].is_leader(), "{count} servers after {command}");
        }
        let terms: Vec<_> = group.servers.iter().map(Raft::current_term).collect();
        assert!(terms.iter().all(|term| *term == terms[0]), "nobody was elected anew: {terms:?}");
    }
}

/// A sleeping follower refuses the pre-vote that wakes it, even without `check_quorum`, where the leader otherwise does
/// not matter.
#[test]
fn a_sleeper_refuses_the_pre_vote_that_wakes_it() {
    for check_quorum in [true, false] {
        let mut group = Group::new(3, |config| config.check_quorum = check_quorum);
        group.run(Duration::from_secs(5));
        assert!(group.sleeps());
        let leader = group.leader();
        let [asked, asks] = [1, 2].map(|more| (leader + more) % 3);
        let last_log = group.servers[asks].status().last_log;
        let [from, to] = [asks, asked].map(|i| NodeId(i as u64 + 1));
        let body = Message::PreVote(VoteRequest { last_log, transfer: false });
        let sent = group.sent.len();
        group.step(asked, Input::Message(Envelope { from, to, term: group.servers[asks].current_term(), body }));
        let refuses = |body: &Message| matches!(body, Message::PreVoteReply(VoteReply { granted: false, .. }));
        assert!(group.sent[sent..].iter().any(|envelope| refuses(&envelope.body)), "{:?}", &group.sent[sent..]);
    }
}

/// Followers that are awake would grant each other's pre-votes, in a race with the heartbeat of the leader that these
/// wake. So they must not stay awake beside a leader that sleeps.
#[test]
fn followers_that_wake_or_stay_awake_do_not_depose_a_leader_that_sleeps() {
    type Cause = fn(&mut Group, usize);
    let causes: [(&str, Cause); 6] = [
        ("command", |group, i| assert!(group.servers[i].propose(group.now, &["x"]).is_err())),
        ("transfer", |group, i| assert!(group.servers[i].transfer_leadership(group.now, None).is_err())),
        ("change", |group, i| {
            assert!(group.servers[i].change_membership(group.now, &MembershipChange::default()).is_err());
        }),
        ("priority", |group, i| group.servers[i].set_priority(group.now, 0)),
        ("removed server", |group, i| {
            let body = Message::PreVote(VoteRequest { last_log: LogId::ZERO, transfer: false });
            let (to, term) = (NodeId(i as u64 + 1), group.servers[i].current_term());
            group.step(i, Input::Message(Envelope { from: NodeId(9), to, term, body }));
        }),
        ("link reset before `Quiesce`", |group, i| {
            if i == 0 {
                group.propose("wakes it");
                while !group.servers[2].status().quiesced {
                    group.run(Duration::from_micros(500));
                }
            }
            group.step(i, Input::LinkReset(NodeId(2 - i as u64)));
        }),
    ];
    for ((name, cause), pre_vote) in causes.into_iter().flat_map(|cause| [(cause, true), (cause, false)]) {
        let mut group = Group::new(3, |config| (config.priority, config.pre_vote) = (config.id.0 as u8, pre_vote));
        group.run(Duration::from_mins(1));
        assert!(group.sleeps() && group.leader() == 2);
        let term = group.servers[2].current_term();
        for follower in 0..2 {
            cause(&mut group, follower);
            group.pump(follower);
        }
        group.run(Duration::from_secs(10));
        assert_eq!(group.servers[2].current_term(), term, "{name}, pre-vote: {pre_vote}");
        assert!(group.sleeps(), "{name}");
    }
}

#[test]
fn without_the_setting_nobody_ever_sleeps() {
    let mut group = Group::new(3, |config| config.quiesce_after = None);
    group.run(Duration::from_mins(1));
    assert!(group.servers.iter().all(|raft| !raft.status().quiesced && raft.deadline() < Instant::NEVER));
    assert!(!group.sent.iter().any(|envelope| matches!(envelope.body, Message::Quiesce(_))));
}

/// Groups wake up at any time, and a node's timer is always a little late.
#[test]
fn aligned_heartbeats_fall_on_the_same_instants_whenever_a_group_wakes_and_are_not_more() {
    const MS: Duration = Duration::from_millis(1);
    for (woken_at, first) in [(10_000, 10_100), (10_007, 10_100), (10_024, 10_100), (10_025, 10_125)] {
        let mut group = Group::new(3, |config| config.align_timers = true);
        group.run(woken_at * MS);
        assert!(group.sleeps());
        let leader = group.leader();
        for due in (first..).step_by(100).take(20).map(Instant::from_millis) {
            group.propose("keeps it awake");
            group.run(10 * MS);
            assert_eq!(group.servers[leader].deadline(), due);
            (group.now, group.sent) = (due + 3 * MS, Vec::new());
            group.step(leader, Input::Wake);
            assert_eq!(group.sent.iter().filter(|sent| matches!(sent.body, Message::Heartbeat(_))).count(), 2);
        }
    }
}

/// A follower without `quiesce_after` does not go to sleep when its leader does.
///
/// Its driver need not report lost links, so nobody would tell it that the leader is dead.
#[test]
fn a_follower_without_the_setting_stays_awake() {
    let mut group = Group::new(3, |config| {
        config.quiesce_after = config.quiesce_after.filter(|_| config.id.0 != 3);
        config.priority = u8::from(config.id.0 == 1);
    });
    group.run(Duration::from_mins(1));
    assert!(group.sent.iter().any(|envelope| matches!(envelope.body, Message::Quiesce(_))));
    assert!(!group.servers[2].status().quiesced && group.servers[2].deadline() < Instant::NEVER);
}

/// Compacting the log wakes neither the server itself nor others.
#[test]
fn a_sleeping_server_compacts_its_log_and_sleeps_on() {
    let mut group = Group::new(3, |_| {});
    group.run(Duration::from_secs(5));
    let sent = group.sent.len();
    for i in 0..3 {
        group.servers[i].compact(LogIndex(1));
        group.pump(i);
        assert_eq!(group.servers[i].log_start().index, LogIndex(1));
    }
    assert!(group.sleeps() && group.sent.len() == sent);
}

/// A sleeping leader that compacts its log may find that its disk hangs. It goes on leading until it has something to
/// commit.
#[test]
fn a_sleeping_leader_whose_disk_hangs_steps_down_as_soon_as_it_is_needed() {
    let mut group = Group::new(3, |config| config.priority = u8::from(config.id.0 == 1));
    group.run(Duration::from_secs(20));
    assert!(group.sleeps() && group.leader() == 0, "the one that should lead does");
    group.hangs = true;
    group.servers[0].step(group.now, Input::Wake);
    group.servers[0].compact(LogIndex(1));
    group.pump(0);
    assert!(group.unfinished.is_some() && group.servers[0].deadline() < Instant::NEVER);
    group.run(Duration::from_millis(900));
    assert!(group.leader() == 0, "nobody misses its disk");
    group.events.clear();
    group.servers[0].propose(group.now, &["x"]).expect("leads");
    group.pump(0);
    group.run(Duration::from_millis(100));
    let stalled = |event: &Event| matches!(event, Event::SteppedDown { reason: StepDownReason::WriteStalled, .. });
    assert!(group.events.iter().any(stalled), "{:?}", group.events);
}

/// A leader that is about to end wakes the followers that sleep.
///
/// Its node may go on running, and then the transport reports nothing. Followers that are awake need no message, and
/// nothing that is in flight is sent again.
#[test]
fn a_leader_that_is_about_to_end_wakes_those_who_sleep_and_nobody_else() {
    let mut group = Group::new(3, |_| {});
    group.run(Duration::from_secs(5));
    assert!(group.sleeps());
    let leader = group.leader();
    let tells = |group: &mut Group, server: usize| {
        let before = group.sent.len();
        group.servers[server].wake_others(group.now);
        group.pump(server);
        group.sent[before..].to_vec()
    };
    let told = tells(&mut group, (leader + 1) % 3);
    assert!(group.sleeps() && told.is_empty(), "a follower is not missed: {told:?}");

    let told = tells(&mut group, leader);
    assert!(told.len() == 2 && told.iter().all(|sent| matches!(sent.body, Message::Heartbeat(_))), "{told:?}");
    group.run(Duration::from_millis(1));
    assert!(group.servers.iter().all(|raft| !raft.status().quiesced && raft.deadline() < Instant::NEVER));

    group.propose("on its way");
    assert!(group.servers[leader].status().followers.iter().all(|follower| follower.inflight_appends > 0));
    assert_eq!(tells(&mut group, leader), [], "all are awake");
}

/// A command wakes a sleeping follower, although only the leader can take it: the leader may have died without a
/// report.
#[test]
fn a_command_at_a_sleeping_follower_wakes_it() {
    let mut group = Group::new(3, |_| {});
    group.run(Duration::from_secs(5));
    let (leader, term) = (group.leader(), group.servers[0].current_term());
    let follower = (leader + 1) % 3;
    assert!(group.sleeps() && group.servers[follower].propose(group.now, &["x"]).is_err());
    group.pump(follower);
    assert!(!group.servers[follower].status().quiesced && group.servers[follower].deadline() < Instant::NEVER);
    group.run(Duration::from_secs(10));
    assert!(group.sleeps(), "the leader lives, and all is as before");
    assert_eq!((group.leader(), group.servers[0].current_term()), (leader, term));
}

/// A leader that puts a follower to sleep does not wake it with a notification of the last commit.
///
/// After a pause, the leader gets the last acknowledgement when a heartbeat is due. So it learns of the commit, and
/// puts the group to sleep, in the same step. (Seed 5101413.)
#[test]
fn who_is_sent_to_sleep_is_not_woken_by_news_of_the_last_commit() {
    for delay in [0, 50].map(Duration::from_millis) {
        let mut group = Group::new(3, |config| {
            (config.commit_notification_delay, config.quiesce_after) = (delay, Some(Duration::from_millis(200)));
        });
        group.run(Duration::from_secs(5));
        let leader = group.leader();
        let slow = NodeId((leader as u64 + 1) % 3 + 1);
        group.propose("x");
        group.run(Duration::from_millis(1));
        let is_last = |sent: &Envelope| sent.from == slow && matches!(sent.body, Message::AppendAck(_));
        let held: Vec<_> = group.wire.extract_if(.., |(_, sent)| is_last(sent)).collect();
        assert_eq!(held.len(), 1, "what it was given is on its disk");
        group.run(delay + Duration::from_millis(5));
        group.now = group.now + Duration::from_millis(250);
        for (_, envelope) in held {
            group.step(leader, Input::Message(envelope));
        }
        assert!(group.servers[leader].status().quiesced, "everybody has everything, for long enough");
        group.run(Duration::from_millis(10));
        assert!(group.sleeps(), "{:?}", group.sent.last());
    }
}

/// A leader hands over to a server of higher priority before it sleeps. Otherwise it never would.
#[test]
fn a_leader_does_not_sleep_before_whoever_should_rather_lead() {
    let mut group = Group::new(3, |config| config.priority = config.id.0 as u8);
    group.run(Duration::from_mins(1));
    assert!(group.sleeps());
    assert_eq!(group.leader(), 2);
}

#[test]
fn everybody_must_have_had_time_to_answer_before_a_group_sleeps() {
    let config = Config { quiesce_after: Some(Duration::from_millis(199)), ..config(1) };
    let recovered = Recovered::fresh(Membership::of_voters([NodeId(1)]));
    let refused = Raft::new(config, recovered, Instant(0)).err();
    assert_eq!(refused, Some(ConfigError::Quiescence));
}
