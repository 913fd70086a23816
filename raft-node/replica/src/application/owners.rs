//! Which client a session belongs to, and how many sessions a client may open.
//!
//! The id of a session is easy to guess. With it, one client could read the kept reply of another, or use up the other's
//! serial numbers. So the leader *claims* each session for the client that has asked for it, before it tells the id. The
//! claim is an entry in that session which no application takes for a command. Its serial number is the [`SessionOwner`], which
//! is higher than any number that a client may use, so the session keeps it for good. Every release applies a claim alike.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use raft_net::pki;
use raft_node_api::sessions::{Envelope, SessionAnswer, Sessions, Ticket};
use raft_node_api::{Consistency, RequestError};
use raft_node_runtime::Raft;

/// The payload of a claim.
const CLAIM: &[u8] = b"\xf5ao1";
/// Serial numbers from here on are owners.
pub(crate) const FIRST_OWNER: u64 = 1 << 63;

/// A client may open so many sessions at once, and then one in each [`OPENS_EVERY`]. That makes 8000 in the 30 s for which
/// a command is retried by default. The state machine keeps 10 000, so a client that only opens sessions pushes out none
/// that is in use.
const OPENS_AT_ONCE: u32 = 2000;
const OPENS_EVERY: Duration = Duration::from_millis(5);
/// Most sessions whose owners are cached. The state machine keeps half as many sessions.
const CACHED: usize = 20_000;

/// Stands for the name in a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SessionOwner(u64);

impl SessionOwner {
    pub(crate) fn named(name: &str) -> Self {
        SessionOwner(FIRST_OWNER | pki::number_of(name))
    }

    fn claim(self, session: u64) -> Bytes {
        let ticket = Ticket { session, serial: self.0, first_unanswered: 1 };
        Envelope::Command { ticket, command: CLAIM }.encode()
    }
}

/// The state machine's part. A `query` that names a session is answered with the owner, if the session has one.
pub(crate) fn answer(sessions: &Sessions<Vec<u8>>, query: &[u8], answer: &mut BytesMut) {
    let Ok(session) = query.try_into().map(u64::from_le_bytes) else { return };
    if let Some(owner) = sessions.highest_serial(session).filter(|serial| *serial >= FIRST_OWNER) {
        answer.extend_from_slice(&owner.to_le_bytes());
    }
}

#[derive(Default)]
pub(crate) struct Owners {
    /// A session never changes its owner, and its id is never used again.
    cached: Mutex<HashMap<u64, SessionOwner>>,
    /// For each client that has opened sessions lately: when it may open [`OPENS_AT_ONCE`] again.
    recovered_at: Mutex<HashMap<SessionOwner, Instant>>,
}

impl Owners {
    pub(crate) fn cached(&self, session: u64) -> Option<SessionOwner> {
        self.cached.lock().get(&session).copied()
    }

    /// Asks the state machine. `None` if the session has ended, or is no client's.
    pub(crate) async fn look_up(&self, raft: &Raft, session: u64) -> Result<Option<SessionOwner>, RequestError> {
        let answer = raft.read(Bytes::copy_from_slice(&session.to_le_bytes()), Consistency::Linearizable).await?;
        let owner = answer[..].try_into().ok().map(|owner| SessionOwner(u64::from_le_bytes(owner)));
        Ok(owner.inspect(|owner| self.cache(session, *owner)))
    }

    /// Opens a session at the leader, and claims it. `None` if the session has ended before it was claimed.
    pub(crate) async fn open(&self, raft: &Raft, owner: SessionOwner) -> Result<Option<u64>, RequestError> {
        let opened = raft.propose(Envelope::Open.encode()).await?;
        let Some(SessionAnswer::Opened { session }) = SessionAnswer::decode(&opened.reply) else { return Ok(None) };
        let claimed = raft.propose(owner.claim(session)).await?;
        let Some(SessionAnswer::Reply(_)) = SessionAnswer::decode(&claimed.reply) else { return Ok(None) };
        self.cache(session, owner);
        Ok(Some(session))
    }

    /// Whether the client may open one more session `now`. If so, that session is counted.
    pub(crate) fn may_open(&self, owner: SessionOwner, now: Instant) -> bool {
        let mut recovered_at = self.recovered_at.lock();
        if !recovered_at.contains_key(&owner) {
            recovered_at.retain(|_, at| *at > now);
        }
        let at = recovered_at.entry(owner).or_insert(now);
        let later = now.max(*at) + OPENS_EVERY;
        if later > now + OPENS_EVERY * OPENS_AT_ONCE {
            return false;
        }
        *at = later;
        true
    }

    fn cache(&self, session: u64, owner: SessionOwner) {
        let mut cached = self.cached.lock();
        if cached.len() >= CACHED {
            cached.clear();
        }
        cached.insert(session, owner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::application::format::Entry;

    #[test]
    fn the_stored_bytes_stay_as_they_are() {
        // The SHA-256 of "abc" begins with ba 78 16 bf 8f 01 cf ea.
        assert_eq!(SessionOwner::named("abc"), SessionOwner(0xeacf_018f_bf16_78ba));
        let claim = SessionOwner(FIRST_OWNER).claim(7);
        assert_eq!(claim[8..], *b"\x01\x07\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01\x01\x04\xf5ao1");
        assert_eq!(Entry::of(CLAIM), Entry::Other);
    }

    #[test]
    fn a_client_opens_too_few_sessions_to_push_out_one_that_is_in_use() {
        let (owners, start) = (Owners::default(), Instant::now());
        let opened = |name, seconds| {
            let now = start + Duration::from_secs(seconds);
            (0..10_000).filter(|_| owners.may_open(SessionOwner::named(name), now)).count()
        };
        assert_eq!([opened("a", 0), opened("a", 0), opened("b", 0)], [2000, 0, 2000]);
        assert_eq!([opened("a", 1), opened("a", 60)], [200, 2000]);
    }
}
