use std::convert::Infallible;
use std::sync::Mutex;

use bytes::Bytes;
use raft_core::{LogId, Membership, Term};

use super::super::{Refused, Route, Session, SessionError, Ticket};
use super::*;
use crate::sessions::envelope::Envelope;

/// Keeps the commands that it is given, and replies with their number.
#[derive(Debug, Default)]
struct List {
    applied: LogIndex,
    commands: Vec<Vec<u8>>,
    durable: Option<LogIndex>,
    is_catching_up: bool,
    announced: std::cell::Cell<usize>,
}

impl StateMachine for List {
    type Error = Infallible;

    fn applied(&self) -> LogIndex {
        self.applied
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Infallible> {
        for entry in entries.iter() {
            assert_eq!(entry.index, self.applied.next(), "no entry is left out");
            self.applied = entry.index;
            if entry.kind == EntryKind::Command {
                self.commands.push(entry.payload.to_vec());
                replies.push(self.commands.len().to_string().as_bytes());
            }
        }
        Ok(())
    }

    fn is_prompt(&self, work: Work<'_>) -> bool {
        matches!(work, Work::Apply(entries) if entries.iter().all(|entry| entry.payload == b"quick"))
    }

    fn prefetch(&self, queries: &[&[u8]]) {
        self.announced.set(queries.len());
    }

    fn set_catching_up(&mut self, is_catching_up: bool) {
        self.is_catching_up = is_catching_up;
    }

    fn durable(&mut self) -> Option<LogIndex> {
        self.durable
    }

    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, Infallible> {
        Ok(Some(Box::new(ListCut(self.commands.join(&b' ')))))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<Infallible>> {
        let mut bytes = Vec::new();
        data.read_to_end(&mut bytes)?;
        self.commands = bytes.split(|byte| *byte == b' ').map(<[u8]>::to_vec).collect();
        self.applied = meta.last.index;
        Ok(())
    }

    fn query(&mut self, _: &[u8], _: &mut BytesMut) -> Result<(), Infallible> {
        Ok(())
    }
}

struct ListCut(Vec<u8>);

impl Cut for ListCut {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.0)
    }
}

/// A log in which everything is committed at once, and its machine.
struct Line {
    machine: Mutex<Once<List>>,
    /// Number of copies in which each command arrives, in one batch. With 0 it is lost.
    copies: usize,
    loses_replies: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lost")]
struct Lost;

impl Line {
    fn new(limits: SessionLimits) -> Self {
        Line { machine: Mutex::new(Once::with_limits(List::default(), limits)), copies: 1, loses_replies: false }
    }

    fn commands(&self) -> Vec<String> {
        let machine = self.machine.lock().unwrap();
        machine.machine.commands.iter().map(|command| String::from_utf8_lossy(command).into_owned()).collect()
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.machine.lock().unwrap().cut().unwrap().expect("it has snapshots").write_to(&mut bytes).unwrap();
        bytes
    }

    /// Another node, brought up by a snapshot.
    fn restored(bytes: &[u8]) -> Self {
        let line = Line::new(SessionLimits::default());
        let meta = SnapshotMeta { last: LogId::new(Term(1), LogIndex(100)), membership: Membership::default() };
        line.machine.lock().unwrap().restore(&meta, &mut &*bytes).unwrap();
        line
    }
}

impl Route for Line {
    type Error = Lost;

    #[expect(clippy::unused_async_trait_impl, reason = "the command takes effect only when the future is polled")]
    async fn send(&self, command: Bytes) -> Result<Bytes, Lost> {
        let mut machine = self.machine.lock().unwrap();
        let copies = vec![command; self.copies];
        let Some(batch) = Segment::pack(machine.applied().next(), Term(1), EntryKind::Command, &copies) else {
            return Err(Lost);
        };
        let mut replies = Replies::new(true);
        machine.apply(&batch.into(), &mut replies).unwrap();
        assert_eq!(replies.len(), self.copies, "one for each");
        let last = replies.get(self.copies - 1).unwrap();
        if self.loses_replies { Err(Lost) } else { Ok(Bytes::copy_from_slice(last)) }
    }
}

#[tokio::test]
async fn a_command_that_arrives_again_gets_the_reply_that_it_got_before() {
    let mut line = Line::new(SessionLimits::default());
    let mut session = Session::open(&line).await.unwrap();
    assert_eq!(session.retry(&line).await, Err(Refused::AlreadyAnswered.into()), "nothing was proposed yet");
    line.copies = 3;
    assert_eq!(session.propose(&line, b"a").await.unwrap(), "1");
    (line.copies, line.loses_replies) = (1, true);
    assert_eq!(session.propose(&line, b"b").await, Err(SessionError::NoReply(Lost)));
    line.loses_replies = false;
    assert_eq!(line.send("c".into()).await.unwrap(), "3", "without a session all is as ever");
    assert_eq!(session.retry(&line).await.unwrap(), "2");
    assert_eq!(line.commands(), ["a", "b", "c"]);

    // A command that never arrived is carried out at the retry.
    line.copies = 0;
    assert_eq!(session.propose(&line, b"d").await, Err(SessionError::NoReply(Lost)));
    line.copies = 1;
    assert_eq!(session.retry(&line).await.unwrap(), "4");
    session.end(&line).await.unwrap();
    assert!(line.machine.lock().unwrap().sessions.open.is_empty());
}

/// A `select!` drops a future unpolled if something else is ready first.
#[tokio::test]
async fn a_command_whose_future_was_never_polled_is_the_one_to_be_retried() {
    let line = Line::new(SessionLimits::default());
    let mut session = Session::open(&line).await.unwrap();
    assert_eq!(session.propose(&line, b"a").await.unwrap(), "1");
    drop(session.propose(&line, b"b"));
    assert_eq!(session.retry(&line).await.unwrap(), "2");
    assert_eq!(line.commands(), ["a", "b"]);
}

#[tokio::test]
async fn a_session_that_gave_way_carries_out_nothing() {
    let line = Line::new(SessionLimits { sessions: 1, ..SessionLimits::default() });
    let mut old = Session::open(&line).await.unwrap();
    let mut new = Session::open(&line).await.unwrap();
    assert_eq!(old.propose(&line, b"old").await, Err(Refused::SessionExpired.into()));
    assert_eq!(new.propose(&line, b"new").await.unwrap(), "1");
    assert_eq!(line.commands(), ["new"]);
}

/// The machine replies with the number of commands. From the tenth on that takes two bytes, and only one is kept.
#[tokio::test]
async fn a_reply_that_is_too_long_to_be_kept_is_given_once() {
    let line = Line::new(SessionLimits { reply_bytes: 1, ..SessionLimits::default() });
    let mut session = Session::open(&line).await.unwrap();
    for number in 1..=10_u32 {
        assert_eq!(session.propose(&line, b"a").await.unwrap(), number.to_string());
        let again = if number < 10 { Ok(number.to_string().into()) } else { Err(Refused::ReplyTooLong.into()) };
        assert_eq!(session.retry(&line).await, again);
    }
    assert_eq!(line.commands().len(), 10, "each was carried out once");
    assert_eq!(session.retry(&Line::restored(&line.snapshot())).await, Err(Refused::ReplyTooLong.into()));
    assert_eq!(session.propose(&line, b"b").await.unwrap(), "11", "the session goes on");
}

#[tokio::test]
async fn a_snapshot_holds_the_sessions_and_without_any_it_is_the_machines_own() {
    let line = Line::new(SessionLimits::default());
    line.send("first".into()).await.unwrap();
    assert_eq!(line.snapshot(), b"first");
    assert_eq!(Line::restored(b"first").commands(), ["first"]);
    assert_eq!(Line::restored(b"1").commands(), ["1"], "shorter than a mark");

    let mut session = Session::open(&line).await.unwrap();
    session.propose(&line, b"second").await.unwrap();
    let bytes = line.snapshot();
    let other = Line::restored(&bytes);
    assert_eq!(session.retry(&other).await.unwrap(), "2");
    assert_eq!(other.commands(), ["first", "second"]);

    // To restore a state without sessions removes the earlier ones.
    let meta = SnapshotMeta { last: LogId::new(Term(1), LogIndex(200)), membership: Membership::default() };
    other.machine.lock().unwrap().restore(&meta, &mut &b"first"[..]).unwrap();
    assert_eq!(session.retry(&other).await, Err(Refused::SessionExpired.into()));
    let mut cut = &bytes[..MARK.len() + 10];
    assert!(matches!(other.machine.lock().unwrap().restore(&meta, &mut cut), Err(RestoreError::Data(_))));
}

/// The machine's state may begin with a client's command, and that with the mark.
#[tokio::test]
async fn a_state_that_looks_like_sessions_is_taken_for_what_it_is() {
    let line = Line::new(SessionLimits::default());
    line.send([&MARK[..], b"\xff-and-no-envelope"].concat().into()).await.unwrap();
    let other = Line::restored(&line.snapshot());
    assert_eq!((other.commands(), other.snapshot()), (vec![line.commands().concat()], line.snapshot()));
}

#[test]
fn commands_are_as_prompt_with_a_session_as_without() {
    let once = Once::new(List::default());
    let is_prompt = |kind, batch: &[Bytes]| {
        let entries = Segment::pack(LogIndex(1), Term(1), kind, batch).expect("it is not empty").into();
        once.is_prompt(Work::Apply(&entries))
    };
    let ticket = Ticket { session: 1, serial: 1, first_unanswered: 1 };
    let in_session = |command| Envelope::Command { ticket, command }.encode();
    let quick = [in_session(b"quick"), "quick".into()];
    assert!(is_prompt(EntryKind::Command, &quick));
    for other in [in_session(b"slow"), "slow".into(), Envelope::Open.encode(), Envelope::End { session: 1 }.encode()] {
        assert!(!is_prompt(EntryKind::Command, &[&quick[..], &[other]].concat()));
    }
    assert!(!is_prompt(EntryKind::NoOp, &["quick".into()]));
}

#[test]
#[should_panic(expected = "durable state")]
fn a_machine_that_a_restart_would_leave_without_its_sessions_is_not_wrapped() {
    Once::new(List { durable: Some(LogIndex::ZERO), ..List::default() });
}

#[test]
fn the_machine_gets_the_hints_of_its_node() {
    let mut once = Once::new(List::default());
    once.set_catching_up(true);
    assert!(once.machine.is_catching_up);
    once.prefetch(&[b"a", b"b"]);
    assert_eq!(once.machine.announced.get(), 2);
}
