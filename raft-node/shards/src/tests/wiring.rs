//! One quick test with real nodes for each wiring: calls of a shard, a move, a `Remote`, and a backup with its restore.

use raft_node_api::protocol::MemberChange;
use raft_node_client::Error;
use raft_node_replica::Call;
use raft_node_runtime::StartError;
use testkit::apps::Notes;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_serves_from_its_creation_to_its_deletion_and_other_calls_are_refused() {
    let cluster = start(2).await;
    let remote = cluster.remote("web").await.unwrap();
    let first = node(&cluster, NodeId(1));
    assert_refused(first.create(SHARD, 3).await, "needs 3 nodes");
    assert_refused(first.create(SHARD, 0).await, "1 to 9 copies");
    assert_refused(first.remove_node(NodeId(1)).await, "cannot remove itself");
    assert_refused(remote.shard(SHARD).submit(1).await, "there is no shard 7");
    for id in [1, 2].map(NodeId) {
        assert_refused(node(&cluster, id).shard(SHARD).query(()).await, "there is no shard 7");
    }

    first.create(SHARD, 2).await.unwrap();
    node(&cluster, NodeId(2)).create(SHARD, 2).await.unwrap();
    assert_refused(first.create(SHARD, 1).await, "with 2 copies");
    assert_eq!(first.shard(SHARD).submit(5).await, Ok(5));
    assert_eq!(node(&cluster, NodeId(2)).shard(SHARD).query(()).await, Ok(5));

    first.delete(SHARD).await.unwrap();
    settled(&cluster).await;
    assert_refused(first.create(SHARD, 2).await, "was deleted");
    assert_refused(first.shard(SHARD).submit(1).await, "was deleted");
    assert_refused(remote.shard(SHARD).query(()).await, "was deleted");

    let started = builder().zone("two words").start().await;
    assert_matches!(started, Err(StartError::Setting(why)) if why.contains("`zone`"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_in_progress_outlasts_the_copy_at_which_it_began() {
    let cluster = start(2).await;
    let first = node(&cluster, NodeId(1));
    let (holders, others) = create(&first, SHARD, 1).await;
    let copy = local_copy(&node(&cluster, holders[0])).await;
    assert_eq!(copy.submit(1).await, Ok(1));
    first.move_copy(SHARD, holders[0], others[0]).await.unwrap();
    copy.stopped().await.unwrap();
    assert_eq!(copy.submit(1).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remote_has_rights_in_each_shard_and_never_writes_the_map() {
    let rights = |_: &str, shard, call: Call<'_, u64, ()>| shard == Some(SHARD) || matches!(call, Call::Query(()));
    let cluster = start_with(2, move |_| builder().serve_clients(rights)).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 1).await.unwrap();
    first.create(ShardId(1), 1).await.unwrap();
    let remote = cluster.remote("web").await.unwrap();
    assert_eq!(remote.shard(SHARD).submit(2).await, Ok(2));
    assert_refused(remote.shard(ShardId(1)).submit(2).await, "may not submit");
    assert_eq!(remote.shard(ShardId(1)).query(()).await, Ok(0));

    let writer = remote.with_types::<Command, (), (), ()>();
    assert_refused(writer.submit(Command::Delete { shard: SHARD }).await, "names none");
    let removal = MemberChange { removed: vec![NodeId(2)], ..MemberChange::default() };
    let outcome = remote.client().change_membership(removal).await;
    assert_matches!(outcome, Err(Error::BadRequest(why)) if why.contains("may not change"));
    assert_eq!(first.placement().await.unwrap().shards.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_restored_by_its_own_application_and_refused_by_another() {
    let dir = tempfile::tempdir().unwrap();
    let former = start_with(1, |_| Shards::builder(|_| Notes::default()).timeout(TIMEOUT)).await;
    node(&former, NodeId(1)).create(SHARD, 1).await.unwrap();
    node(&former, NodeId(1)).back_up(dir.path().join("notes")).await.unwrap();

    let cluster = start(1).await;
    let only = node(&cluster, NodeId(1));
    assert_refused(only.restore(dir.path().join("notes")).await, "this program cannot read");
    only.create(SHARD, 1).await.unwrap();
    assert_eq!(only.shard(SHARD).submit(5).await, Ok(5));
    only.back_up(dir.path().join("counters")).await.unwrap();

    let new = start(1).await;
    let restored = node(&new, NodeId(1));
    restored.restore(dir.path().join("counters")).await.unwrap();
    assert_eq!(restored.shard(SHARD).query(()).await, Ok(5));
}
