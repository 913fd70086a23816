//! The users and roles, how commands change them, and what they allow.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Access, Caller, Change, Need, PasswordHash, Permission};
use crate::commands::{AuthFailure, End, KeyRange, KeySet};
use crate::{MAX_KEY_BYTES, commands};

/// The user that must exist while authentication is on, and the role that may do everything.
pub const ROOT: &str = "root";

/// Most bytes of all users and roles. They are one record, which each change writes anew.
const MAX_BYTES: usize = 2 << 20;
const MAX_NAME_BYTES: usize = 256;
/// Most roles of one user. Each check looks at all of them.
const MAX_ROLES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub hash: Option<PasswordHash>,
    /// The number of changes when it was added, or got its password. Its tokens end with that.
    pub generation: u64,
    pub roles: BTreeSet<String>,
}

/// Each permission by the start and the end of its range.
pub type Role = BTreeMap<(Bytes, Bytes), Permission>;

/// What is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// Changes so far.
    changes: u64,
    /// The index of the entry since which authentication is on.
    enabled_at: Option<u64>,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
}

/// The users and roles at one entry.
#[derive(Debug, Default)]
pub struct Auth {
    record: Record,
    /// For each role, the keys for each [`Access`].
    keys: BTreeMap<String, [KeySet; 2]>,
}

/// What a user without the role `root` may do.
pub(crate) struct Rights<'a> {
    auth: &'a Auth,
    user: &'a User,
}

impl Auth {
    fn of(record: Record) -> Auth {
        let keys_without = |role: &Role, other| {
            let granted = role.iter().filter(|(_, permission)| **permission != other);
            let ranges: Vec<_> =
                granted.map(|((start, end), _)| KeyRange { start: start.clone(), end: end.clone() }).collect();
            ranges.iter().collect()
        };
        let keys = |role| [keys_without(role, Permission::Write), keys_without(role, Permission::Read)];
        Auth { keys: record.roles.iter().map(|(name, role)| (name.clone(), keys(role))).collect(), record }
    }

    /// The users and roles of an etcd, whose count of changes is at this [`revision`](Self::revision).
    pub fn imported(
        revision: u64,
        is_enabled: bool,
        users: BTreeMap<String, User>,
        roles: BTreeMap<String, Role>,
    ) -> Result<Auth, AuthFailure> {
        let is_used = is_enabled || !users.is_empty() || !roles.is_empty();
        let changes = revision.saturating_sub(1).clamp(is_used.into(), 1 << 60);
        let record = Record { changes, enabled_at: is_enabled.then_some(0), users, roles };
        require(
            postcard::experimental::serialized_size(&record).is_ok_and(|size| size <= MAX_BYTES),
            AuthFailure::TooLarge,
        )?;
        Ok(Auth::of(record))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Auth> {
        commands::decode(bytes).ok().filter(|record: &Record| record.changes < 1 << 62).map(Auth::of)
    }

    pub fn encode(&self) -> Bytes {
        commands::encode(&self.record)
    }

    /// Whether there has ever been a user or a role. Until then no request is wrapped.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.record.changes > 0
    }

    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.record.enabled_at.is_some()
    }

    /// Whether authentication has been on ever since the entry with this index.
    pub fn is_enabled_since(&self, index: u64) -> bool {
        self.record.enabled_at.is_some_and(|enabled_at| enabled_at < index)
    }

    /// As etcd counts it.
    pub fn revision(&self) -> u64 {
        1 + self.record.changes
    }

    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.record.users
    }

    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.record.roles
    }

    /// The state after a change by the entry with this index.
    pub(crate) fn changed(&self, change: Change, index: u64) -> Result<Auth, AuthFailure> {
        let mut record = self.record.clone();
        record.apply(change, index)?;
        let size = |record| postcard::experimental::serialized_size(record).unwrap_or(usize::MAX);
        // Beside the limit, there is room to switch authentication on and off, and to take something away.
        let is_switch = record.enabled_at != self.record.enabled_at;
        if size(&record) > MAX_BYTES.max(size(&self.record)) && !is_switch {
            return Err(AuthFailure::TooLarge);
        }
        Ok(Auth::of(record))
    }

    /// Checks all needs but those that only the store can tell.
    pub fn check(&self, caller: Option<&Caller>, needs: &[Need]) -> Result<(), AuthFailure> {
        self.rights(caller, needs).map(drop)
    }

    /// Like [`check`](Self::check). Returns the rights for what is left to check, unless the caller may do everything.
    pub(crate) fn rights(&self, caller: Option<&Caller>, needs: &[Need]) -> Result<Option<Rights<'_>>, AuthFailure> {
        if !self.is_enabled() || needs.is_empty() {
            return Ok(None);
        }
        let user = match caller {
            None if needs == [Need::Own] => return Ok(None),
            None => return Err(AuthFailure::EmptyUser),
            Some(Caller::Node) => return Ok(None),
            Some(Caller::Certificate(name)) => self.record.users.get(name).ok_or(AuthFailure::Denied)?,
            Some(Caller::Token { name, generation }) => {
                self.logged_in(name, *generation).ok_or(AuthFailure::InvalidToken)?
            }
        };
        if user.roles.contains(ROOT) {
            return Ok(None);
        }
        let rights = Rights { auth: self, user };
        let is_met = |need: &Need| match need {
            Need::Own | Need::Root => false,
            Need::Keys(access, keys) => rights.covers(*access, keys),
            Need::User | Need::Lease(..) | Need::AllLeases | Need::Session(_) => true,
        };
        if needs.iter().all(is_met) { Ok(Some(rights)) } else { Err(AuthFailure::Denied) }
    }

    /// The user, if it still has this generation.
    pub fn logged_in(&self, name: &str, generation: u64) -> Option<&User> {
        self.record.users.get(name).filter(|user| user.generation == generation)
    }
}

impl Rights<'_> {
    /// Where the furthest permission for this key ends. Another may begin there.
    pub(crate) fn end_of(&self, access: Access, key: &[u8]) -> Option<&End> {
        let roles = self.user.roles.iter().filter_map(|role| self.auth.keys.get(role));
        roles.filter_map(|keys| keys[access as usize].end_of(key)).max()
    }

    /// Whether the range lies in the union of the permissions.
    pub(crate) fn covers(&self, access: Access, keys: &KeyRange) -> bool {
        let mut next = &keys.start;
        loop {
            match self.end_of(access, next) {
                None => return false,
                Some(End::Before(end)) if keys.contains(end) => next = end,
                Some(_) => return true,
            }
        }
    }
}

fn require(condition: bool, otherwise: AuthFailure) -> Result<(), AuthFailure> {
    if condition { Ok(()) } else { Err(otherwise) }
}

impl Record {
    fn user(&mut self, name: &str) -> Result<&mut User, AuthFailure> {
        self.users.get_mut(name).ok_or(AuthFailure::UserNotFound)
    }

    fn role(&mut self, name: &str) -> Result<&mut Role, AuthFailure> {
        self.roles.get_mut(name).ok_or(AuthFailure::RoleNotFound)
    }

    /// Refusals come in etcd's order. After one the record is of no use.
    fn apply(&mut self, change: Change, index: u64) -> Result<(), AuthFailure> {
        let (is_enabled, next) = (self.enabled_at.is_some(), self.changes + 1);
        let keep_root = |is_root: bool| require(!(is_enabled && is_root), AuthFailure::InvalidManagement);
        match change {
            Change::Enable => {
                let root = self.users.get(ROOT).ok_or(AuthFailure::NoRootUser)?;
                require(root.roles.contains(ROOT), AuthFailure::NoRootRole)?;
                self.enabled_at.get_or_insert(index);
                // etcd does not count it.
                return Ok(());
            }
            Change::Disable if !is_enabled => return Ok(()),
            Change::Disable => self.enabled_at = None,
            Change::AddUser { user, hash } => {
                require(!user.is_empty(), AuthFailure::EmptyUser)?;
                require(user.len() <= MAX_NAME_BYTES, AuthFailure::TooLarge)?;
                let new = User { hash, generation: next, roles: BTreeSet::new() };
                require(self.users.insert(user, new).is_none(), AuthFailure::UserExists)?;
            }
            Change::DeleteUser { user } => {
                keep_root(user == ROOT)?;
                self.users.remove(&user).ok_or(AuthFailure::UserNotFound)?;
            }
            Change::SetPassword { user, hash } => {
                let user = self.user(&user)?;
                user.hash = user.hash.is_some().then_some(hash);
                user.generation = next;
            }
            Change::GrantRole { user, role } => {
                self.user(&user)?;
                require(role == ROOT || self.roles.contains_key(&role), AuthFailure::RoleNotFound)?;
                let roles = &mut self.user(&user)?.roles;
                if !roles.insert(role) {
                    return Ok(());
                }
                require(roles.len() <= MAX_ROLES, AuthFailure::TooLarge)?;
            }
            Change::RevokeRole { user, role } => {
                keep_root(user == ROOT && role == ROOT)?;
                require(self.user(&user)?.roles.remove(&role), AuthFailure::RoleNotGranted)?;
            }
            Change::AddRole { role } => {
                require(!role.is_empty(), AuthFailure::EmptyRole)?;
                require(role.len() <= MAX_NAME_BYTES, AuthFailure::TooLarge)?;
                require(self.roles.insert(role, Role::new()).is_none(), AuthFailure::RoleExists)?;
            }
            Change::DeleteRole { role } => {
                keep_root(role == ROOT)?;
                self.roles.remove(&role).ok_or(AuthFailure::RoleNotFound)?;
                for user in self.users.values_mut() {
                    user.roles.remove(&role);
                }
            }
            Change::GrantPermission { role, keys, permission } => {
                require(!keys.start.is_empty() && !keys.is_empty(), AuthFailure::InvalidManagement)?;
                require(keys.start.len().max(keys.end.len()) <= MAX_KEY_BYTES + 1, AuthFailure::TooLarge)?;
                self.role(&role)?.insert((keys.start, keys.end), permission);
            }
            Change::RevokePermission { role, keys } => {
                self.role(&role)?.remove(&(keys.start, keys.end)).ok_or(AuthFailure::PermissionNotGranted)?;
            }
        }
        self.changes = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn after(changes: impl IntoIterator<Item = Change>) -> Auth {
        let root = [
            Change::AddUser { user: ROOT.into(), hash: Some(PasswordHash("secret hash".into())) },
            Change::GrantRole { user: ROOT.into(), role: ROOT.into() },
            Change::Enable,
        ];
        root.into_iter().chain(changes).fold(Auth::default(), |auth, change| auth.changed(change, 1).unwrap())
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        let key = |least| prop::collection::vec(0..3u8, least..3).prop_map(Bytes::from);
        (key(1), key(0)).prop_map(|(start, end)| KeyRange { start, end }).prop_filter("empty", |keys| !keys.is_empty())
    }

    proptest! {
        #[test]
        fn a_range_is_allowed_if_each_key_that_it_can_have_is(granted in prop::collection::vec(range(), 0..6), keys in range()) {
            let mut changes = vec![Change::AddUser { user: "u".into(), hash: None }];
            for role in ["0", "1"] {
                changes.extend([Change::AddRole { role: role.into() }, Change::GrantRole { user: "u".into(), role: role.into() }]);
            }
            changes.extend(granted.iter().enumerate().map(|(at, keys)| {
                Change::GrantPermission { role: (at % 2).to_string(), keys: keys.clone(), permission: Permission::Read }
            }));
            let (auth, caller) = (after(changes), Caller::Certificate("u".into()));
            let may = |access| auth.check(Some(&caller), &[Need::Keys(access, keys.clone())]).is_ok();
            // One byte longer than any bound, and with a higher byte.
            let all = (1..=3).flat_map(|length| (0..64u8).map(move |n| [n % 4, n / 4 % 4, n / 16][..length].to_vec()));
            let expected = all.filter(|key| keys.contains(key)).all(|key| granted.iter().any(|it| it.contains(&key)));
            prop_assert_eq!((may(Access::Read), may(Access::Write)), (expected, false));
        }
    }

    #[test]
    fn users_and_roles_have_a_limit_at_which_they_can_still_be_taken_away() {
        let grant = |number: u32| {
            let start = Bytes::from([&number.to_be_bytes()[..], &[1; 4000]].concat());
            let keys = KeyRange { end: [&start[..], &[1]].concat().into(), start };
            Change::GrantPermission { role: "r".into(), keys, permission: Permission::Read }
        };
        let full = after([Change::AddRole { role: "r".into() }].into_iter().chain((0..261).map(grant)));
        assert_eq!(full.changed(grant(261), 2).err(), Some(AuthFailure::TooLarge));
        assert!(full.changed(Change::DeleteRole { role: "r".into() }, 2).is_ok());
        assert_eq!(full.changed(Change::AddRole { role: "r".repeat(257) }, 2).err(), Some(AuthFailure::TooLarge));
    }

    /// etcd's CVE-2021-28235.
    #[test]
    fn debug_output_has_no_hash() {
        let text = format!("{:?}", after([]));
        assert!(text.contains(ROOT) && !text.contains("secret"), "{text}");
    }
}
