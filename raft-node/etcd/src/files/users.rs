//! Users and roles, from etcd's buckets and into them.

use std::collections::BTreeMap;
use std::io::{Read, Seek};

use bytes::Bytes;
use prost::Message as _;
use raft_node_etcd_proto::authpb::permission::Type;
use raft_node_etcd_proto::authpb::{self, UserAddOptions};
use raft_node_kv::auth::{Auth, PasswordHash, Permission, Role, User};
use raft_node_kv::commands::KeyRange;

use super::bolt::{Pairs, Reader};
use super::error::{Error, damaged};
use super::schema::{self, AUTH, AUTH_ENABLED, AUTH_REVISION, ROLES, USERS};

/// Most bytes of all records. The store's own limit, which is lower, is checked afterwards.
const MAX_BYTES: usize = 8 << 20;

const KINDS: [(Type, Permission); 3] =
    [(Type::Read, Permission::Read), (Type::Write, Permission::Write), (Type::Readwrite, Permission::ReadWrite)];

pub(super) fn read(file: &mut Reader<impl Read + Seek>) -> Result<Auth, Error> {
    let wrong = || damaged("its users and roles cannot be decoded");
    let too_large = || Error::Unfit("its users and roles take more than 2 MiB".to_owned());
    let (mut is_enabled, mut revision) = (false, 0);
    file.walk(AUTH, |key, value| {
        match (&key[..], &value[..]) {
            (AUTH_ENABLED, [state @ (0 | 1)]) => is_enabled = *state == 1,
            (AUTH_REVISION, bytes) => revision = u64::from_be_bytes(bytes.try_into().map_err(|_| wrong())?),
            // Whatever is unclear here must not switch authentication off.
            _ => return Err(wrong()),
        }
        Ok(())
    })?;
    let mut left = MAX_BYTES;
    let mut count = |value: &Bytes| left.checked_sub(value.len()).map(|rest| left = rest).ok_or_else(too_large);
    let (mut users, mut roles) = (BTreeMap::new(), BTreeMap::new());
    file.walk(USERS, |key, value| {
        count(&value)?;
        let user = schema::User::decode(&value[..]).ok().filter(|user| key == user.name).ok_or_else(wrong)?;
        let has_password = !user.options.is_some_and(|options| options.no_password);
        let hash = has_password.then_some(PasswordHash(user.password));
        users.insert(user.name, User { hash, generation: 0, roles: user.roles.into_iter().collect() });
        Ok(())
    })?;
    file.walk(ROLES, |key, value| {
        count(&value)?;
        let role = schema::Role::decode(&value[..]).ok().filter(|role| key == role.name).ok_or_else(wrong)?;
        roles.insert(role.name, permissions(role.permissions).ok_or_else(wrong)?);
        Ok(())
    })?;
    Auth::imported(revision, is_enabled, users, roles).map_err(|_| too_large())
}

/// Older versions of etcd have stored ranges that begin with the empty key, and some that hold no key.
fn permissions(granted: Vec<authpb::Permission>) -> Option<Role> {
    let mut role = Role::new();
    for authpb::Permission { perm_type, key, range_end } in granted {
        let (_, permission) = KINDS.into_iter().find(|(kind, _)| i32::from(*kind) == perm_type)?;
        let start = if key.is_empty() && !range_end.is_empty() { Bytes::from_static(&[0]) } else { key };
        let keys = KeyRange { start, end: range_end };
        if !keys.start.is_empty() && !keys.is_empty() {
            let known = role.entry((keys.start, keys.end)).or_insert(permission);
            if *known != permission {
                *known = Permission::ReadWrite;
            }
        }
    }
    Some(role)
}

/// The entries of each bucket.
pub(super) fn buckets(auth: &Auth) -> [(&'static str, Pairs); 3] {
    let state = vec![
        (AUTH_ENABLED.into(), vec![auth.is_enabled().into()]),
        (AUTH_REVISION.into(), auth.revision().to_be_bytes().into()),
    ];
    let users = auth.users().iter().map(|(name, user)| {
        let record = schema::User {
            name: name.clone(),
            password: user.hash.clone().map_or_default(|hash| hash.0),
            roles: user.roles.iter().cloned().collect(),
            options: Some(UserAddOptions { no_password: user.hash.is_none() }),
        };
        (name.clone().into(), record.encode_to_vec())
    });
    let roles = auth.roles().iter().map(|(name, role)| {
        let permissions = role.iter().filter_map(|((start, end), permission)| {
            let (kind, _) = KINDS.into_iter().find(|(_, own)| own == permission)?;
            Some(authpb::Permission { perm_type: kind.into(), key: start.clone(), range_end: end.clone() })
        });
        let record = schema::Role { name: name.clone(), permissions: permissions.collect() };
        (name.clone().into(), record.encode_to_vec())
    });
    [(AUTH, state), (USERS, users.collect()), (ROLES, roles.collect())]
}
