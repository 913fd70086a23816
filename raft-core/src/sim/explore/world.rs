//! The whole cluster, in a form that makes millions of states cheap.
//!
//! States of single servers, messages and histories are stored once and numbered, so a state of the cluster is a
//! handful of numbers. What an event does to a single server is computed once, however many cluster states need it.

use std::hash::{BuildHasherDefault, DefaultHasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::event::{Delivery, ExploredEvent, MessageId};
use super::history::{History, View, judge};
use super::server::{Effects, Server};
use super::settings::Settings;
use super::situations::{Situation, Situations};
use crate::sim::disk::Image;
use crate::types::{Envelope, Message, NodeId, ReadOutcome, Role, Segment, Term};

/// A hash map with fixed hash keys instead of random ones: every run gives the same numbers and the same order of
/// states.
#[expect(clippy::disallowed_types, reason = "looked into, never iterated over")]
pub(super) type Map<K, V> = std::collections::HashMap<K, V, BuildHasherDefault<DefaultHasher>>;

/// An entry of a log, in three bytes, because millions of them are compared. `content` is a number: see
/// `World::contents`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct EntryId {
    pub(super) index: u8,
    pub(super) term: u8,
    pub(super) content: u8,
}

impl EntryId {
    /// Index and term, which identify an entry if the protocol is right.
    pub(super) fn position(self) -> (u8, u8) {
        (self.index, self.term)
    }
}

impl std::fmt::Debug for EntryId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// What an event does to a server in a certain state.
#[derive(Clone, Debug)]
pub(super) enum Transition {
    /// Nothing at all.
    Nothing,
    /// It leads beyond the bounds.
    Beyond,
    /// The server's next state, and the messages that it sends, ascending.
    To { server: u32, messages: Box<[MessageId]>, news: Option<Box<News>> },
}

/// What a step adds to the history.
#[derive(Clone, Debug, Default)]
pub(super) struct News {
    led: Option<Term>,
    votes: Vec<(Term, NodeId)>,
    /// The commit index moved.
    commits: bool,
    read_asked: Option<u64>,
    reads: Vec<ReadOutcome>,
}

/// A state in words of 32 bits: `servers` states of servers, the history, and the messages on their way, ascending.
pub(super) type Words = Vec<u32>;

/// Gives each distinct value a number.
#[derive(Debug)]
struct Numbered<T> {
    all: Vec<T>,
    numbers: Map<T, u32>,
}

impl<T: Clone + Eq + std::hash::Hash> Numbered<T> {
    fn new() -> Self {
        Numbered { all: Vec::new(), numbers: Map::default() }
    }

    fn number(&mut self, thing: &T) -> u32 {
        if let Some(number) = self.numbers.get(thing) {
            return *number;
        }
        let number = self.all.len() as u32;
        self.all.push(thing.clone());
        self.numbers.insert(thing.clone(), number);
        number
    }
}

/// Everything that has been seen of servers, messages and histories, by number.
#[derive(Debug)]
pub(super) struct World {
    settings: Settings,
    servers: Vec<Known>,
    /// The number of each state of a server, by its fingerprint.
    numbers: Map<u64, u32>,
    messages: Numbered<Delivery>,
    /// For each message: see [`last_term`].
    last_terms: Vec<Option<Term>>,
    histories: Numbered<History>,
    views: Numbered<View>,
    contents: Numbered<Vec<u8>>,
    memo: Map<(u32, ExploredEvent), u32>,
    transitions: Vec<Transition>,
    /// Situations that were met in steps.
    pub(super) situations: Situations,
}

/// The state of a server, with derived values that are needed again and again.
#[derive(Debug)]
struct Known {
    server: Server,
    term: Term,
    view: u32,
    events: Box<[ExploredEvent]>,
}

impl World {
    pub(super) fn new(settings: Settings) -> Self {
        World {
            settings,
            servers: Vec::new(),
            numbers: Map::default(),
            messages: Numbered::new(),
            last_terms: Vec::new(),
            histories: Numbered::new(),
            views: Numbered::new(),
            contents: Numbered::new(),
            memo: Map::default(),
            transitions: Vec::new(),
            situations: Situations::default(),
        }
    }

    /// The state in which an exploration begins.
    pub(super) fn start(&mut self) -> Result<Words, String> {
        let mut state = self.restarted()?;
        if self.settings.led {
            self.elect(&mut state)?;
        }
        Ok(state)
    }

    /// Elects the first server: its election timer runs out, and everything goes well until there is nothing left to
    /// do.
    ///
    /// The messages of the election have then arrived, and do not arrive again. Only snapshots are still on their way.
    fn elect(&mut self, state: &mut Words) -> Result<(), String> {
        let (mut events, mut next) = (Vec::new(), Words::new());
        let mut delivered = std::collections::BTreeSet::new();
        let mut due = Some((0, ExploredEvent::ElectionTimeout));
        while let Some((at, event)) = due {
            delivered.extend(event.message());
            match self.successor(state, at, event, &mut next)? {
                Some(Step::To) => std::mem::swap(state, &mut next),
                Some(Step::Beyond) => return Err("the bounds leave no room for the election".into()),
                None => {}
            }
            self.events(state, &mut events);
            due = events.iter().copied().find(|(_, event)| match event {
                ExploredEvent::Deliver(id) => !delivered.contains(id) && !self.is_snapshot(*id),
                event => *event == ExploredEvent::Persisted(1),
            });
        }
        let led = self.server(state, 0).status().role == Role::Leader;
        let first = self.settings.servers + 1;
        let snapshots = state[first..].iter().copied().filter(|id| self.is_snapshot(*id)).collect::<Words>();
        state.truncate(first);
        state.extend(snapshots);
        if led { Ok(()) } else { Err("the first server cannot win the election".into()) }
    }

    /// The state in which all servers have just started from their first disks, with no past.
    fn restarted(&mut self) -> Result<Words, String> {
        let mut words = Words::new();
        for id in 1..=self.settings.servers as u64 {
            let server = Server::new(&self.settings, NodeId(id))?;
            words.push(self.add(server));
        }
        let mut history = History { voters: self.settings.founders(NodeId(1)).voters().to_vec(), ..History::default() };
        let views: Vec<&View> = words.iter().map(|s| self.view_of(*s)).collect();
        views.iter().for_each(|view| history.commits(view));
        judge(&history, &views)?;
        words.push(self.histories.number(&history));
        Ok(words)
    }

    /// How many states of single servers, messages and histories were seen.
    pub(super) fn sizes(&self) -> (usize, usize, usize) {
        (self.servers.len(), self.messages.all.len(), self.histories.all.len())
    }

    pub(super) fn message(&self, id: MessageId) -> &Delivery {
        &self.messages.all[id as usize]
    }

    fn is_snapshot(&self, id: MessageId) -> bool {
        matches!(self.message(id), Delivery::Snapshot(_))
    }

    pub(super) fn server(&self, state: &[u32], at: usize) -> &Server {
        &self.servers[state[at] as usize].server
    }

    pub(super) fn history(&self, state: &[u32]) -> &History {
        &self.histories.all[state[self.settings.servers] as usize]
    }

    /// Counts the situations of a state.
    pub(super) fn look(&self, state: &[u32], met: &mut Situations) {
        let History { leaders, dead, .. } = self.history(state);
        if let [.., (_, before), (_, last)] = leaders[..] {
            met.saw(Situation::Replaced, before != last);
        }
        if self.settings.quiesces {
            let views = state[..self.settings.servers].iter().map(|server| self.view_of(*server));
            let mut living = views.filter(|view| !dead.contains(&view.id));
            met.saw(Situation::Asleep, living.all(|view| view.asleep.is_some()));
        }
    }

    /// The messages on their way.
    fn on_the_way<'s>(&self, state: &'s [u32]) -> &'s [MessageId] {
        &state[self.settings.servers + 1..]
    }

    fn view_of(&self, server: u32) -> &View {
        &self.views.all[self.servers[server as usize].view as usize]
    }

    /// Everything that can happen in `state`: to which server, by position, and what.
    pub(super) fn events(&self, state: &[u32], events: &mut Vec<(usize, ExploredEvent)>) {
        events.clear();
        let history = self.history(state);
        let dead = |at: usize| history.dead.contains(&NodeId(at as u64 + 1));
        for (at, server) in state[..self.settings.servers].iter().enumerate().filter(|(at, _)| !dead(*at)) {
            let own = self.servers[*server as usize].events.iter().filter(|event| match event {
                ExploredEvent::Crash { .. } => history.crashes < self.settings.crashes,
                ExploredEvent::Propose => history.commands < self.settings.commands,
                ExploredEvent::Change => !history.changed,
                ExploredEvent::Compact => history.compactions < self.settings.compactions,
                ExploredEvent::Read => history.reads_asked < self.settings.reads,
                ExploredEvent::Dies => (history.dead.len() as u64) < self.settings.deaths,
                ExploredEvent::LinkReset(peer) => {
                    let reset = (NodeId(at as u64 + 1), NodeId((*peer).into()));
                    history.unheard.contains(&reset) || history.resets < self.settings.resets
                }
                _ => true,
            });
            events.extend(own.map(|event| (at, *event)));
        }
        for id in self.on_the_way(state) {
            let sent = self.message(*id);
            let at = sent.to().0 as usize - 1;
            if dead(at) {
                continue;
            }
            events.push((at, ExploredEvent::Deliver(*id)));
            if matches!(sent, Delivery::Message(Envelope { body: Message::HeartbeatReply(_), .. })) {
                events.push((at, ExploredEvent::DeliverLate(*id)));
            }
        }
    }

    /// Puts the state that follows on `state`, when `event` happens to server `at`, into `next`. `None` if nothing
    /// changes.
    ///
    /// # Errors
    /// Which property is broken.
    pub(super) fn successor(
        &mut self,
        state: &[u32],
        at: usize,
        event: ExploredEvent,
        next: &mut Words,
    ) -> Result<Option<Step>, String> {
        let number = self.transition(state[at], event)?;
        let (server, messages, news) = match &self.transitions[number as usize] {
            Transition::Beyond => return Ok(Some(Step::Beyond)),
            Transition::Nothing if self.settings.repeats || event.message().is_none() => return Ok(None),
            Transition::Nothing => (state[at], &[][..], None),
            Transition::To { server, messages, news } => (*server, &**messages, news.as_deref()),
        };
        let servers = self.settings.servers;
        next.clear();
        next.extend_from_slice(&state[..=servers]);
        next[at] = server;
        let gone = event.message().filter(|_| !self.settings.repeats);
        let crashed = matches!(event, ExploredEvent::Crash { .. });
        // The news that a snapshot has arrived is for the process that sent it, so a crash of that process loses it.
        let over =
            |id| crashed && matches!(self.message(id), Delivery::Arrived(arrived) if arrived.to.0 as usize == at + 1);
        let old = state[servers + 1..].iter().copied().filter(|id| Some(*id) != gone && !over(*id));
        merge(old, messages, next);
        let own = event.is_remembered()
            || matches!(event, ExploredEvent::Propose | ExploredEvent::Change | ExploredEvent::Compact);
        if news.is_some() || own {
            let mut history = self.history(state).clone();
            match event {
                ExploredEvent::Dies => history.died(NodeId(at as u64 + 1), servers),
                ExploredEvent::LinkReset(peer) => history.link_reset(NodeId(at as u64 + 1), NodeId(peer.into())),
                _ => {}
            }
            let orphaned = history.leaders.last().is_some_and(|(_, leader)| history.dead.contains(leader));
            let elected = news.is_some_and(|news| news.led.is_some());
            self.situations.saw(Situation::DeadReplaced, orphaned && elected);
            add_news(&mut history, self.view_of(server), event, news)?;
            next[servers] = self.histories.number(&history);
        }
        self.forget_replies(next)?;
        self.judge(state, next)?;
        Ok(Some(Step::To))
    }

    /// Drops messages that come too late to do anything: their receiver is beyond their [`last_term`]. That they do
    /// nothing is not assumed, but tried.
    fn forget_replies(&mut self, state: &mut Words) -> Result<(), String> {
        let first = self.settings.servers + 1;
        let mut kept = first;
        for at in first..state.len() {
            let id = state[at];
            let server = state[self.message(id).to().0 as usize - 1];
            let over = self.last_terms[id as usize].is_some_and(|last| self.servers[server as usize].term > last);
            let number = if over { Some(self.transition(server, ExploredEvent::Deliver(id))?) } else { None };
            if !number.is_some_and(|number| matches!(self.transitions[number as usize], Transition::Nothing)) {
                state[kept] = id;
                kept += 1;
            }
        }
        state.truncate(kept);
        Ok(())
    }

    /// Checks the properties of the new state, if anything has changed on which they depend.
    fn judge(&self, old: &[u32], new: &[u32]) -> Result<(), String> {
        let servers = self.settings.servers;
        let view = |state: &[u32], at: usize| self.servers[state[at] as usize].view;
        if old[servers] == new[servers] && (0..servers).all(|at| view(old, at) == view(new, at)) {
            return Ok(());
        }
        let views: Vec<&View> = new[..servers].iter().map(|server| self.view_of(*server)).collect();
        judge(self.history(new), &views)?;
        let found = self.settings.wanted.is_some_and(|wanted| {
            let statuses: Vec<_> = (0..servers).map(|at| self.server(new, at).status()).collect();
            wanted(&statuses)
        });
        if found { Err("what was wanted is found".to_owned()) } else { Ok(()) }
    }

    /// The number of the transition that `event` causes in a server; computed only the first time.
    fn transition(&mut self, server: u32, event: ExploredEvent) -> Result<u32, String> {
        if let Some(known) = self.memo.get(&(server, event)) {
            return Ok(*known);
        }
        let transition = self.find_out(server, event)?;
        let number = self.transitions.len() as u32;
        self.transitions.push(transition);
        self.memo.insert((server, event), number);
        Ok(number)
    }

    fn find_out(&mut self, number: u32, event: ExploredEvent) -> Result<Transition, String> {
        let Some((server, effects)) = self.step(&self.servers[number as usize].server, event)? else {
            return Ok(Transition::Beyond);
        };
        let before = &self.servers[number as usize].server;
        let commit = before.status().commit_index;
        count(&mut self.situations, &self.settings, event, (before, &server), &effects);
        let id = server.status().id;
        let mut news = News {
            led: effects.led,
            votes: effects.messages.iter().filter_map(vote).collect(),
            commits: server.status().commit_index > commit,
            read_asked: effects.read_asked.map(|read| read.0),
            reads: effects.reads,
        };
        news.votes.dedup();
        debug_assert!(effects.messages.iter().all(|message| message.from() == id), "a server speaks for itself");
        let mut messages: Vec<MessageId> = effects.messages.iter().map(|m| self.messages.number(m)).collect();
        let unseen = &self.messages.all[self.last_terms.len()..];
        self.last_terms.extend(unseen.iter().map(last_term));
        messages.sort_unstable();
        messages.dedup();
        let next = self.add(server);
        let news = (!news.is_empty()).then(|| Box::new(news));
        if next == number && messages.is_empty() && news.is_none() && !event.is_remembered() {
            return Ok(Transition::Nothing);
        }
        Ok(Transition::To { server: next, messages: messages.into(), news })
    }

    /// A step of the real core. A panic in there counts as a violation.
    pub(super) fn step(&self, server: &Server, event: ExploredEvent) -> Result<Option<(Server, Effects)>, String> {
        let message = event.message().map(|id| self.message(id));
        let stepped = catch_unwind(AssertUnwindSafe(|| server.step(&self.settings, event, message)));
        let outcome = stepped.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            Err(format!("panicked: {}", text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("?")))
        });
        outcome.map_err(|what| format!("{:?} {what}", server.status().id))
    }

    /// The number of a server's state, which is stored if it is new.
    fn add(&mut self, server: Server) -> u32 {
        let fingerprint = server.fingerprint();
        if let Some(known) = self.numbers.get(&fingerprint) {
            return *known;
        }
        let view = self.view(&server);
        let number = self.servers.len() as u32;
        let events = server.events(&self.settings).into();
        let term = server.status().current_term;
        self.servers.push(Known { server, term, view, events });
        self.numbers.insert(fingerprint, number);
        number
    }

    fn view(&mut self, server: &Server) -> u32 {
        let status = server.status();
        let (live, durable) = server.logs();
        let view = View {
            id: status.id,
            term: status.current_term,
            leads: status.role == Role::Leader,
            asleep: status.leader.filter(|_| status.quiesced),
            commit: status.commit_index.0 as usize,
            kept: self.entries(server.kept(), None),
            log: self.entries(server.kept(), Some(live)),
            durable: self.entries(server.kept(), Some(durable)),
            voters: live.memberships().into_iter().map(|(at, m)| (at.0 as usize, m.voters().to_vec())).collect(),
        };
        self.views.number(&view)
    }

    /// The entries of a log, with the compacted ones, which are in `kept`, in front; without a log, all of `kept`.
    fn entries(&mut self, kept: &[Segment], log: Option<&Image>) -> Vec<EntryId> {
        let before = log.map_or(kept.len(), |log| (log.start().index.0 as usize).min(kept.len()));
        let mut entries: Vec<EntryId> = kept[..before].iter().filter_map(|segment| self.entry(segment)).collect();
        let Some(log) = log else { return entries };
        let mut index = log.start().index.next();
        while let Some(entry) = log.entry(index).and_then(|segment| self.entry(segment)) {
            entries.push(entry);
            index = index.next();
        }
        entries
    }

    fn entry(&mut self, segment: &Segment) -> Option<EntryId> {
        let entry = segment.get(segment.first_index())?;
        let mut content = vec![entry.kind as u8];
        content.extend_from_slice(entry.payload);
        let content = self.contents.number(&content) as u8;
        Some(EntryId { index: entry.index.0 as u8, term: entry.term.0 as u8, content })
    }
}

/// Counts the situations of a step of a single server.
fn count(
    met: &mut Situations,
    settings: &Settings,
    event: ExploredEvent,
    (before, after): (&Server, &Server),
    effects: &Effects,
) {
    let truncated = |event: &&crate::types::Event| matches!(event, crate::types::Event::Truncated { .. });
    met.add(Situation::Truncated, effects.events.iter().filter(truncated).count() as u64);
    let served = |outcome: &&ReadOutcome| matches!(outcome, ReadOutcome::Ready { .. });
    met.add(Situation::ReadServed, effects.reads.iter().filter(served).count() as u64);
    if let ExploredEvent::Crash { kept, .. } = event {
        let pending = before.pending();
        met.saw(Situation::WriteLost, usize::from(kept) < pending);
        met.saw(Situation::WriteKept, kept > 0);
    }
    met.saw(
        Situation::ChangeCompleted,
        settings.change.is_some() && after.has_changed(settings) && !before.has_changed(settings),
    );
    met.saw(Situation::Compacted, event == ExploredEvent::Compact);
    met.saw(Situation::Installed, event == ExploredEvent::Restored);
}

/// Where an event leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Beyond the bounds.
    Beyond,
    /// To another state, which is in `next`.
    To,
}

impl News {
    fn is_empty(&self) -> bool {
        let News { led, votes, commits, read_asked, reads } = self;
        led.is_none() && votes.is_empty() && !commits && read_asked.is_none() && reads.is_empty()
    }
}

fn add_news(history: &mut History, view: &View, event: ExploredEvent, news: Option<&News>) -> Result<(), String> {
    let id = view.id;
    if let ExploredEvent::Crash { .. } = event {
        history.crashes += 1;
        history.read_lost(id, None);
    }
    history.commands += u64::from(event == ExploredEvent::Propose);
    history.changed |= event == ExploredEvent::Change;
    history.compactions += u64::from(event == ExploredEvent::Compact);
    let Some(News { led, votes, commits, read_asked, reads }) = news else { return Ok(()) };
    for (term, candidate) in votes {
        history.voted(id, *term, *candidate)?;
    }
    if let Some(term) = led {
        history.led(id, *term)?;
    }
    if let Some(read) = read_asked {
        history.reads_asked += 1;
        history.reads.push((id, *read, history.committed.len()));
    }
    if *commits {
        history.commits(view);
    }
    for read in reads {
        match read {
            ReadOutcome::Ready { id: read, index } => history.read_ready(id, read.0, index.0 as usize)?,
            ReadOutcome::Lost { id: read } => history.read_lost(id, Some(read.0)),
        }
    }
    Ok(())
}

/// The last term of its receiver in which a message can do anything; `None` if there is no such limit, because the
/// receiver answers in any term.
fn last_term(sent: &Delivery) -> Option<Term> {
    let envelope = match sent {
        Delivery::Message(envelope) => envelope,
        Delivery::Snapshot(snapshot) => return Some(snapshot.term),
        Delivery::Arrived(arrived) => return Some(arrived.term),
    };
    match &envelope.body {
        // A pre-vote for term t is requested in term t - 1.
        Message::PreVoteReply(reply) => Some(Term(reply.election.0 - 1)),
        Message::RequestVoteReply(_)
        | Message::AppendAck(_)
        | Message::AppendReject(_)
        | Message::HeartbeatReply(_)
        | Message::TimeoutNow(_)
        | Message::ReadIndex(_)
        | Message::ReadIndexReply(_)
        | Message::Quiesce(_) => Some(envelope.term),
        Message::PreVote(_) | Message::RequestVote(_) | Message::AppendEntries(_) | Message::Heartbeat(_) => None,
    }
}

/// The vote of its sender that a message shows, if any: term and candidate.
fn vote(sent: &Delivery) -> Option<(Term, NodeId)> {
    let Delivery::Message(envelope) = sent else { return None };
    match &envelope.body {
        Message::RequestVote(_) => Some((envelope.term, envelope.from)),
        Message::RequestVoteReply(reply) if reply.granted => Some((reply.election, envelope.to)),
        _ => None,
    }
}

/// Appends two ascending sequences to `out` as one, without repetitions.
fn merge(old: impl Iterator<Item = MessageId>, new: &[MessageId], out: &mut Words) {
    let mut new = new.iter().copied().peekable();
    for id in old {
        while let Some(earlier) = new.next_if(|other| *other < id) {
            out.push(earlier);
        }
        let _ = new.next_if_eq(&id);
        out.push(id);
    }
    out.extend(new);
}
