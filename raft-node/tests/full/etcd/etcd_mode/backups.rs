//! Backups through etcd's API, in both formats, while clients write.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use raft_node_etcd_proto::authpb::UserAddOptions;
use raft_node_etcd_proto::etcdserverpb::auth_client::AuthClient;
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserDeleteRequest, AuthUserListRequest, CompactionRequest, DeleteRangeRequest,
    LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, SnapshotRequest,
};
use raft_node_etcd_proto::mvccpb::KeyValue;
use testkit::etcd::{Api, next, one, put, txn};
use testkit::{Cluster, eventually};
use tokio::sync::watch;

use super::{admit, members, restore, start_alone, start_etcd};

const BACKUPS: usize = 3;
/// Keys that never change. Their values come first in a backup, and are more than the node buffers for a client.
const BALLAST: usize = 8;
/// Writes while the client of a backup does not read. A compaction is among them.
const WRITES_PER_PAUSE: usize = 12;

/// What a store has beside the ballast.
#[derive(Clone, Debug, PartialEq)]
struct State {
    revision: i64,
    keys: Vec<KeyValue>,
    /// The granted time to live of each.
    leases: BTreeMap<i64, i64>,
    users: Vec<String>,
}

async fn state(api: &Api) -> State {
    let range = api.range(RangeRequest { range_end: "l".into(), ..one("k") }).await.unwrap();
    let mut leases = BTreeMap::new();
    for lease in api.lease().lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner().leases {
        let found = api.lease().lease_time_to_live(LeaseTimeToLiveRequest { id: lease.id, keys: false }).await;
        leases.insert(lease.id, found.unwrap().into_inner().granted_ttl);
    }
    let users = AuthClient::new(api.0.clone()).user_list(AuthUserListRequest {}).await.unwrap().into_inner().users;
    State { revision: range.header.unwrap().revision, keys: range.kvs, leases, users }
}

fn ballast(number: usize) -> (String, Vec<u8>) {
    (format!("ballast-{number}"), vec![number as u8; 1_000_000])
}

/// Makes one request that changes the store, whose state is `before`.
async fn write(api: &Api, step: usize, before: &State, dice: &mut Dice) {
    let mut auth = AuthClient::new(api.0.clone());
    let key = format!("k{}", dice.between(0, 9));
    match step % WRITES_PER_PAUSE {
        0 => api.grant(before.revision, 10_000 + before.revision).await,
        2 => {
            let options = Some(UserAddOptions { no_password: true });
            let user = AuthUserAddRequest { name: format!("user-{step:04}"), options, ..Default::default() };
            auth.user_add(user).await.unwrap();
        }
        4 if before.leases.len() > 2 => {
            let id = *before.leases.keys().next().unwrap();
            api.lease().lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
        }
        6 if before.users.len() > 2 => {
            auth.user_delete(AuthUserDeleteRequest { name: before.users[0].clone() }).await.unwrap();
        }
        8 => {
            let range_end = format!("{key}1").into();
            api.kv().delete_range(DeleteRangeRequest { key: key.into(), range_end, prev_kv: false }).await.unwrap();
        }
        10 => drop(api.kv().compact(CompactionRequest { revision: before.revision, physical: true }).await.unwrap()),
        _ => {
            let lease = if dice.chance(1, 2) { *before.leases.keys().next_back().unwrap() } else { 0 };
            // Not in the order of the keys.
            let puts = [2, 0, 1].map(|number| {
                let value = vec![step as u8; [0, 1, 127, 128, 2100, 5000][dice.pick(6)]];
                Op::RequestPut(PutRequest { lease, ..put(&format!("{key}{number}"), value) })
            });
            api.kv().txn(txn(puts)).await.unwrap();
        }
    }
}

/// Takes backups while another client writes. `restored` returns a server that has restored a backup, and its client.
async fn check_backups(address: SocketAddr, data_dir: &Path, restored: impl AsyncFn(Vec<u8>) -> (Api, Cluster)) {
    let api = Api::new(address).ready().await;
    for (key, value) in (0..BALLAST).map(ballast) {
        api.put(&key, value).await.unwrap();
    }
    let (states, mut seen) = watch::channel(vec![state(&api).await]);
    let writing = async {
        let mut dice = Dice::new(1, 1);
        for step in (0..).take_while(|_| !states.is_closed()) {
            let before = states.borrow()[step].clone();
            write(&api, step, &before, &mut dice).await;
            let after = state(&api).await;
            states.send_modify(|states| states.push(after));
        }
    };
    let saving = async move {
        let mut backups = Vec::new();
        seen.wait_for(|states| states.len() > 3 * WRITES_PER_PAUSE).await.unwrap();
        for _ in 0..BACKUPS {
            let acknowledged = seen.borrow().len() - 1;
            let mut pieces = Api::with_window(address, 1 << 16)
                .maintenance()
                .snapshot(SnapshotRequest {})
                .await
                .unwrap()
                .into_inner();
            let mut piece = next(&mut pieces).await;
            // One more write may have been applied, whose state is not listed yet.
            let latest = seen.borrow().len();
            seen.wait_for(|states| states.len() > latest + WRITES_PER_PAUSE).await.unwrap();
            let mut bytes = piece.blob.to_vec();
            while piece.remaining_bytes > 0 {
                piece = next(&mut pieces).await;
                bytes.extend_from_slice(&piece.blob);
            }
            assert!(pieces.message().await.unwrap().is_none());
            backups.push((acknowledged..=latest, bytes));
        }
        backups
    };
    let ((), backups) = tokio::join!(writing, saving);
    assert_eq!(fs::read_dir(data_dir.join("snapshots")).unwrap().count(), 0, "a backup leaves no file");
    for (possible, bytes) in backups {
        let (copy, _server) = restored(bytes).await;
        let found = state(&copy).await;
        assert!(states.borrow()[possible.clone()].contains(&found), "{} is none of {possible:?}", found.revision);
        assert!(!found.keys.is_empty() && !found.leases.is_empty() && !found.users.is_empty());
        for (key, value) in (0..BALLAST).map(ballast) {
            assert!(copy.get(&key).await.unwrap().value == value);
        }
    }
}

#[tokio::test]
async fn each_backup_for_etcd_under_writes_and_compactions_equals_the_store_at_its_revision() {
    let (mut cluster, [member]) = members();
    start_alone(&mut cluster, member, "").await;
    let in_etcd = async |bytes| {
        let (mut cluster, [copy]) = members();
        fs::write(cluster.path("saved.db"), bytes).unwrap();
        restore(&cluster, "saved.db", copy, &[copy]);
        start_etcd(&mut cluster, copy, "").await;
        (copy.api(), cluster)
    };
    check_backups(member.client, &member.dir(&cluster).join("member"), in_etcd).await;
}

#[tokio::test]
async fn each_backup_in_our_format_under_writes_and_compactions_equals_the_store_at_its_revision() {
    let source = Cluster::start_with_etcd(1, "").await;
    let in_ours = async |bytes| {
        let mut copy = Cluster::prepare_for_etcd(1);
        fs::write(copy.path("saved"), bytes).unwrap();
        copy.run("restore --config node-1.toml saved --bump-revision 0").assert_code(0);
        copy.spawn_with_etcd(NodeId(1), "");
        (copy.api(NodeId(1)).ready().await, copy)
    };
    check_backups(source.etcd_address(NodeId(1)), &source.file(NodeId(1), "data"), in_ours).await;
    let recorded = || source.log(NodeId(1)).matches("audit: backup started").count();
    eventually("each backup has one audit line", async || recorded() == BACKUPS).await;
}

#[tokio::test]
async fn a_restore_writes_no_snapshot_file_and_a_new_member_still_gets_the_data() {
    let (mut cluster, [old, restored, new]) = members();
    start_alone(&mut cluster, old, "").await;
    old.put("kept").await;
    old.ctl(&cluster, "snapshot save old.db").await;
    restore(&cluster, "old.db", restored, &[restored]);
    cluster.start_member(restored, "").await;
    assert_eq!(fs::read_dir(restored.dir(&cluster).join("member/snapshots")).unwrap().count(), 0);
    admit(&mut cluster, restored, new).await;
    assert!(new.has("kept").await);
}

#[tokio::test]
async fn the_directory_of_a_stopped_member_gives_a_snapshot_that_etcd_restores() {
    let (mut cluster, [one, two, copy]) = members();
    cluster.start_members(&[one, two]).await;
    one.put("kept").await;
    cluster.run("backup --stale --data-dir m1 saved.db").assert_says(1, "stop it first");
    cluster.kill(one.node);
    cluster.kill(two.node);
    cluster.run("backup --data-dir m1 saved.db").assert_says(1, "--stale");
    cluster.run("backup --stale --data-dir m1/member --format native saved").assert_says(0, "1 keys");
    cluster.run("backup --stale --data-dir m1 saved.db").assert_says(0, "1 keys");
    restore(&cluster, "saved.db", copy, &[copy]);
    start_etcd(&mut cluster, copy, "").await;
    assert!(copy.has("kept").await);
}
