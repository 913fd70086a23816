//! The table of sessions: which commands were carried out, and what was replied.
//!
//! Everything here depends on the log alone, so all nodes come to the same verdicts, also on which session gives way when there are too many.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::LogId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::envelope::encode;
use super::kept::Kept;

/// How much is remembered. Part of the state machine: the same on all nodes, and never changed while there is a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// Most sessions at a time; at least 1. When one more is opened, the least recently used one ends.
    pub sessions: usize,
    /// Most commands of one session that may wait for their replies at a time; at least 1.
    pub replies: usize,
    /// Longest reply that [`Sessions::apply`] keeps, in bytes. When a command whose reply was longer is repeated, it
    /// gets [`Refused::ReplyTooLong`] instead.
    pub reply_bytes: usize,
}

impl Default for SessionLimits {
    /// 10 000 sessions, 1024 replies of each, of 16 KiB. A [`Session`](super::Session) waits for one reply at a time: that makes 160 MB at most.
    fn default() -> Self {
        SessionLimits { sessions: 10_000, replies: 1024, reply_bytes: 16 << 10 }
    }
}

/// All sessions, with replies of type `R`.
///
/// A state machine without a disk gets them from [`Once`](super::Once). One with durable state of its own has them beside its data, and makes both durable together:
///
/// ```
/// # use std::{collections::BTreeMap, convert::Infallible};
/// use raft_core::{Entries, EntryKind};
/// use raft_node_api::Replies;
/// use raft_node_api::sessions::{SessionLimits, Sessions};
///
/// struct Machine {
///     data: Data,
///     sessions: Sessions<Vec<u8>>,
///     disk: Disk,
/// }
/// # #[derive(Default)]
/// # struct Disk(BTreeMap<u64, Vec<u8>>);
/// # struct Data(usize);
/// # impl Data {
/// #     fn carry_out(&mut self, command: &[u8]) -> Result<Vec<u8>, Infallible> {
/// #         self.0 += command.len();
/// #         Ok(self.0.to_string().into_bytes())
/// #     }
/// # }
///
/// impl Machine {
///     fn open(disk: Disk) -> Self {
///         let mut sessions = Sessions::new(SessionLimits::default());
///         for (id, bytes) in &disk.0 {
///             assert!(sessions.load(*id, bytes), "a damaged disk");
///         }
///         Machine { data: Data(0), sessions, disk }
///     }
///
///     /// Part of `StateMachine::apply`.
///     fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Infallible> {
///         for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Command) {
///             self.sessions.apply(&entry, replies, |command| self.data.carry_out(command))?;
///         }
///         // In one atomic write with the data and the applied index:
///         for (id, session) in self.sessions.take_changed() {
///             match session {
///                 Some(bytes) => self.disk.0.insert(id, bytes),
///                 None => self.disk.0.remove(&id),
///             };
///         }
///         Ok(())
///     }
/// }
/// # use raft_core::{LogId, LogIndex, Segment, Term};
/// # let mut machine = Machine::open(Disk::default());
/// # let batch = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &["four", "one"]).unwrap();
/// # let mut replies = Replies::new(true);
/// # machine.sessions.register(LogId::new(Term(1), LogIndex(1)));
/// # machine.apply(&batch.into(), &mut replies)?;
/// # assert_eq!((replies.get(1), machine.disk.0.len()), (Some(&b"7"[..]), 1));
/// # Machine::open(machine.disk);
/// # Ok::<(), Infallible>(())
/// ```
///
/// The machine's snapshots must hold the sessions, too. A machine with a format of its own for commands and replies
/// does the steps of [`apply`](Self::apply) itself: [`admit`](Self::admit), and then [`record`](Self::record).
///
/// Invariants: there are at most [`SessionLimits::sessions`] sessions; of each, at most [`SessionLimits::replies`]
/// replies are kept, none of them with a serial number below `first_unanswered`. A session that is not in `oldest`
/// with its present `last_used` was used later than all that are in there.
#[derive(Debug)]
pub struct Sessions<R> {
    pub(super) open: BTreeMap<u64, Remembered<R>>,
    /// Tests lower them.
    #[doc(hidden)]
    pub limits: SessionLimits,
    /// Ids of the sessions that have changed or ended since the last [`Sessions::take_changed`].
    pub(super) changed: BTreeSet<u64>,
    /// `last_used` and id of the sessions that give way next, the first of them last, unless they were used or ended
    /// since. It is made anew when it is empty, so that neither each command nor each new session pays for the order.
    oldest: Vec<(u64, u64)>,
}

/// What is known of one session.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Remembered<R> {
    /// [`place`] of its newest command.
    last_used: u64,
    /// Lowest serial number whose reply the client may still wait for.
    first_unanswered: u64,
    replies: Kept<R>,
}

/// What a command of a session says about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The session, as [`Sessions::register`] has named it.
    pub session: u64,
    /// Number of the command, from 1 on; each number stands for one command only. Gaps and any order are fine.
    pub serial: u64,
    /// Lowest serial number whose reply the client still waits for. Replies below it are forgotten, and commands below
    /// it are refused if they come late.
    pub first_unanswered: u64,
}

/// Why a command of a session is not carried out, or not once more. Repeating it is of no use, except after
/// [`TooManyUnanswered`](Self::TooManyUnanswered).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refused {
    /// There is no such session (any more): it was ended, or gave way to newer ones. If the command was sent before, it
    /// may have been carried out then.
    #[error("the session has expired")]
    SessionExpired,
    /// The client has said that it does not wait for this command any more.
    #[error("the command comes after its client has stopped to wait for it")]
    AlreadyAnswered,
    /// More than [`SessionLimits::replies`] commands of the session wait for their replies. A copy that comes when
    /// there is room is carried out.
    #[error("too many commands of the session wait for their replies")]
    TooManyUnanswered,
    /// The command was carried out before, and its reply was longer than [`SessionLimits::reply_bytes`]: too long to be kept. Only the proposal that it was carried out for got it.
    #[error("the command was carried out, but its reply was too long to be kept")]
    ReplyTooLong,
}

/// Maps a log position to a number that grows with the position and is never used twice.
///
/// It is the index, until the cluster is restored or recovered. Clients may still know sessions that were named after
/// entries which were lost then. So a restore or a recovery raises the index above those, or else raises the term by a
/// large step, and then its upper bits tell them apart.
fn place(at: LogId) -> u64 {
    /// Number of the term's lower bits that do not count: ordinary elections do not use them up, and the step at a new
    /// beginning is larger.
    const LOWER_BITS: u32 = 29;
    /// Number of bits for the index: enough for a million entries a second in 35 years. The others are enough for
    /// thousands of new beginnings.
    const INDEX_BITS: u32 = 50;
    (at.term.0 >> LOWER_BITS) << INDEX_BITS | at.index.0
}

/// Keeps the invariant of [`Sessions::oldest`] for a session that is used at `place`. That may be no later than before
/// if one entry holds several commands.
fn keep_order(oldest: &mut Vec<(u64, u64)>, place: u64) {
    if oldest.first().is_some_and(|(newest, _)| place <= *newest) {
        oldest.clear();
    }
}

/// A random number from which a client counts the commands of a session.
///
/// When a cluster begins anew, from a backup perhaps, another client may get a session with the same id. If both
/// counted from 1, one of them would get the reply to a command of the other.
pub fn first_serial() -> u64 {
    1 + u64::from(rand::random::<u32>() >> 4)
}

impl<R: Serialize + DeserializeOwned> Sessions<R> {
    /// An empty table.
    pub fn new(limits: SessionLimits) -> Self {
        let limits = SessionLimits { sessions: limits.sessions.max(1), replies: limits.replies.max(1), ..limits };
        Sessions { open: BTreeMap::new(), limits, changed: BTreeSet::new(), oldest: Vec::new() }
    }

    /// Forgets all sessions, because the state machine is restored from another state.
    pub fn clear(&mut self) {
        self.open.clear();
        self.changed.clear();
        self.oldest.clear();
    }

    /// Opens a session for the command at this log position, and returns its id, which no other session of the cluster
    /// ever has. If there are too many sessions, the least recently used one ends.
    pub fn register(&mut self, at: LogId) -> u64 {
        if self.open.len() >= self.limits.sessions
            && let Some(oldest) = self.least_recently_used()
        {
            self.end(oldest);
        }
        let id = place(at);
        self.open.insert(id, Remembered { last_used: id, first_unanswered: 1, replies: Kept::new() });
        self.changed.insert(id);
        keep_order(&mut self.oldest, id);
        id
    }

    /// Of sessions that were last used at the same position, the one with the lowest id.
    fn least_recently_used(&mut self) -> Option<u64> {
        while let Some((last_used, id)) = self.oldest.pop() {
            if self.open.get(&id).is_some_and(|session| session.last_used == last_used) {
                return Some(id);
            }
        }
        self.oldest.extend(self.open.iter().map(|(id, session)| (session.last_used, *id)));
        self.oldest.sort_unstable_by(|a, b| b.cmp(a));
        self.oldest.pop().map(|(_, id)| id)
    }

    /// Whether there is a session with this id.
    pub fn is_open(&self, session: u64) -> bool {
        self.open.contains_key(&session)
    }

    /// The highest serial number whose reply the session keeps.
    pub fn highest_serial(&self, session: u64) -> Option<u64> {
        self.open.get(&session)?.replies.highest_serial()
    }

    /// Ends the session with this id, if there is one.
    pub fn end(&mut self, session: u64) {
        if self.open.remove(&session).is_some() {
            self.changed.insert(session);
        }
    }

    /// Decides about the command `at` this log position: `None` if it is to be carried out, or its reply if it was
    /// before.
    ///
    /// # Errors
    /// The command is not carried out; nor is a later copy, except after [`Refused::TooManyUnanswered`].
    pub fn admit(&mut self, ticket: Ticket, at: LogId) -> Result<Option<&R>, Refused> {
        let Some(session) = self.open.get_mut(&ticket.session) else { return Err(Refused::SessionExpired) };
        self.changed.insert(ticket.session);
        session.last_used = place(at);
        keep_order(&mut self.oldest, session.last_used);
        if ticket.first_unanswered > session.first_unanswered {
            session.first_unanswered = ticket.first_unanswered;
            session.replies.forget_below(ticket.first_unanswered);
        }
        if ticket.serial < session.first_unanswered {
            return Err(Refused::AlreadyAnswered);
        }
        match session.replies.get(ticket.serial) {
            Some(reply) => Ok(Some(reply)),
            None if session.replies.len() >= self.limits.replies => Err(Refused::TooManyUnanswered),
            None => Ok(None),
        }
    }

    /// Keeps the reply to a command that was admitted and carried out.
    pub fn record(&mut self, ticket: Ticket, reply: R) {
        if let Some(session) = self.open.get_mut(&ticket.session) {
            session.replies.insert(ticket.serial, reply);
        }
    }

    /// The sessions that have changed since the last call, encoded; `None` for one that has ended.
    pub fn take_changed(&mut self) -> Vec<(u64, Option<Vec<u8>>)> {
        let encode = |id| (id, self.open.get(&id).map(|session| encode(session, Vec::new())));
        std::mem::take(&mut self.changed).into_iter().map(encode).collect()
    }

    /// Loads a session as [`take_changed`](Self::take_changed) has encoded it, in place of one with the same id. Returns
    /// `false`, and changes nothing, if it cannot be decoded.
    pub fn load(&mut self, id: u64, bytes: &[u8]) -> bool {
        let Ok(session) = postcard::from_bytes(bytes) else { return false };
        self.open.insert(id, session);
        self.oldest.clear();
        true
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{LogIndex, Term};

    use super::*;

    fn at(index: u64) -> LogId {
        LogId::new(Term(7), LogIndex(index))
    }

    fn ticket(session: u64, serial: u64, first_unanswered: u64) -> Ticket {
        Ticket { session, serial, first_unanswered }
    }

    #[test]
    fn a_command_is_carried_out_once_and_its_reply_kept_until_nobody_waits() {
        let mut sessions: Sessions<u64> = Sessions::new(SessionLimits::default());
        assert_eq!(sessions.admit(ticket(5, 1, 1), at(4)), Err(Refused::SessionExpired));
        sessions.register(at(5));
        for (serial, index) in [(2, 6), (1, 7)] {
            assert_eq!(sessions.admit(ticket(5, serial, 1), at(index)), Ok(None));
            sessions.record(ticket(5, serial, 1), index);
        }
        assert_eq!(sessions.admit(ticket(5, 1, 1), at(8)), Ok(Some(&7)));
        assert_eq!(sessions.admit(ticket(5, 3, 2), at(9)), Ok(None));
        assert_eq!(sessions.admit(ticket(5, 2, 1), at(10)), Ok(Some(&6)), "an old ticket forgets nothing");
        assert_eq!(sessions.admit(ticket(5, 1, 1), at(11)), Err(Refused::AlreadyAnswered), "a copy that comes late");
        sessions.end(5);
        assert_eq!(sessions.admit(ticket(5, 4, 2), at(12)), Err(Refused::SessionExpired));
    }

    #[test]
    fn there_are_limits_and_the_one_unused_for_longest_gives_way() {
        const SESSIONS: usize = 20;
        const REPLIES: usize = 30;
        let mut sessions = Sessions::new(SessionLimits { sessions: SESSIONS, replies: REPLIES, reply_bytes: 0 });
        (1..=SESSIONS as u64).for_each(|id| assert_eq!(sessions.register(at(id)), id));
        assert_eq!(sessions.admit(ticket(1, 1, 1), at(1_000_000)), Ok(None));
        sessions.register(at(2_000_000));
        assert_eq!(sessions.open.len(), SESSIONS);
        assert_eq!(sessions.admit(ticket(2, 1, 1), at(2_000_001)), Err(Refused::SessionExpired));
        for serial in 1..=REPLIES as u64 {
            assert_eq!(sessions.admit(ticket(1, serial, 1), at(serial)), Ok(None));
            sessions.record(ticket(1, serial, 1), serial);
        }
        let next = REPLIES as u64 + 1;
        assert_eq!(sessions.admit(ticket(1, next, 1), at(3_000_000)), Err(Refused::TooManyUnanswered));
        assert_eq!(sessions.admit(ticket(1, next, 2), at(3_000_001)), Ok(None));
    }

    proptest::proptest! {
        /// Nodes that were restarted or restored in between must come to the same verdicts as the others.
        #[test]
        fn the_one_that_gives_way_depends_on_the_sessions_alone(
            steps in proptest::collection::vec((0..8u8, 0..5usize, 0..3u64), 0..200),
        ) {
            let mut sessions: Sessions<u64> = Sessions::new(SessionLimits { sessions: 5, ..SessionLimits::default() });
            let (mut index, mut saved) = (1, Vec::new());
            for (step, which, later) in steps {
                index += later;
                let some = sessions.open.keys().nth(which).copied().unwrap_or(0);
                match step {
                    0..=2 => {
                        let oldest = sessions.open.iter().map(|(id, session)| (session.last_used, *id)).min();
                        let mut stay: BTreeSet<_> = sessions.open.keys().copied().collect();
                        stay.retain(|id| sessions.open.len() < 5 || Some(*id) != oldest.map(|(_, id)| id));
                        stay.insert(sessions.register(at(index)));
                        assert!(sessions.open.keys().eq(&stay));
                    }
                    3..=5 => drop(sessions.admit(ticket(some, 1, 1), at(index))),
                    6 => sessions.end(some),
                    _ => {
                        // An earlier state of the sessions that are still open.
                        for (id, bytes) in std::mem::replace(&mut saved, sessions.take_changed()) {
                            if let Some(bytes) = bytes.filter(|_| sessions.open.contains_key(&id)) {
                                assert!(sessions.load(id, &bytes));
                            }
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn a_full_table_is_searched_once_for_many_new_sessions() {
        let mut sessions: Sessions<u64> = Sessions::new(SessionLimits { sessions: 100, ..SessionLimits::default() });
        (1..=100).for_each(|index| assert_eq!(sessions.register(at(index)), index));
        for number in 1..=100 {
            let id = sessions.register(at(100 + 2 * number));
            assert_eq!(sessions.admit(ticket(id, 1, 1), at(id + 1)), Ok(None));
            assert_eq!(sessions.oldest.len() as u64, 100 - number);
        }
    }

    /// The cluster begins again from one node: entries 5 to 7 are lost, and other entries get their indices.
    #[test]
    fn a_cluster_that_begins_again_gives_no_name_twice_and_knows_which_session_is_older() {
        let mut sessions: Sessions<u64> = Sessions::new(SessionLimits { sessions: 2, ..SessionLimits::default() });
        let lost = [5, 6, 7].map(|index| sessions.register(at(index)));
        let mut sessions: Sessions<u64> = Sessions::new(SessionLimits { sessions: 2, ..SessionLimits::default() });
        let old = sessions.register(at(4));
        let again = |index| LogId::new(Term(1_000_000_007), LogIndex(index));
        let [unused, new] = [5, 7].map(|index| sessions.register(again(index)));
        assert!(!lost.contains(&unused) && !lost.contains(&new));
        for id in lost.into_iter().chain([old]) {
            assert_eq!(sessions.admit(ticket(id, 1, 1), again(8)), Err(Refused::SessionExpired));
        }
        assert_eq!(sessions.admit(ticket(unused, 1, 1), again(9)), Ok(None));
        sessions.register(again(10));
        assert_eq!(sessions.admit(ticket(new, 1, 1), again(11)), Err(Refused::SessionExpired), "unused for longest");
    }

    #[test]
    fn there_is_room_for_one_session_with_one_reply_at_least() {
        let mut sessions = Sessions::new(SessionLimits { sessions: 0, replies: 0, reply_bytes: 0 });
        sessions.register(at(1));
        sessions.register(at(2));
        assert_eq!(sessions.admit(ticket(1, 1, 1), at(3)), Err(Refused::SessionExpired));
        assert_eq!(sessions.admit(ticket(2, 1, 1), at(4)), Ok(None));
        sessions.record(ticket(2, 1, 1), 4_u64);
        assert_eq!(sessions.admit(ticket(2, 2, 1), at(5)), Err(Refused::TooManyUnanswered));
    }

    #[test]
    fn what_has_changed_can_be_put_aside_and_taken_over() {
        let mut sessions: Sessions<u64> = Sessions::new(SessionLimits::default());
        sessions.register(at(3));
        sessions.register(at(4));
        assert_eq!(sessions.admit(ticket(3, 7, 6), at(9)), Ok(None));
        sessions.record(ticket(3, 7, 6), 9);
        sessions.end(4);
        let changed = sessions.take_changed();
        assert_eq!(sessions.take_changed(), []);
        assert_eq!(
            changed.iter().map(|(id, bytes)| (*id, bytes.is_some())).collect::<Vec<_>>(),
            [(3, true), (4, false)]
        );
        let mut copy = Sessions::new(SessionLimits::default());
        for _ in 0..2 {
            assert!(copy.load(3, changed[0].1.as_ref().unwrap()), "also in place of itself");
            assert_eq!(copy.open, sessions.open);
        }
        assert!(!copy.load(5, b"\xff"));
        assert_eq!(copy.admit(ticket(3, 7, 6), at(10)), Ok(Some(&9)));
    }
}
