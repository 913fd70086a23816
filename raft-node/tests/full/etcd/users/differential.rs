//! The same random changes of users and roles go to etcd and to us, and between them requests that need rights.

use raft_core::NodeId;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use testkit::Cluster;
use testkit::etcd::{User, key};

use crate::oracle::{Oracle, seed};

fn pick(random: &mut SmallRng, choices: &[&'static str]) -> &'static str {
    choices.choose(random).unwrap()
}

/// Some are empty. No single key is next to a range, and no two ranges with one start are granted: etcd 3.5 does not
/// merge the former, and sorts the latter by chance.
fn range(random: &mut SmallRng) -> (String, String) {
    let ranges = [("a", "c"), ("b", "d"), ("c", "e"), ("d", "\0"), ("bb", ""), ("e", "a"), ("", "")];
    let (start, end) = ranges.choose(random).unwrap();
    (key(start), key(end))
}

fn change(random: &mut SmallRng) -> (&'static str, Value) {
    // `app` keeps its token.
    let (user, other) = (pick(random, &["app", "app", "other", "root"]), pick(random, &["other", "root", ""]));
    let role = pick(random, &["a", "a", "b", "b", "root", ""]);
    let (start, end) = range(random);
    let permission = json!({ "permType": random.random_range(0..3), "key": start, "range_end": end });
    match random.random_range(0..18) {
        0 => ("auth/user/add", json!({ "name": other, "options": { "no_password": true } })),
        1 => ("auth/user/delete", json!({ "name": other })),
        2 | 3 if role != "root" => ("auth/user/grant", json!({ "user": user, "role": role })),
        4 => ("auth/user/revoke", json!({ "name": user, "role": role })),
        5 | 6 => ("auth/role/add", json!({ "name": role })),
        7 => ("auth/role/delete", json!({ "role": role })),
        8..=11 => ("auth/role/grant", json!({ "name": role, "perm": permission })),
        12 => ("auth/role/revoke", json!({ "role": role, "key": start, "range_end": end })),
        // Since 3.6 etcd shows the role `root` with the right to all keys, as we do.
        13 if role != "root" => ("auth/role/get", json!({ "role": role })),
        14 => ("auth/user/get", json!({ "name": user })),
        15 => ("auth/status", json!({})),
        _ => (pick(random, &["auth/user/list", "auth/role/list"]), json!({})),
    }
}

fn request(random: &mut SmallRng) -> (&'static str, Value) {
    let starts = ["a", "b", "bb", "c"];
    let (one, end) = (key(pick(random, &starts)), key(pick(random, &["", "", "d", "e", "\0"])));
    let keys = json!({ "key": one, "range_end": end, "prev_kv": random.random::<bool>() });
    match random.random_range(0..6) {
        0 => ("kv/range", keys),
        1 => ("kv/put", keys),
        2 => ("kv/deleterange", keys),
        3 => {
            let put = json!({ "request_put": { "key": key(pick(random, &starts)) } });
            ("kv/txn", json!({ "compare": [{ "key": one }], "failure": [put] }))
        }
        4 => ("auth/role/get", json!({ "role": pick(random, &["a", "b"]) })),
        _ => ("auth/user/get", json!({ "name": pick(random, &["app", "root"]) })),
    }
}

#[tokio::test]
async fn random_users_and_roles_get_the_replies_of_etcd() {
    let seed = seed();
    let ((cluster, our_root), oracle) = (Cluster::start_with_users(3, "").await, Oracle::start());
    oracle.api().ready().await;
    let roots = [our_root, User::secure(oracle.address()).await];
    let apps =
        [User::log_in(cluster.etcd_address(NodeId(1)), "app").await, User::log_in(oracle.address(), "app").await];
    let (mut random, mut allowed) = (SmallRng::seed_from_u64(seed), 0);
    for step in 0..1200 {
        let is_root = step % 2 == 0;
        let ([ours, theirs], (path, request)) =
            if is_root { (&roots, change(&mut random)) } else { (&apps, request(&mut random)) };
        let ours = ours.at(cluster.etcd_address(NodeId(random.random_range(1..=3)))).call(path, request.clone()).await;
        assert_eq!(ours, theirs.call(path, request.clone()).await, "step {step}: {path} {request}");
        allowed += usize::from(!is_root && path.starts_with("kv/") && ours.is_ok());
    }
    assert!(allowed > 0);
}
