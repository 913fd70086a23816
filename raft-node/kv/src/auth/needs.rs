//! What each command and query needs of its caller. No `match` here has a default arm, so a new one needs a rule.

use bytes::Bytes;

use super::{AuthCommand, is_marked};
use crate::commands::{KeyRange, MemberEdit, Op, Put, Txn};
use crate::{Command as NativeCommand, Query as NativeQuery, commands};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAccess {
    Read,
    Write,
}

/// All but [`Own`](Self::Own) need a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// Nodes ask this bare, and no port passes it on without a caller. A client needs the role `root`.
    Own,
    Root,
    User,
    Keys(KeyAccess, KeyRange),
    /// All keys of this lease. Only the store can tell.
    Lease(KeyAccess, i64),
    /// To read the keys of all leases. Only the store can tell.
    AllLeases,
    /// That the session is not another user's. Only the store can tell.
    Session(u64),
}

/// For a command without its wrapper. One that cannot be decoded needs nothing, since it does nothing.
pub fn needs_of_command(command: &[u8]) -> Vec<Need> {
    let mut needs = Vec::new();
    if is_marked(command) {
        needs.extend(AuthCommand::decode(command).map(|command| match command {
            AuthCommand::Change(_) => Need::Root,
            AuthCommand::LogIn { .. } => Need::Own,
        }));
    } else if let Ok(command) = commands::decode(command) {
        add_history(&mut needs, &command);
    } else if let Ok(command) = NativeCommand::decode(command) {
        add_native(&mut needs, command);
    }
    needs
}

/// Like [`needs_of_command`], for a command that is decoded already.
pub(crate) fn needs_of_history(command: &commands::Command) -> Vec<Need> {
    let mut needs = Vec::new();
    add_history(&mut needs, command);
    needs
}

fn add_history(needs: &mut Vec<Need>, command: &commands::Command) {
    use commands::Command;
    match command {
        Command::Put(put) => add_put(needs, put),
        Command::Txn(txn) => add_txn(needs, txn),
        Command::Grant { .. } => needs.push(Need::User),
        Command::Revoke { lease } => needs.push(Need::Lease(KeyAccess::Write, *lease)),
        Command::Renew { leases } => {
            needs.push(Need::User);
            needs.extend(leases.iter().map(|lease| Need::Lease(KeyAccess::Write, *lease)));
        }
        Command::Compact { .. } | Command::CompactAll | Command::Bump { .. } | Command::Alarm { .. } => {
            needs.push(Need::Root);
        }
        Command::Member { edit: MemberEdit::Add { .. } | MemberEdit::Move { .. }, .. } => needs.push(Need::Root),
        Command::Member { edit: MemberEdit::Announce { .. } | MemberEdit::Promoted, .. }
        | Command::Prepare
        | Command::Enable { .. }
        | Command::Expire { .. }
        | Command::Publish { .. }
        | Command::PrepareUpgrade
        | Command::Upgrade { .. }
        | Command::SetClusterId { .. }
        | Command::EnterFormat5
        | Command::Raise { .. }
        | Command::QuotaAlarm { .. } => needs.push(Need::Own),
    }
}

fn add_put(needs: &mut Vec<Need>, put: &Put) {
    needs.push(Need::Keys(KeyAccess::Write, KeyRange::one(put.key.clone())));
    if put.with_previous {
        needs.push(Need::Keys(KeyAccess::Read, KeyRange::one(put.key.clone())));
    }
    if put.lease != 0 {
        needs.push(Need::Lease(KeyAccess::Write, put.lease));
    }
}

/// Both branches count, whichever is taken.
fn add_txn(needs: &mut Vec<Need>, txn: &Txn) {
    needs.push(Need::User);
    needs.extend(txn.compare.iter().map(|compare| Need::Keys(KeyAccess::Read, compare.keys.clone())));
    for op in txn.ops() {
        match op {
            Op::Range(range) => needs.push(Need::Keys(KeyAccess::Read, range.keys.clone())),
            Op::Put(put) => add_put(needs, put),
            Op::Delete { keys, with_previous } => {
                needs.push(Need::Keys(KeyAccess::Write, keys.clone()));
                needs.extend(with_previous.then(|| Need::Keys(KeyAccess::Read, keys.clone())));
            }
            Op::Txn(nested) => add_txn(needs, nested),
        }
    }
}

fn one(access: KeyAccess, key: &[u8]) -> Need {
    Need::Keys(access, KeyRange::one(Bytes::copy_from_slice(key)))
}

fn add_native(needs: &mut Vec<Need>, command: NativeCommand<'_>) {
    use NativeCommand as Command;
    match command {
        Command::Put { key, .. } | Command::Delete { key } => needs.push(one(KeyAccess::Write, key)),
        Command::Cas { key, .. } => needs.extend([one(KeyAccess::Read, key), one(KeyAccess::Write, key)]),
        Command::Register => needs.push(Need::User),
        Command::EndSession { session: commands::FIRST_CHECKSUM_SESSION.. } => needs.push(Need::Own),
        Command::EndSession { session } => needs.push(Need::Session(session)),
        Command::InSession { session, command, .. } => {
            needs.push(Need::Session(session));
            if let Ok(command) = Command::decode_inner(command) {
                add_native(needs, command);
            }
        }
    }
}

/// For a query without its wrapper. One that cannot be decoded needs nothing, since it learns nothing.
pub fn needs_of_query(query: &[u8]) -> Vec<Need> {
    use commands::Query;
    let mut needs = Vec::new();
    if let Ok(query) = commands::decode(query) {
        match query {
            // Like a node's status.
            Query::State | Query::Upgrade => {}
            Query::Slice { range: commands::Range { keys, .. }, .. } | Query::Changes { keys, .. } => {
                needs.push(Need::Keys(KeyAccess::Read, keys));
            }
            Query::Txn(txn) | Query::ShortTxn(txn) | Query::View { txn, .. } => add_txn(&mut needs, &txn),
            Query::Lease { lease, with_keys: true } => needs.push(Need::Lease(KeyAccess::Read, lease)),
            Query::Lease { with_keys: false, .. } => needs.push(Need::User),
            Query::Leases => needs.push(Need::AllLeases),
            Query::Cost { .. } | Query::ChangeSlice { .. } | Query::Members => {
                needs.push(Need::Own);
            }
        }
    } else if let Ok(query) = NativeQuery::decode(query) {
        needs.push(match query {
            NativeQuery::Get { key } => one(KeyAccess::Read, key),
            NativeQuery::Scan { start, end, .. } => {
                let or_open = |bound: &[u8]| Bytes::copy_from_slice(if bound.is_empty() { &[0] } else { bound });
                Need::Keys(
                    KeyAccess::Read,
                    KeyRange { start: or_open(start), end: or_open(end.map_or(&[], |end| end)) },
                )
            }
        });
    }
    needs
}
