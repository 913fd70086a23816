//! The store's check of rights.

mod full;

use bytes::{Bytes, BytesMut};
use raft_node_api::StateMachine as _;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::revisions::{Node, all, delete};
use crate::auth::{AuthChange, Caller, PasswordHash, Permission, ROOT};
use crate::commands::{
    AuthFailure, Command, Compare, Failure, Field, KeyRange, Op, Put, Query, Range, Relation, Response, Txn, decode,
    encode,
};
use crate::{Command as NativeCommand, MAX_SESSIONS, Query as NativeQuery, Reply, auth};

/// Leases with a key that `app` may read and write, only read, only write, and with such a key among others.
const LEASES: [(i64, &[&str]); 4] = [(1, &["a/1", "a/2"]), (2, &["r"]), (3, &["w"]), (-1, &["a/3", "x", "z"])];

fn user(name: &str) -> Caller {
    Caller::Certificate(name.to_owned())
}

fn refusal(reply: &[u8]) -> Option<AuthFailure> {
    match decode::<Response<()>>(reply).ok()?.result {
        Err(Failure::Auth(failure)) => Some(failure),
        _ => None,
    }
}

impl Node {
    fn change(&mut self, change: AuthChange) -> Option<AuthFailure> {
        self.refuses(Some(&Caller::Node), &auth::AuthCommand::Change(change).encode())
    }

    /// The dry run must agree.
    fn refuses(&mut self, caller: Option<&Caller>, command: &[u8]) -> Option<AuthFailure> {
        let command = caller.map_or_else(|| Bytes::copy_from_slice(command), |caller| auth::wrap(caller, command));
        let expected = self.refuses_query(None, &auth::dry_run(&command));
        let refused = refusal(&self.apply(command));
        assert!(expected.is_none() || expected == refused);
        refused
    }

    fn refuses_query(&mut self, caller: Option<&Caller>, query: &[u8]) -> Option<AuthFailure> {
        let query = caller.map_or_else(|| Bytes::copy_from_slice(query), |caller| auth::wrap(caller, query));
        let mut answer = BytesMut::new();
        if !self.store.query_promptly(&query, &mut answer).unwrap() {
            self.store.query(&query, &mut answer).unwrap();
        }
        refusal(&answer)
    }
}

fn grant(keys: KeyRange, permission: Permission) -> AuthChange {
    AuthChange::GrantPermission { role: "app".into(), keys, permission }
}

/// `app` may read and write `a/` and all from `z` on, read `r`, and write `w`. `guest` has no roles.
fn secured() -> Node {
    let mut node = Node::with_history();
    node.upgrade();
    for (lease, keys) in LEASES {
        node.write::<i64>(&Command::Grant { lease, ttl: 100 }).unwrap();
        keys.iter().for_each(|key| node.put(key, lease));
    }
    let users = [ROOT, "app", "guest"]
        .map(|name| AuthChange::AddUser { user: name.into(), hash: Some(PasswordHash("h".into())) });
    let roles = [
        AuthChange::AddRole { role: "app".into() },
        grant(KeyRange::prefix(b"a/"), Permission::ReadWrite),
        grant(KeyRange { start: "z".into(), ..KeyRange::ALL }, Permission::ReadWrite),
        grant(KeyRange::one("r"), Permission::Read),
        grant(KeyRange::one("w"), Permission::Write),
        AuthChange::GrantRole { user: "app".into(), role: "app".into() },
        AuthChange::GrantRole { user: ROOT.into(), role: ROOT.into() },
        AuthChange::Enable,
    ];
    users.into_iter().chain(roles).for_each(|change| assert_eq!(node.change(change), None));
    node
}

/// `app` may do just the first of each pair. Nobody may do either without a user, and root may do both.
fn assert_rights(pairs: &[[Bytes; 2]], refuses: fn(&mut Node, Option<&Caller>, &[u8]) -> Option<AuthFailure>) {
    let mut node = secured();
    for (number, [_, forbidden]) in pairs.iter().enumerate() {
        let before = node.state();
        assert_eq!(refuses(&mut node, Some(&user("app")), forbidden), Some(AuthFailure::Denied), "pair {number}");
        assert_eq!(refuses(&mut node, Some(&user("unknown")), forbidden), Some(AuthFailure::Denied), "pair {number}");
        assert_eq!(refuses(&mut node, None, forbidden), Some(AuthFailure::EmptyUser), "pair {number}");
        assert_eq!(node.state(), before);
    }
    for (number, [allowed, _]) in pairs.iter().enumerate() {
        assert_eq!(refuses(&mut node, None, allowed), Some(AuthFailure::EmptyUser), "pair {number}");
        assert_eq!(refuses(&mut node, Some(&user("app")), allowed), None, "pair {number}");
    }
    pairs.iter().flatten().for_each(|request| assert_eq!(refuses(&mut node, Some(&user(ROOT)), request), None));
}

fn put(key: &'static str) -> Put {
    Put::new(key, "v")
}

fn read(key: &'static str) -> Op {
    Op::Range(Range::of(KeyRange::one(key)))
}

fn compare(key: &'static str) -> Txn {
    Txn { compare: vec![Compare::new(KeyRange::one(key), Field::Version, Relation::Equal, 0)], ..Txn::default() }
}

/// Among these are etcd's CVE-2026-33343, #21681 and #21685.
#[test]
fn a_command_needs_the_rights_of_all_its_parts() {
    let with_previous = |key| Put { with_previous: true, ..put(key) };
    let leased = |lease| Put { lease, ..put("a/new") };
    let delete_and_read = |key| Op::Delete { keys: KeyRange::one(key), with_previous: true };
    let puts = [[put("a/0"), put("r")], ["a/0", "w"].map(with_previous), [1, 2].map(leased), [3, -1].map(leased)];
    let mut ops = vec![
        ["r", "w"].map(read),
        [delete(KeyRange::prefix(b"a/0")), delete(KeyRange::prefix(b"a"))],
        [delete(KeyRange::one("a/0")), delete(KeyRange::one("r"))],
        ["a/0", "w"].map(delete_and_read),
        ["r", "w"].map(|key| Op::Txn(compare(key))),
    ];
    ops.extend(puts.clone().map(|pair| pair.map(Op::Put)));
    let places: [fn(Op) -> Txn; 3] = [
        Txn::of,
        |op| Txn { failure: vec![op], ..Txn::default() },
        |op| all(vec![read("r"), Op::Txn(Txn::of(Op::Txn(Txn::of(op))))]),
    ];
    let mut pairs: Vec<_> = puts.map(|pair| pair.map(Command::Put)).into();
    pairs.extend(
        places.iter().flat_map(|place| ops.iter().map(move |pair| pair.clone().map(|op| Command::Txn(place(op))))),
    );
    let any_user = || Command::Grant { lease: 9, ttl: 9 };
    pairs.extend([
        [Command::Txn(Txn::default()), Command::Txn(compare("w"))],
        [Command::Renew { leases: vec![1, 3, 8] }, Command::Renew { leases: vec![1, 2] }],
        [Command::Revoke { lease: 3 }, Command::Revoke { lease: 2 }],
        [any_user(), Command::Compact { revision: 2 }],
        [any_user(), Command::Bump { by: 2 }],
        [any_user(), Command::Alarm { node: 1, alarm: None }],
    ]);
    let mut pairs: Vec<_> = pairs.iter().map(|pair| pair.each_ref().map(encode)).collect();
    pairs.push([encode(&any_user()), auth::AuthCommand::Change(AuthChange::Enable).encode()]);
    assert_rights(&pairs, Node::refuses);
}

#[test]
fn a_native_command_needs_the_same_rights() {
    let put = |key: &[u8]| NativeCommand::Put { key, value: b"v" }.encode();
    let swap = |key: &[u8]| NativeCommand::Cas { key, expected: 0, value: b"v" }.encode();
    let in_session = |command: Bytes| {
        NativeCommand::InSession { session: 1, serial: 1, first_unanswered: 1, command: &command }.encode()
    };
    let pairs = [
        [put(b"w"), put(b"r")],
        [NativeCommand::Delete { key: b"w" }.encode(), NativeCommand::Delete { key: b"r" }.encode()],
        [swap(b"a/1"), swap(b"r")],
        [NativeCommand::Register.encode(), swap(b"w")],
        [put(b"w"), put(b"r")].map(in_session),
    ];
    assert_rights(&pairs, Node::refuses);
}

/// Among these is etcd's #15815.
#[test]
fn a_query_needs_the_right_to_read_all_that_it_could_show() {
    let slice = |keys| Query::Slice { range: Range { count_only: true, ..Range::of(keys) }, continues: false };
    let from = |start: &'static str| KeyRange { start: start.into(), ..KeyRange::ALL };
    let with_keys = |lease| Query::Lease { lease, with_keys: true };
    let queries = [
        ["r", "w"].map(KeyRange::one).map(slice),
        ["z", "r"].map(from).map(slice),
        ["r", "w"].map(|key| Query::Changes { keys: KeyRange::one(key), from: 2 }),
        ["r", "w"].map(compare).map(Query::Txn),
        ["r", "w"].map(compare).map(Query::ShortTxn),
        ["r", "w"].map(compare).map(|txn| Query::View { txn, wants_counts: true, ticket: 0 }),
        [2, 3].map(with_keys),
        [1, -1].map(with_keys),
        [Query::Lease { lease: 3, with_keys: false }, Query::Leases],
    ];
    let mut pairs: Vec<_> = queries.iter().map(|pair| pair.each_ref().map(encode)).collect();
    let scan = |start: &[u8], end: Option<&[u8]>| {
        NativeQuery::Scan { start, end: end.map(serde_bytes::Bytes::new), limit: 1 }.encode()
    };
    pairs.extend([
        [NativeQuery::Get { key: b"r" }.encode(), NativeQuery::Get { key: b"w" }.encode()],
        [scan(b"a/", Some(b"a0")), scan(b"", Some(b"a0"))],
        [scan(b"z", None), scan(b"r", None)],
    ]);
    assert_rights(&pairs, Node::refuses_query);
}

#[test]
fn only_nodes_and_root_may_do_what_nodes_do() {
    let mut node = secured();
    let login = auth::AuthCommand::LogIn { digest: [0; 32], user: ROOT.into(), generation: 1, time: 0 };
    let member = encode(&Command::Member { node: 1, edit: crate::commands::MemberEdit::Promoted });
    let own = [login.encode(), encode(&Command::Expire { leases: Vec::new() }), crate::Checksum::request(1), member];
    for command in own {
        assert_eq!(node.refuses(Some(&user("app")), &command), Some(AuthFailure::Denied));
        assert_eq!(node.refuses(None, &command), None);
    }
    let changes = encode(&Query::ChangeSlice {
        ranges: vec![KeyRange::ALL],
        from: crate::commands::ChangeId::first_of(2),
        with_previous: false,
    });
    assert_eq!(node.refuses_query(Some(&user("app")), &changes), Some(AuthFailure::Denied));
}

#[test]
fn a_new_password_ends_what_was_begun_with_the_old_one() {
    let (mut node, old) = (secured(), Caller::Token { name: "app".into(), generation: 2 });
    let write = encode(&Command::Put(put("w")));
    let login = auth::AuthCommand::LogIn { digest: [0; 32], user: "app".into(), generation: 2, time: 0 }.encode();
    assert_eq!((node.refuses(Some(&old), &write), node.refuses(None, &login)), (None, None));
    node.change(AuthChange::SetPassword { user: "app".into(), hash: PasswordHash("new".into()) });
    assert_eq!(node.refuses(Some(&old), &write), Some(AuthFailure::InvalidToken));
    assert_eq!(node.refuses(None, &login), Some(AuthFailure::WrongPassword));
}

#[test]
fn a_session_belongs_to_its_user_also_after_many_have_ended() {
    let mut node = secured();
    let register = auth::wrap(&user("app"), &NativeCommand::Register.encode());
    node.log.extend(vec![register.clone(); 2 * MAX_SESSIONS]);
    node.replay(false);
    let Ok(Reply::Registered { session }) = Reply::decode(&node.apply(register)) else { panic!("no session") };
    let snapshot = node.snapshot();
    assert!(snapshot.len() < 60 * MAX_SESSIONS, "{}", snapshot.len());
    let mut node = Node::restored(node.log.clone(), &snapshot);
    for session in [session, session - 1] {
        let end = NativeCommand::EndSession { session }.encode();
        assert_eq!(node.refuses(Some(&user("guest")), &end), Some(AuthFailure::Denied));
        assert_eq!(node.refuses(Some(&user("app")), &end), None);
    }
}

#[test]
fn before_format_4_neither_a_wrapper_nor_a_command_for_users_has_an_effect() {
    let mut node = Node::with_history();
    let add = auth::AuthCommand::Change(AuthChange::AddRole { role: "app".into() }).encode();
    assert_eq!(refusal(&node.apply(add)), Some(AuthFailure::NotUpgraded));
    node.apply(auth::wrap(&Caller::Node, &encode(&Command::Put(put("a")))));
    assert!(node.keys().is_empty() && !node.store.monitor().auth().is_used());
}
