//! The users and roles, how commands change them, and what they allow.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

use super::{AuthChange, Caller, KeyAccess, Need, PasswordHash, Permission};
use crate::commands::{AuthFailure, End, KeyRange, KeySet};
use crate::{MAX_KEY_BYTES, commands};

/// The user that must exist while authentication is on, and the role that may do everything.
pub const ROOT: &str = "root";

/// Most bytes of all users and roles. They are one record, which a flush writes anew after any change.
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

/// Users or roles by their names. A copy shares all entries with the original, and a change copies only a path to one.
pub type ByName<T> = RedBlackTreeMapSync<String, T>;

/// What is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct AuthRecord {
    /// Changes so far.
    changes: u64,
    /// The index of the entry since which authentication is on.
    enabled_at: Option<u64>,
    users: ByName<User>,
    roles: ByName<Role>,
}

/// The users and roles at one entry.
#[derive(Clone, Debug, Default)]
pub struct Auth {
    record: AuthRecord,
    /// For each role, the keys for each [`KeyAccess`].
    keys: ByName<[KeySet; 2]>,
    /// Each role that is granted, with the user who has it.
    grants: RedBlackTreeSetSync<(String, String)>,
    /// Encoded bytes of all users and roles with their names.
    entry_bytes: usize,
}

/// What a user without the role `root` may do.
pub(crate) struct Rights<'a> {
    auth: &'a Auth,
    user: &'a User,
}

impl Auth {
    fn of(record: AuthRecord) -> Auth {
        let AuthRecord { changes, enabled_at, users, roles } = record;
        let mut auth = Auth { record: AuthRecord { changes, enabled_at, ..AuthRecord::default() }, ..Auth::default() };
        for (name, user) in &users {
            auth.put_user(name.clone(), user.clone());
        }
        for (name, role) in &roles {
            auth.put_role(name.clone(), role.clone());
        }
        auth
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
        let auth = Auth::of(AuthRecord {
            changes,
            enabled_at: is_enabled.then_some(0),
            users: users.into_iter().collect(),
            roles: roles.into_iter().collect(),
        });
        require(auth.bytes() <= MAX_BYTES, AuthFailure::TooLarge)?;
        Ok(auth)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Auth> {
        commands::decode(bytes).ok().filter(|record: &AuthRecord| record.changes < 1 << 62).map(Auth::of)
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

    pub fn users(&self) -> &ByName<User> {
        &self.record.users
    }

    pub fn roles(&self) -> &ByName<Role> {
        &self.record.roles
    }

    /// The state after a change by the entry with this index.
    pub(crate) fn changed(&self, change: AuthChange, index: u64) -> Result<Auth, AuthFailure> {
        let mut changed = self.clone();
        changed.apply(change, index)?;
        // Beside the limit, there is room to switch authentication on and off, and to take something away.
        let is_switch = changed.record.enabled_at != self.record.enabled_at;
        if changed.bytes() > MAX_BYTES.max(self.bytes()) && !is_switch {
            return Err(AuthFailure::TooLarge);
        }
        Ok(changed)
    }

    /// The exact length of the encoded record. Every version must refuse the same changes as too large.
    fn bytes(&self) -> usize {
        let AuthRecord { changes, enabled_at, users, roles } = &self.record;
        encoded_bytes(&(changes, enabled_at, users.size(), roles.size())) + self.entry_bytes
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
    pub(crate) fn end_of(&self, access: KeyAccess, key: &[u8]) -> Option<&End> {
        let roles = self.user.roles.iter().filter_map(|role| self.auth.keys.get(role));
        roles.filter_map(|keys| keys[access as usize].end_of(key)).max()
    }

    /// Whether the range lies in the union of the permissions.
    pub(crate) fn covers(&self, access: KeyAccess, keys: &KeyRange) -> bool {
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

fn encoded_bytes(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).expect("these types can be serialized")
}

/// The keys of a role's permissions, except those of this kind.
fn keys_without(role: &Role, other: Permission) -> KeySet {
    let mut keys = KeySet::default();
    for ((start, end), _) in role.iter().filter(|(_, permission)| **permission != other) {
        keys.insert(&KeyRange { start: start.clone(), end: end.clone() });
    }
    keys
}

/// A user or a role is changed by taking it out and putting it back, which keeps the other fields in step with the record.
impl Auth {
    fn take_user(&mut self, name: &str) -> Result<User, AuthFailure> {
        let user = self.record.users.get(name).ok_or(AuthFailure::UserNotFound)?.clone();
        self.record.users.remove_mut(name);
        self.entry_bytes -= encoded_bytes(&(name, &user));
        for role in &user.roles {
            self.grants.remove_mut(&(role.clone(), name.to_owned()));
        }
        Ok(user)
    }

    /// There must be no user of this name.
    fn put_user(&mut self, name: String, user: User) {
        self.entry_bytes += encoded_bytes(&(&name, &user));
        for role in &user.roles {
            self.grants.insert_mut((role.clone(), name.clone()));
        }
        self.record.users.insert_mut(name, user);
    }

    fn take_role(&mut self, name: &str) -> Result<Role, AuthFailure> {
        let role = self.record.roles.get(name).ok_or(AuthFailure::RoleNotFound)?.clone();
        self.record.roles.remove_mut(name);
        self.entry_bytes -= encoded_bytes(&(name, &role));
        self.keys.remove_mut(name);
        Ok(role)
    }

    /// There must be no role of this name.
    fn put_role(&mut self, name: String, role: Role) {
        self.entry_bytes += encoded_bytes(&(&name, &role));
        let keys = [keys_without(&role, Permission::Write), keys_without(&role, Permission::Read)];
        self.keys.insert_mut(name.clone(), keys);
        self.record.roles.insert_mut(name, role);
    }

    fn users_with(&self, role: &str) -> Vec<String> {
        let grants = self.grants.range((role.to_owned(), String::new())..);
        grants.take_while(|(granted, _)| granted == role).map(|(_, user)| user.clone()).collect()
    }

    /// Refusals come in etcd's order. After one the state is of no use.
    fn apply(&mut self, change: AuthChange, index: u64) -> Result<(), AuthFailure> {
        let is_enabled = self.is_enabled();
        let next = self.record.changes + 1;
        let keep_root = |is_root: bool| require(!(is_enabled && is_root), AuthFailure::InvalidManagement);
        match change {
            AuthChange::Enable => {
                let root = self.record.users.get(ROOT).ok_or(AuthFailure::NoRootUser)?;
                require(root.roles.contains(ROOT), AuthFailure::NoRootRole)?;
                self.record.enabled_at.get_or_insert(index);
                // etcd does not count it.
                return Ok(());
            }
            AuthChange::Disable if !is_enabled => return Ok(()),
            AuthChange::Disable => self.record.enabled_at = None,
            AuthChange::AddUser { user: name, hash } => {
                require(!name.is_empty(), AuthFailure::EmptyUser)?;
                require(name.len() <= MAX_NAME_BYTES, AuthFailure::TooLarge)?;
                require(!self.record.users.contains_key(&name), AuthFailure::UserExists)?;
                self.put_user(name, User { hash, generation: next, roles: BTreeSet::new() });
            }
            AuthChange::DeleteUser { user: name } => {
                keep_root(name == ROOT)?;
                self.take_user(&name)?;
            }
            AuthChange::SetPassword { user: name, hash } => {
                let mut user = self.take_user(&name)?;
                user.hash = user.hash.is_some().then_some(hash);
                user.generation = next;
                self.put_user(name, user);
            }
            AuthChange::GrantRole { user: name, role } => {
                let mut user = self.take_user(&name)?;
                require(role == ROOT || self.record.roles.contains_key(&role), AuthFailure::RoleNotFound)?;
                let is_new = user.roles.insert(role);
                require(!is_new || user.roles.len() <= MAX_ROLES, AuthFailure::TooLarge)?;
                self.put_user(name, user);
                if !is_new {
                    return Ok(());
                }
            }
            AuthChange::RevokeRole { user: name, role } => {
                keep_root(name == ROOT && role == ROOT)?;
                let mut user = self.take_user(&name)?;
                require(user.roles.remove(&role), AuthFailure::RoleNotGranted)?;
                self.put_user(name, user);
            }
            AuthChange::AddRole { role: name } => {
                require(!name.is_empty(), AuthFailure::EmptyRole)?;
                require(name.len() <= MAX_NAME_BYTES, AuthFailure::TooLarge)?;
                require(!self.record.roles.contains_key(&name), AuthFailure::RoleExists)?;
                self.put_role(name, Role::new());
            }
            AuthChange::DeleteRole { role } => {
                keep_root(role == ROOT)?;
                self.take_role(&role)?;
                for name in self.users_with(&role) {
                    let mut user = self.take_user(&name)?;
                    user.roles.remove(&role);
                    self.put_user(name, user);
                }
            }
            AuthChange::GrantPermission { role: name, keys, permission } => {
                require(!keys.start.is_empty() && !keys.is_empty(), AuthFailure::InvalidManagement)?;
                require(keys.start.len().max(keys.end.len()) <= MAX_KEY_BYTES + 1, AuthFailure::TooLarge)?;
                let mut role = self.take_role(&name)?;
                role.insert((keys.start, keys.end), permission);
                self.put_role(name, role);
            }
            AuthChange::RevokePermission { role: name, keys } => {
                let mut role = self.take_role(&name)?;
                role.remove(&(keys.start, keys.end)).ok_or(AuthFailure::PermissionNotGranted)?;
                self.put_role(name, role);
            }
        }
        self.record.changes = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn after(changes: impl IntoIterator<Item = AuthChange>) -> Auth {
        let root = [
            AuthChange::AddUser { user: ROOT.into(), hash: Some(PasswordHash("secret hash".into())) },
            AuthChange::GrantRole { user: ROOT.into(), role: ROOT.into() },
            AuthChange::Enable,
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
            let mut changes = vec![AuthChange::AddUser { user: "u".into(), hash: None }];
            for role in ["0", "1"] {
                changes.extend([AuthChange::AddRole { role: role.into() }, AuthChange::GrantRole { user: "u".into(), role: role.into() }]);
            }
            changes.extend(granted.iter().enumerate().map(|(at, keys)| {
                AuthChange::GrantPermission { role: (at % 2).to_string(), keys: keys.clone(), permission: Permission::Read }
            }));
            let (auth, caller) = (after(changes), Caller::Certificate("u".into()));
            let may = |access| auth.check(Some(&caller), &[Need::Keys(access, keys.clone())]).is_ok();
            // One byte longer than any bound, and with a higher byte.
            let all = (1..=3).flat_map(|length| (0..64u8).map(move |n| [n % 4, n / 4 % 4, n / 16][..length].to_vec()));
            let expected = all.filter(|key| keys.contains(key)).all(|key| granted.iter().any(|it| it.contains(&key)));
            prop_assert_eq!((may(KeyAccess::Read), may(KeyAccess::Write)), (expected, false));
        }
    }

    fn change() -> impl Strategy<Value = AuthChange> {
        (0..10, "[a-c]", "[x-z]", range()).prop_map(|(kind, user, role, keys)| match kind {
            0 => AuthChange::AddUser { user, hash: Some(PasswordHash("first".into())) },
            1 => AuthChange::DeleteUser { user },
            2 => AuthChange::SetPassword { user, hash: PasswordHash(role) },
            3 | 4 => AuthChange::GrantRole { user, role },
            5 => AuthChange::RevokeRole { user, role },
            6 => AuthChange::AddRole { role },
            7 => AuthChange::DeleteRole { role },
            8 => AuthChange::GrantPermission { role, keys, permission: Permission::Read },
            _ => AuthChange::RevokePermission { role, keys },
        })
    }

    proptest! {
        #[test]
        fn changes_leave_the_same_state_as_decoding_its_record(changes in prop::collection::vec(change(), 0..60)) {
            let mut auth = after([]);
            for change in changes {
                auth = auth.changed(change, 2).unwrap_or(auth);
                prop_assert_eq!(1 + auth.bytes(), auth.encode().len());
                let mut granted = auth.users().values().flat_map(|user| &user.roles);
                prop_assert!(granted.all(|role| role == ROOT || auth.roles().contains_key(role)));
            }
            prop_assert_eq!(described(&auth), described(&Auth::decode(&auth.encode()).unwrap()));
        }
    }

    /// All of a state, without the shape of its trees.
    fn described(auth: &Auth) -> String {
        format!("{:?} {:?} {:?}", auth.encode(), Vec::from_iter(&auth.keys), Vec::from_iter(&auth.grants))
    }

    /// Stores and snapshots hold these bytes, and checksums cover them.
    #[test]
    fn the_encoding_is_fixed() {
        let auth = after([
            AuthChange::AddUser { user: "a".into(), hash: None },
            AuthChange::AddRole { role: "r".into() },
            AuthChange::GrantPermission {
                role: "r".into(),
                keys: KeyRange::one("k"),
                permission: Permission::ReadWrite,
            },
        ]);
        let users = b"\x02\x01a\x00\x03\x00\x04root\x01\x0bsecret hash\x01\x01\x04root";
        assert_eq!(auth.encode(), [&b"\x40\x05\x01\x01"[..], users, b"\x01\x01r\x01\x01k\x00\x02"].concat());
    }

    #[test]
    fn a_change_copies_no_other_user_or_role() {
        let before = after(["a", "b"].map(|role| AuthChange::AddRole { role: role.into() }));
        let changed = before.changed(AuthChange::DeleteRole { role: "a".into() }, 2).unwrap();
        assert!(std::ptr::eq(&raw const before.users()[ROOT], &raw const changed.users()[ROOT]));
        assert!(std::ptr::eq(&raw const before.roles()["b"], &raw const changed.roles()["b"]));
        assert!(std::ptr::eq(&raw const before.keys["b"], &raw const changed.keys["b"]));
    }

    #[test]
    fn users_and_roles_have_a_limit_at_which_they_can_still_be_taken_away() {
        let grant = |number: u32| {
            let start = Bytes::from([&number.to_be_bytes()[..], &[1; 4000]].concat());
            let keys = KeyRange { end: [&start[..], &[1]].concat().into(), start };
            AuthChange::GrantPermission { role: "r".into(), keys, permission: Permission::Read }
        };
        let full = after([AuthChange::AddRole { role: "r".into() }].into_iter().chain((0..261).map(grant)));
        assert_eq!(full.changed(grant(261), 2).err(), Some(AuthFailure::TooLarge));
        assert!(full.changed(AuthChange::DeleteRole { role: "r".into() }, 2).is_ok());
        assert_eq!(full.changed(AuthChange::AddRole { role: "r".repeat(257) }, 2).err(), Some(AuthFailure::TooLarge));
    }

    /// etcd's CVE-2021-28235.
    #[test]
    fn debug_output_has_no_hash() {
        let text = format!("{:?}", after([]));
        assert!(text.contains(ROOT) && !text.contains("secret"), "{text}");
    }
}
