//! An administrator's client.

mod backups;
mod jobs;
mod rights;

use raft_node_remote::{AdminProgress, Remote, RemoteOptions, ShardsAdmin};
use tokio::sync::watch;

use crate::tests::*;

/// A client that knows only the address of node 1, and none of the application's types.
async fn connect<A: Replicated>(cluster: &TestCluster<Shards<A>>, name: &str, timeout: Duration) -> Remote<(), ()> {
    let address = node(cluster, NodeId(1)).host.address(NodeId(1)).unwrap();
    let options = RemoteOptions::default().timeout(timeout);
    let connect = async || Remote::connect_with([&address], cluster.client_tls(name).unwrap(), options.clone()).await;
    eventually("the client connects", connect).await
}

async fn admin<A: Replicated>(cluster: &TestCluster<Shards<A>>) -> ShardsAdmin {
    connect(cluster, "admin", TIMEOUT).await.admin()
}

/// Also returns all that the calls of the handle have told of their progress.
fn observed(admin: ShardsAdmin) -> (ShardsAdmin, watch::Receiver<Vec<AdminProgress>>) {
    let (tell, told) = watch::channel(Vec::new());
    (admin.on_progress(move |progress| tell.send_modify(|all| all.push(progress))), told)
}

async fn is_working(told: &watch::Receiver<Vec<AdminProgress>>) {
    let has_begun = async || told.borrow().iter().any(|progress| matches!(progress, AdminProgress::Working { .. }));
    eventually("the job runs", has_begun).await;
}

fn plain() -> ShardsBuilder<Counter> {
    Shards::builder(|_| Counter::default()).timeout(TIMEOUT).answer_queries()
}
