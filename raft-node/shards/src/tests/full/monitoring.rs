//! What the port for metrics says of shards.

use testkit::apps::{AlarmCommand, Alarms, POISON, http_get};

use crate::tests::*;

async fn get<A: Replicated>(node: &Shards<A>, path: &str) -> String {
    http_get(node.metrics_address().unwrap(), path).await
}

async fn says<A: Replicated>(node: &Shards<A>, path: &str, words: &[&str]) {
    eventually("the response has the words", async || {
        let response = get(node, path).await;
        words.iter().all(|word| response.contains(word)).ok_or(response)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_shards_in_trouble_are_named_and_none_is_woken() {
    let cluster = start_with(2, |_| builder().metrics("127.0.0.1:0".parse().unwrap())).await;
    let first = node(&cluster, NodeId(1));
    first.create(ShardId(1), 2).await.unwrap();
    let (holders, others) = create(&first, SHARD, 1).await;
    let (holder, other) = (node(&cluster, holders[0]), node(&cluster, others[0]));
    says(&holder, "/health/shards", &[" 200 ", "sound"]).await;
    says(&holder, "/metrics", &["\nraft_shards 2\n", "\nraft_shard_copies 2\n", "{kind=\"failed\"} 0\n"]).await;

    let (_, sound) = holder.host.copies.get(ShardId(1)).unwrap();
    let sleeps = async || sound.raft().status().await.unwrap().quiesced;
    eventually("the shard sleeps through the requests", async || {
        let has_slept = sleeps().await;
        for path in ["/", "/health", "/health/shards", "/metrics"] {
            get(&holder, path).await;
        }
        has_slept && sleeps().await
    })
    .await;

    let poisoned = holder.shard(SHARD);
    tokio::spawn(async move { poisoned.submit(POISON).await });
    let named = "Shard 7 has stopped at this node";
    says(&holder, "/health/shards", &[" 503 ", named]).await;
    says(&holder, "/health", &[" 200 ", named]).await;
    says(&holder, "/", &[named, "raft-node shards repair"]).await;
    says(&other, "/", &[&format!("Node {} has trouble with 1 of its copies", holder.id())]).await;
    says(&holder, "/", &["the command at index", "has panicked"]).await;
    // The text of a panic may quote the application's data.
    let data = "is poison";
    assert!(holder.troubles().iter().any(|(_, trouble)| trouble.to_string().contains(data)));
    for path in ["/", "/health", "/health/shards", "/metrics", "/readyz?verbose", "/livez?verbose"] {
        assert!(!get(&holder, path).await.contains(data), "{path}");
    }
    let metrics = get(&holder, "/metrics").await;
    assert!(metrics.contains("\nraft_shard_trouble{shard=\"7\",kind=\"failed\"} 1\n"), "{metrics}");
    assert!(!metrics.contains("shard=\"1\""), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_not_fit_leaves_its_shards_to_other_leaders() {
    let cluster = start(2).await;
    let (holders, _) = create(&node(&cluster, NodeId(1)), SHARD, 2).await;
    let preferred = node(&cluster, holders[0]);
    let copy = local_copy(&preferred).await;
    for (is_fit, expected) in [(true, holders[0]), (false, holders[1]), (true, holders[0])] {
        preferred.follower.set_fit_to_lead(is_fit);
        // The call keeps the shard awake. A leader that has handed over lately tries again only while it is awake.
        eventually("the fit node leads", async || copy.ready().await == Ok(expected)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadline_without_the_time_in_one_shard_fails_health_and_the_test_cluster() {
    let builder = |_| Shards::builder(|_| Alarms::<false>::default()).metrics("127.0.0.1:0".parse().unwrap());
    let cluster = start_with(1, builder).await;
    let only = node(&cluster, NodeId(1));
    only.create(SHARD, 1).await.unwrap();
    says(&only, "/health", &[" 200 "]).await;
    only.shard(SHARD).submit(AlarmCommand::Set { id: 1, after: Duration::ZERO }).await.unwrap();
    says(&only, "/health", &[" 503 ", "USES_TIME"]).await;
    says(&only, "/readyz", &[" 200 "]).await;
    assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(cluster))).is_err());
}
