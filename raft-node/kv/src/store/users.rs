//! The store's [users and roles](crate::auth): it keeps them, and checks each command and query against them.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use bytes::BytesMut;
use raft_core::LogId;
use raft_node_api::Replies;
use serde::Serialize;

use super::KvStore;
use crate::auth::{Auth, AuthCommand, Caller, KeyAccess, Need, Rights};
use crate::backend::{Backend, Reach, Tag};
use crate::base::error::KvError;
use crate::commands::{AuthFailure, End, Failure, KeyRange};
use crate::{MAX_SESSIONS, auth, commands};

/// The key of all users and roles under [`Tag::Meta`].
pub(super) const AUTH_KEY: &[u8] = b"a";
/// The first byte of the key there that has the name of a session's user. The session's id follows.
const OWNER_KEY: u8 = b'o';
/// Most searches among the keys of leases for one request.
const MAX_SEARCHES: usize = 1 << 15;

/// What a store has in memory of its users.
#[derive(Default)]
pub(super) struct Users {
    auth: Arc<Auth>,
    /// Whether a change of `auth` has yet to be put into the backend.
    is_unsaved: bool,
    /// Who has opened a session. Some of these have ended.
    owners: BTreeMap<u64, String>,
}

/// What has come of a check.
pub(super) enum Verdict {
    Allowed,
    Refused(Failure),
    /// It would have needed the disk.
    OutOfReach,
}

impl Users {
    /// Whether a key under [`Tag::Meta`] is one of those here.
    pub(super) fn has_key(key: &[u8]) -> bool {
        key == AUTH_KEY || key.first() == Some(&OWNER_KEY)
    }

    /// Takes in such a key. Returns `false` if it cannot be decoded.
    pub(super) fn load(&mut self, key: &[u8], value: &[u8]) -> bool {
        if key == AUTH_KEY {
            return Auth::decode(value).map(|auth| self.auth = Arc::new(auth)).is_some();
        }
        let (Some(Ok(session)), Ok(name)) = (key.get(1..).map(TryInto::try_into), str::from_utf8(value)) else {
            return false;
        };
        self.owners.insert(u64::from_be_bytes(session), name.to_owned());
        true
    }

    #[inline]
    pub(super) fn are_checked(&self) -> bool {
        self.auth.is_enabled()
    }
}

fn owner_key(session: u64) -> Vec<u8> {
    [&[OWNER_KEY][..], &session.to_be_bytes()].concat()
}

impl KvStore {
    /// Reads the users of a backend that was opened or restored.
    pub(super) fn load_users(&mut self) -> Result<(), KvError> {
        let mut users = Users::default();
        for first in [AUTH_KEY[0], OWNER_KEY] {
            self.backend.walk_tag::<()>(Tag::Meta, (&[first], Some(&[first + 1])), Reach::Disk, |key, value| {
                if Users::has_key(key) && users.load(key, value) {
                    return Ok(Continue(()));
                }
                Err(self.backend.damaged("its users and roles cannot be decoded"))
            })?;
        }
        self.backend.monitor().set_auth(users.auth.clone());
        self.users = users;
        Ok(())
    }

    /// The caller of a command or query, and what it wraps. Before format 4 there are no wrappers, as for older versions.
    #[inline]
    pub(super) fn unwrap<'a>(&self, message: &'a [u8]) -> (Option<Caller>, &'a [u8]) {
        if self.mvcc.is_upgraded() { auth::unwrap(message) } else { (None, message) }
    }

    /// Checks a request. Its `needs` are found only while authentication is on.
    #[inline]
    pub(super) fn check(
        &self,
        caller: Option<&Caller>,
        needs: impl FnOnce() -> Vec<Need>,
        reach: Reach,
    ) -> Result<Verdict, KvError> {
        if self.users.are_checked() { self.check_needs(caller, &needs(), reach) } else { Ok(Verdict::Allowed) }
    }

    fn check_needs(&self, caller: Option<&Caller>, needs: &[Need], reach: Reach) -> Result<Verdict, KvError> {
        let rights = match self.users.auth.rights(caller, needs) {
            Ok(Some(rights)) => rights,
            Ok(None) => return Ok(Verdict::Allowed),
            Err(failure) => return Ok(Verdict::Refused(failure.into())),
        };
        let mut leases = LeaseCheck { backend: &self.backend, rights, searches: 0 };
        for need in needs {
            let verdict = match *need {
                Need::Lease(..) | Need::AllLeases if reach == Reach::Memory => Verdict::OutOfReach,
                Need::Lease(access, lease) => leases.check(access, Some(lease))?,
                Need::AllLeases => leases.check(KeyAccess::Read, None)?,
                Need::Session(session) => match self.users.owners.get(&session) {
                    Some(owner) if caller.and_then(Caller::name) != Some(owner) => {
                        Verdict::Refused(AuthFailure::Denied.into())
                    }
                    _ => Verdict::Allowed,
                },
                Need::Own | Need::Root | Need::User | Need::Keys(..) => Verdict::Allowed,
            };
            if !matches!(verdict, Verdict::Allowed) {
                return Ok(verdict);
            }
        }
        Ok(Verdict::Allowed)
    }

    /// Gives a session to its first caller with a name. It may have been opened before there were users.
    pub(super) fn set_owner(&mut self, session: u64, caller: Option<&Caller>) {
        let Some(name) = caller.and_then(Caller::name) else { return };
        if self.users.owners.contains_key(&session) || !self.sessions.is_open(session) {
            return;
        }
        if self.users.owners.len() >= 2 * MAX_SESSIONS {
            for (ended, _) in self.users.owners.extract_if(.., |id, _| !self.sessions.is_open(*id)) {
                self.backend.set_tagged(Tag::Meta, &owner_key(ended), None);
            }
        }
        self.backend.set_tagged(Tag::Meta, &owner_key(session), Some(name.into()));
        self.users.owners.insert(session, name.to_owned());
    }

    /// Carries out a command for users and roles, and pushes its reply.
    pub(super) fn apply_auth(&mut self, at: LogId, command: &[u8], replies: &mut Replies) {
        let auth = &self.users.auth;
        let result = match AuthCommand::decode(command) {
            None => Err(Failure::Malformed),
            Some(_) if !self.mvcc.is_on() => Err(Failure::Off),
            Some(_) if !self.mvcc.is_upgraded() => Err(AuthFailure::NotUpgraded.into()),
            Some(AuthCommand::Change(change)) => {
                auth.changed(change, at.index.0).map(|auth| self.set_auth(auth)).map_err(Failure::from)
            }
            Some(AuthCommand::LogIn { .. }) if !auth.is_enabled() => Err(AuthFailure::NotEnabled.into()),
            Some(AuthCommand::LogIn { digest, user, generation, time })
                if auth.logged_in(&user, generation).is_some() =>
            {
                self.backend.monitor().tokens().add(digest, user, generation, at.index.0, time);
                return replies.push_with(|bytes| self.respond(at, Ok(at.index.0), bytes));
            }
            // The password has changed while it was compared.
            Some(AuthCommand::LogIn { .. }) => Err(AuthFailure::WrongPassword.into()),
        };
        replies.push_with(|bytes| self.respond(at, result, bytes));
    }

    /// The ports learn of it before they can learn of any later change of a key.
    fn set_auth(&mut self, auth: Auth) {
        self.users.auth = Arc::new(auth);
        self.users.is_unsaved = true;
        self.backend.monitor().set_auth(self.users.auth.clone());
    }

    /// Puts the users and roles into the buffer that is about to be flushed. They are one record, so encoding them after
    /// each change would cost as much as all of them.
    pub(super) fn save_auth(&mut self) {
        if std::mem::take(&mut self.users.is_unsaved) {
            self.backend.set_tagged(Tag::Meta, AUTH_KEY, Some(self.users.auth.encode().into()));
        }
    }

    /// Writes a response of history, also for a native request that is refused.
    pub(super) fn respond(&self, at: LogId, result: Result<impl Serialize, Failure>, bytes: &mut BytesMut) {
        let response =
            commands::Response { index: at.index.0, term: at.term.0, revision: self.mvcc.revision(), result };
        commands::encode_to(&response, bytes);
    }
}

/// Checks the keys of leases. After each key it skips to the end of the permission that covers it.
struct LeaseCheck<'a> {
    backend: &'a Backend,
    rights: Rights<'a>,
    searches: usize,
}

impl LeaseCheck<'_> {
    /// For the keys of one lease, or of all.
    fn check(&mut self, access: KeyAccess, lease: Option<i64>) -> Result<Verdict, KvError> {
        if self.rights.covers(access, &KeyRange::ALL) {
            return Ok(Verdict::Allowed);
        }
        let after = |id: [u8; 8]| u64::from_be_bytes(id).checked_add(1).map(|next| next.to_be_bytes().to_vec());
        let end = lease.and_then(|lease| after(lease.to_be_bytes()));
        let mut next = Some(lease.unwrap_or(0).to_be_bytes().to_vec());
        while let Some(start) = next.filter(|start| end.as_ref().is_none_or(|end| start < end)) {
            self.searches += 1;
            if self.searches > MAX_SEARCHES {
                return Ok(Verdict::Refused(Failure::TooMuchWork));
            }
            let found = self
                .backend
                .walk_tag(Tag::Leased, (&start, end.as_deref()), Reach::Disk, |name, _| Ok(Break(name.to_vec())))?;
            let Some((id, key)) = found.as_deref().and_then(<[u8]>::split_first_chunk) else { break };
            next = match self.rights.end_of(access, key) {
                None => return Ok(Verdict::Refused(AuthFailure::Denied.into())),
                Some(End::Before(key)) => Some([&id[..], key].concat()),
                Some(End::Never) => after(*id),
            };
        }
        Ok(Verdict::Allowed)
    }
}
