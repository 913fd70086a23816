//! Which client may make which call.

use std::path::Path;

use raft_node_api::protocol::BackupPiece;
use raft_node_client::Error;
use raft_node_replica::{Admin, Call, VerifyError};

use super::*;

/// Makes every call that names [`SHARD`], or moves its data.
async fn calls_with_shard(admin: &ShardsAdmin, backup: &Path) -> Vec<Result<(), ReplicaError>> {
    let (one, new) = (NodeId(1), backup.with_extension("new"));
    let verified = admin.verify(SHARD).await.map(drop).map_err(|error| match error {
        VerifyError::Replica(error) => error,
        other => panic!("{other}"),
    });
    let outcomes = vec![
        verified,
        admin.create(SHARD, 1).await,
        admin.delete(SHARD).await,
        admin.move_copy(SHARD, one, NodeId(2)).await,
        admin.repair_copy(one, SHARD).await,
        admin.best_copy(SHARD).await.map(drop),
        admin.recover(one, SHARD, 1).await,
        admin.recover_from_older_copy(one, SHARD, 1).await,
        admin.begin_empty(SHARD, 1).await,
        admin.discard_older_copies(one, SHARD).await,
        admin.back_up(&new).await.map(drop),
        admin.back_up_except(&new, [ShardId(1)]).await.map(drop),
        admin.back_up_local_copies(one, &new, [SHARD]).await.map(drop),
        admin.restore(backup).await.map(drop),
        admin.restore_with_copies(backup, 1).await.map(drop),
        admin.restore_shard(backup, SHARD, 1).await,
    ];
    assert!(!new.exists() && !new.with_added_extension("part").exists());
    outcomes
}

async fn calls_without_shard(admin: &ShardsAdmin, address: &str) -> Vec<Result<(), ReplicaError>> {
    let (one, two) = (NodeId(1), NodeId(2));
    vec![
        admin.placement().await.map(drop),
        admin.troubles(one).await.map(drop),
        admin.local_shards(one).await.map(drop),
        admin.drain(one).await,
        admin.undrain(one).await,
        admin.balance().await,
        admin.add_node(two, address).await,
        admin.replace_node(two, two, address).await,
        admin.remove_node(two).await,
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn each_call_is_denied_unless_the_home_group_and_its_shard_allow_it() {
    fn with_closure() -> ShardsBuilder<Counter> {
        plain().serve_clients(|name, shard, call| match name {
            "web" => shard.is_some(),
            "home" => shard.is_none(),
            "observer" => matches!(call, Call::Admin(Admin::Inspect)),
            _ => false,
        })
    }
    for has_closure in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let backup = dir.path().join("backup");
        let mut cluster = start_with(1, move |_| if has_closure { with_closure() } else { plain() }).await;
        let (_, spare) = cluster.start_spare().await.unwrap();
        let only = node(&cluster, NodeId(1));
        only.create(SHARD, 1).await.unwrap();
        only.back_up(&backup).await.unwrap();
        let before = only.placement().await.unwrap();

        let web = connect(&cluster, "web", TIMEOUT).await;
        let mut outcomes = calls_with_shard(&web.admin(), &backup).await;
        outcomes.extend(calls_without_shard(&web.admin(), &spare).await);
        outcomes.extend(calls_with_shard(&connect(&cluster, "home", TIMEOUT).await.admin(), &backup).await);
        outcomes.into_iter().for_each(|outcome| assert_refused(outcome, "may not"));
        for client in [web.client(), web.shard(SHARD).client()] {
            let piece = client.backup_piece(NodeId(1), BackupPiece::first(1, true), TIMEOUT).await;
            assert_matches!(piece, Err(Error::BadRequest(_)));
        }

        let allowed = connect(&cluster, if has_closure { "observer" } else { "admin" }, TIMEOUT).await;
        assert_eq!(allowed.admin().placement().await, Ok(before));
    }
}
