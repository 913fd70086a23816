//! Clients. Each does one operation after another: it asks a server, is sent on to the leader, times out, tries again
//! elsewhere, and records the results.

use std::collections::BTreeMap;
use std::time::Duration;

use super::mix::{Mix, Sessions};
use super::replica::{self, Tag};
use super::sessions::Refusal;
use super::sometimes::{Counts, Situation};
use super::workload::{ClientOperation, Draw, Request, Workload};
use crate::sim::schedule::Dice;
use crate::types::{Instant, LogId, MembershipChange};

/// Names one attempt of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    pub(super) client: usize,
    pub(super) attempt: u64,
}

/// A request to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ask {
    /// A linearizable read; by a lease, if the server that is asked has one.
    Query { query: Vec<u8>, by_lease: bool },
    /// A command, as the content of its entry.
    Propose(Vec<u8>),
    /// A change of the membership.
    Change(MembershipChange),
}

/// What a server answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Done: the answer of the state machine, and the entry that a command became. `first` is set if the command was
    /// already applied before, as that entry.
    Done { answer: Vec<u8>, entry: Option<LogId>, first: Option<LogId> },
    /// Not done, and never will be: ask another.
    NotLeader(Option<usize>),
    /// Not done, and never will be: ask again later.
    Busy,
    /// Not done, and never will be: another entry was committed in its place.
    Replaced,
    /// Not done in this session: see [`Refusal`].
    Refused(Refusal),
    /// Leadership was lost; the change may still happen.
    Unknown,
}

/// What a client does next.
#[derive(Clone, Debug, Default)]
pub(super) struct Next {
    /// Send this request to that server.
    pub(super) ask: Option<(usize, Ask)>,
    /// Wake the client after this time.
    pub(super) wake: Option<Duration>,
}

/// A command that was acknowledged to a client: which entry it became, and what that must contain.
#[derive(Clone, Debug)]
pub(super) struct Acknowledged {
    pub(super) entry: LogId,
    pub(super) content: Vec<u8>,
}

#[derive(Clone, Debug)]
struct Undertaking {
    object: usize,
    request: Request,
    padding: usize,
    by_lease: bool,
    invoked: Instant,
    /// An attempt was sent, and is not answered yet.
    asked: bool,
    /// Its number in the client's session; zero until it is sent in one.
    serial: u64,
    /// An attempt may have been carried out, or may still be.
    doubtful: bool,
}

impl Undertaking {
    fn is_command(&self) -> bool {
        matches!(self.request, Request::Command(_))
    }
}

/// A command as it is sent in a session.
#[derive(Clone, Debug)]
struct SessionCommand {
    unique: u64,
    session: u64,
    serial: u64,
    command: Vec<u8>,
    padding: usize,
}

impl SessionCommand {
    fn content(&self, attempt: u64) -> Vec<u8> {
        let tag = Tag { unique: self.unique, attempt };
        replica::in_session(tag, self.session, self.serial, &self.command, self.padding)
    }
}

/// What a client needs to repeat a command.
#[derive(Debug)]
struct Repeater {
    settings: Sessions,
    dice: Dice,
    /// Its session; `serial` is the number of the newest command in it.
    session: Option<u64>,
    serial: u64,
    /// The command that each attempt was for.
    tags: BTreeMap<u64, Tag>,
    /// The last command that was answered.
    last: Option<SessionCommand>,
}

/// One client.
#[derive(Debug)]
pub(super) struct Client {
    number: usize,
    dice: Dice,
    servers: usize,
    objects: usize,
    padding: usize,
    leases: bool,
    think: Duration,
    patience: Duration,
    attempt: u64,
    drawn: u64,
    /// Which server it takes for the leader.
    leader: Option<usize>,
    /// The last request to each object that was answered, with the answer.
    last: BTreeMap<usize, (Request, Vec<u8>)>,
    undertaking: Option<Undertaking>,
    /// `None` on a client without sessions. With it, a client repeats each command until it knows the outcome.
    repeater: Option<Repeater>,
    /// Operations on each object that have happened, or may have.
    pub(super) history: BTreeMap<usize, Vec<ClientOperation>>,
    pub(super) acknowledged: Vec<Acknowledged>,
    /// Beginning of the last operation that succeeded; `last_command`: of the last command that did.
    last_success: Option<Instant>,
    last_command: Option<Instant>,
    /// Whether it has ever begun a command.
    commands: bool,
}

impl Client {
    /// A client. The first random stream is for its operations, the second for everything about sessions.
    pub(super) fn new(number: usize, mix: &Mix, [dice, dice_to_repeat]: [Dice; 2]) -> Self {
        let repeater = |settings| {
            let (session, serial, tags, last) = (None, 0, BTreeMap::new(), None);
            Repeater { settings, dice: dice_to_repeat, session, serial, tags, last }
        };
        Client {
            number,
            dice,
            servers: mix.slots(),
            objects: usize::from(mix.keys),
            padding: mix.padding,
            leases: mix.config.lease.is_some(),
            think: mix.think,
            patience: mix.patience,
            attempt: 0,
            drawn: 0,
            leader: None,
            last: BTreeMap::new(),
            undertaking: None,
            repeater: mix.sessions.filter(|sessions| number < sessions.clients).map(repeater),
            history: BTreeMap::new(),
            acknowledged: Vec::new(),
            last_success: None,
            last_command: None,
            commands: false,
        }
    }

    /// The attempt that is going on.
    pub(super) fn ticket(&self) -> Ticket {
        Ticket { client: self.number, attempt: self.attempt }
    }

    /// The tag of an attempt, if it was for a command that can be repeated.
    pub(super) fn tag(&self, attempt: u64) -> Option<Tag> {
        self.repeater.as_ref().and_then(|repeater| repeater.tags.get(&attempt).copied())
    }

    /// Whether it is between two operations.
    pub(super) fn is_idle(&self) -> bool {
        self.undertaking.is_none()
    }

    /// Whether an operation has succeeded that began at `instant` or later; and also a command, if the client has ever
    /// begun one. A leader that answers reads but commits nothing does not serve its clients.
    pub(super) fn is_served_since(&self, instant: Instant) -> bool {
        let since = |begun: Option<Instant>| begun.is_some_and(|begun| begun >= instant);
        since(self.last_success) && (!self.commands || since(self.last_command))
    }

    /// Number of operations in its history: completed, and in doubt.
    pub(super) fn tally(&self) -> (u64, u64) {
        let done = self.history.values().flatten().filter(|op| op.returned.is_some()).count();
        let all: usize = self.history.values().map(Vec::len).sum();
        (done as u64, (all - done) as u64)
    }

    /// Its timer fires: it begins the next operation, tries again, or gives up waiting. With `stop`, it begins nothing
    /// new.
    pub(super) fn wake<W: Workload>(&mut self, now: Instant, stop: bool, counts: &mut Counts) -> Next {
        let repeats = self.repeats();
        match self.undertaking.take_if(|undertaking| undertaking.asked && !repeats) {
            Some(undertaking) => {
                counts.saw(Situation::ClientTimedOut);
                self.leader = None;
                self.in_doubt(undertaking);
                self.rest()
            }
            None if self.undertaking.as_ref().is_some_and(|undertaking| undertaking.asked) => {
                counts.saw(Situation::ClientTimedOut);
                self.doubt(counts);
                self.ask(now)
            }
            None if self.undertaking.is_some() => self.ask(now),
            None if stop => Next::default(),
            None => {
                self.begin::<W>(now);
                self.ask(now)
            }
        }
    }

    /// An answer to the present attempt.
    pub(super) fn answered(&mut self, now: Instant, answer: Answer, counts: &mut Counts) -> Next {
        let Some(undertaking) = &self.undertaking else { return Next::default() };
        match answer {
            Answer::Done { entry: Some(entry), .. } if self.opens_session() => {
                self.opened(entry);
                self.ask(now)
            }
            Answer::Done { answer, entry, first } => {
                if let Some((first, entry)) = first.zip(entry) {
                    counts.saw(Situation::AnsweredAgain);
                    counts.add(Situation::AnsweredByAnother, u64::from(first.term != entry.term));
                }
                let copy = self.done(now, answer, entry);
                Next { ask: copy, ..self.rest() }
            }
            Answer::Refused(_) => self.refused(),
            Answer::NotLeader(hint) => {
                self.leader = hint;
                self.try_again(Duration::from_millis(if hint.is_some() { 1 } else { 30 }))
            }
            // The read has waited in vain for the first command of a term, which may be this client's next.
            Answer::Busy if !undertaking.is_command() => {
                self.end();
                self.rest()
            }
            Answer::Busy => self.try_again(Duration::from_millis(60)),
            Answer::Replaced => self.try_again(Duration::from_millis(10)),
            Answer::Unknown if self.repeats() => {
                self.doubt(counts);
                self.try_again(Duration::from_millis(30))
            }
            Answer::Unknown => {
                self.leader = None;
                if !undertaking.is_command() {
                    return self.try_again(Duration::from_millis(30));
                }
                self.end();
                self.rest()
            }
        }
    }

    /// Ends the present operation, if there is one, with its outcome in doubt.
    pub(super) fn end(&mut self) {
        if let Some(undertaking) = self.undertaking.take() {
            self.in_doubt(undertaking);
        }
    }

    fn begin<W: Workload>(&mut self, now: Instant) {
        self.drawn += 1;
        let unique = unique(self.number, self.drawn);
        let mut draw = Draw { dice: &mut self.dice, unique, objects: self.objects, last: &self.last };
        let (object, request) = W::draw(&mut draw);
        self.commands |= matches!(request, Request::Command(_));
        let padding = self.dice.between(0, self.padding as u64) as usize;
        let by_lease = self.leases && self.dice.chance(3, 4);
        let (asked, serial, doubtful) = (false, 0, false);
        self.undertaking =
            Some(Undertaking { object, request, padding, by_lease, invoked: now, asked, serial, doubtful });
        if let Some(repeater) = &mut self.repeater {
            let forgets = repeater.dice.chance(repeater.settings.forgetful, 1000);
            repeater.session = repeater.session.filter(|_| !forgets);
        }
    }

    /// Whether the present operation is repeated until its outcome is known.
    fn repeats(&self) -> bool {
        self.repeater.is_some() && self.undertaking.as_ref().is_some_and(Undertaking::is_command)
    }

    /// Whether the present attempt opens a session.
    fn opens_session(&self) -> bool {
        self.tag(self.attempt).is_some_and(Tag::opens_session)
    }

    /// The outcome of the present attempt stays unknown, and it will be repeated, by the same server or another.
    fn doubt(&mut self, counts: &mut Counts) {
        let opens = self.opens_session();
        if let (Some(undertaking), Some(repeater)) = (&mut self.undertaking, &mut self.repeater) {
            self.leader = self.leader.filter(|_| repeater.dice.chance(1, 2));
            undertaking.doubtful |= !opens;
            counts.add(Situation::Repeated, u64::from(!opens));
        }
    }

    /// The entry that was to open a session is committed.
    fn opened(&mut self, entry: LogId) {
        let content = self.content();
        self.acknowledged.push(Acknowledged { entry, content });
        if let Some(repeater) = &mut self.repeater {
            (repeater.session, repeater.serial) = (Some(entry.index.0), 0);
        }
    }

    /// Its session has ended. A command that cannot have been applied in it is sent again in the next one. Otherwise
    /// its outcome stays unknown.
    fn refused(&mut self) -> Next {
        if let Some(repeater) = &mut self.repeater {
            repeater.session = None;
        }
        match &mut self.undertaking {
            Some(undertaking) if !undertaking.doubtful => {
                undertaking.serial = 0;
                self.try_again(Duration::from_millis(20))
            }
            _ => {
                self.end();
                self.rest()
            }
        }
    }

    /// The command of the present attempt, if that is sent in a session.
    fn sent(&self) -> Option<SessionCommand> {
        let undertaking = self.undertaking.as_ref().filter(|undertaking| undertaking.serial > 0)?;
        let Undertaking { request: Request::Command(command), padding, serial, .. } = undertaking else { return None };
        let session = self.repeater.as_ref()?.session?;
        let unique = unique(self.number, self.drawn);
        Some(SessionCommand { unique, session, serial: *serial, command: command.clone(), padding: *padding })
    }

    /// The content of the entry that the present attempt proposes.
    fn content(&self) -> Vec<u8> {
        let Some(Undertaking { request: Request::Command(command), padding, .. }) = &self.undertaking else {
            return Vec::new();
        };
        match (&self.repeater, self.tag(self.attempt), self.sent()) {
            (Some(repeater), Some(tag), _) if tag.opens_session() => replica::open_session(tag, repeater.settings.kept),
            (_, _, Some(sent)) => sent.content(self.attempt),
            _ => replica::encode(command, *padding),
        }
    }

    /// A command in its session was answered. Now and then, returns a delayed copy of the command before it, which is
    /// sent as an attempt of its own.
    fn copy(&mut self, done: SessionCommand) -> Option<(usize, Ask)> {
        let repeater = self.repeater.as_mut()?;
        let former = repeater.last.replace(done)?;
        if !repeater.dice.chance(repeater.settings.copies, 1000) {
            return None;
        }
        // The number that the attempt will have once the client rests.
        let attempt = self.attempt + 1;
        repeater.tags.insert(attempt, Tag { unique: former.unique, attempt });
        Some((self.leader?, Ask::Propose(former.content(attempt))))
    }

    /// Tags the next attempt, if it is for a command that can be repeated; and numbers the command, if the attempt is
    /// its first in the session. Returns how long to wait for the answer.
    fn name_attempt(&mut self) -> Option<Duration> {
        let undertaking = self.undertaking.as_mut().filter(|undertaking| undertaking.is_command())?;
        let repeater = self.repeater.as_mut()?;
        let mut unique = unique(self.number, 0);
        if repeater.session.is_some() {
            unique = self::unique(self.number, self.drawn);
            if undertaking.serial == 0 {
                repeater.serial += 1;
                undertaking.serial = repeater.serial;
            }
        }
        repeater.tags.insert(self.attempt, Tag { unique, attempt: self.attempt });
        let instant = (self.patience / 8).min(Duration::from_millis(40));
        let impatient = repeater.dice.chance(repeater.settings.impatient, 1000);
        Some(if impatient { repeater.dice.time(Duration::from_millis(1), instant) } else { self.patience })
    }

    fn ask(&mut self, now: Instant) -> Next {
        let Some(undertaking) = &mut self.undertaking else { return Next::default() };
        self.attempt += 1;
        undertaking.asked = true;
        if !undertaking.is_command() {
            // A read that is tried again counts from now: the earlier attempts have returned nothing, and the result
            // must be at least as new.
            undertaking.invoked = now;
        }
        // Now and then it asks another server, which may be an old leader that has not noticed its successor.
        let server = match self.leader {
            Some(leader) if !self.dice.chance(1, 12) => leader,
            _ => self.dice.pick(self.servers),
        };
        self.leader = Some(server);
        let patience = self.name_attempt().unwrap_or(self.patience);
        let ask = match &self.undertaking {
            Some(Undertaking { request: Request::Query(query), by_lease, .. }) => {
                Ask::Query { query: query.clone(), by_lease: *by_lease }
            }
            _ => Ask::Propose(self.content()),
        };
        Next { ask: Some((server, ask)), wake: Some(patience) }
    }

    fn try_again(&mut self, pause: Duration) -> Next {
        if let Some(undertaking) = &mut self.undertaking {
            undertaking.asked = false;
        }
        self.attempt += 1;
        Next { ask: None, wake: Some(pause + self.dice.time(Duration::ZERO, pause)) }
    }

    fn rest(&mut self) -> Next {
        self.attempt += 1;
        Next { ask: None, wake: Some(self.dice.time(Duration::ZERO, self.think * 2)) }
    }

    fn in_doubt(&mut self, undertaking: Undertaking) {
        // A read without an answer constrains nothing.
        if let request @ Request::Command(_) = undertaking.request {
            let operation = ClientOperation { action: (request, None), invoked: undertaking.invoked, returned: None };
            self.history.entry(undertaking.object).or_default().push(operation);
        }
    }

    /// The present operation has succeeded. Returns a delayed copy to be sent, if there is one: see
    /// [`copy`](Self::copy).
    fn done(&mut self, now: Instant, answer: Vec<u8>, entry: Option<LogId>) -> Option<(usize, Ask)> {
        let (content, sent) = (self.content(), self.sent());
        let undertaking = self.undertaking.take()?;
        if let Some(entry) = entry {
            self.acknowledged.push(Acknowledged { entry, content });
        }
        let copy = sent.and_then(|sent| self.copy(sent));
        let Undertaking { object, request, invoked, .. } = undertaking;
        self.last_success = Some(invoked);
        if let Request::Command(_) = request {
            self.last_command = Some(invoked);
        }
        self.last.insert(object, (request.clone(), answer.clone()));
        let operation = ClientOperation { action: (request, Some(answer)), invoked, returned: Some(now) };
        self.history.entry(object).or_default().push(operation);
        copy
    }
}

/// A number for operation `drawn` of a client, unique in the run.
fn unique(client: usize, drawn: u64) -> u64 {
    (client as u64 + 1) << 32 | drawn
}

#[cfg(test)]
mod tests {
    use super::super::registers::Registers;
    use super::*;

    #[test]
    fn whoever_has_commands_is_not_served_by_reads_alone() {
        let mix = Mix { sessions: None, ..Mix::of(1) };
        let mut client = Client::new(0, &mix, [Dice::new(1, 300), Dice::new(1, 400)]);
        let mut counts = Counts::default();
        let done = Answer::Done { answer: vec![0; 8], entry: None, first: None };
        for (commands_are, served) in [(Answer::Unknown, false), (done.clone(), true)] {
            for i in 1..=20 {
                let next = client.wake::<Registers>(Instant(i), false, &mut counts);
                let (_, ask) = next.ask.expect("it never stops");
                let answer = if let Ask::Propose(_) = ask { commands_are.clone() } else { done.clone() };
                client.answered(Instant(i), answer, &mut counts);
            }
            assert!(client.last_success.is_some(), "it reads, too");
            assert_eq!(client.is_served_since(Instant(1)), served);
        }
        assert!(!client.is_served_since(Instant(21)), "that was before");
    }
}
