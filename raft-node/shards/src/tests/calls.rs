//! Refusals, rights, the agreed time, and the leaders' tasks.

use raft_node_api::protocol::MemberChange;
use raft_node_replica::Call;

use super::*;
use crate::map::Command;

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_cannot_work_are_refused_with_their_cause() {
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
    first.delete(SHARD).await.unwrap();
    settled(&cluster).await;
    assert_refused(first.create(SHARD, 2).await, "was deleted");
    assert_refused(first.shard(SHARD).submit(1).await, "was deleted");
    assert_refused(remote.shard(SHARD).query(()).await, "was deleted");

    let started = builder().zone("two words").start().await;
    assert!(started.unwrap_err().to_string().contains("`zone` must be"));
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_see_the_shard_and_no_client_writes_the_map() {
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
    assert!(remote.client().change_membership(removal).await.unwrap_err().to_string().contains("may not change"));
    assert_eq!(first.placement().await.unwrap().shards.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_only_admin_administers_the_home_group_and_the_shards() {
    let cluster = start_with(1, |_| Shards::builder(|_| Counter::default()).timeout(TIMEOUT)).await;
    let first = node(&cluster, NodeId(1));
    create(&first, SHARD, 1).await;
    first.shard(SHARD).submit(1).await.unwrap();
    let web = cluster.remote("web").await.unwrap().client();
    let admin = cluster.remote("admin").await.unwrap().client();
    for group in [raft_core::GroupId::FIRST, first.local(SHARD).unwrap().raft().group()] {
        until(async || admin.group(group).snapshot(NodeId(1), TIMEOUT).await.is_ok()).await;
        let refusal = web.group(group).snapshot(NodeId(1), TIMEOUT).await;
        assert!(matches!(refusal, Err(raft_node_client::Error::BadRequest(_))), "{refusal:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stream_of_changes_follows_a_shard() {
    let cluster = start_with(2, |_| builder().keep_changes(1 << 20)).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    let first = node(&cluster, holders[0]);
    let shard = first.shard(SHARD);
    let mut changes = shard.changes_after(shard.query_with_index(()).await.unwrap().0);
    let (index, _) = shard.submit_with_index(1).await.unwrap();
    assert_eq!(changes.next().await.unwrap().index, index);
    first.move_copy(SHARD, holders[0], others[0]).await.unwrap();
    let (index, _) = shard.submit_with_index(2).await.unwrap();
    assert_eq!(changes.next().await.unwrap().index, index);
}

/// Has the agreed time of its last entry.
#[derive(Default, Serialize, Deserialize)]
struct Clock(Duration);

impl App for Clock {
    type Command = ();
    type Reply = Duration;
    const USES_TIME: bool = true;

    fn apply(&mut self, (): ()) -> Duration {
        self.0
    }

    fn advance_time(&mut self, now: Duration) {
        self.0 = now;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_and_the_leaders_task_move_with_a_shard() {
    let mut cluster = start_with(2, |_| Shards::builder(|_| Clock::default()).timeout(TIMEOUT)).await;
    let (told, mut tasks) = tokio::sync::mpsc::unbounded_channel();
    for id in [1, 2].map(NodeId) {
        let told = told.clone();
        tokio::spawn(node(&cluster, id).while_leading(move |shard, leadership| {
            let told = told.clone();
            async move { leadership.submit(()).await.map(|_| _ = told.send((shard, id))) }
        }));
    }
    let mut has_run_at = async |id| until(async || tasks.try_recv() == Ok((SHARD, id))).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    has_run_at(holders[0]).await;
    let before = node(&cluster, others[0]).shard(SHARD).submit(()).await.unwrap();

    let day = Duration::from_hours(24);
    cluster.advance_time(day).await.unwrap();
    let copy = node(&cluster, holders[0]).local(SHARD).unwrap();
    assert!(copy.read(|clock| clock.0).await.unwrap() >= before + day);
    node(&cluster, NodeId(1)).move_copy(SHARD, holders[0], others[0]).await.unwrap();
    has_run_at(others[0]).await;
    assert!(node(&cluster, holders[0]).shard(SHARD).submit(()).await.unwrap() >= before + day);
}
