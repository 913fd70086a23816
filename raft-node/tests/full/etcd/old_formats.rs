//! Data directories as earlier versions have left them.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node::kv::{KvIdentity, KvOptions, KvStore};
use raft_node::{Consistency, Raft, RequestError};
use raft_node_etcd_proto::etcdserverpb::MemberUpdateRequest;
use raft_node_kv::commands::{self, Command, Query, Response};
use testkit::etcd::Api;
use testkit::{Cluster, eventually};
use tonic::Code;

/// The nodes of a cluster, run in this process. They lack the program's duties, so the store switches only as a test says.
pub(crate) struct Unattended(BTreeMap<NodeId, Raft>);

impl Unattended {
    /// Bootstraps the cluster in the data directories of `cluster`.
    pub(crate) async fn start(cluster: &Cluster) -> Unattended {
        let mut running = BTreeMap::new();
        for id in cluster.ids() {
            cluster.ask_for_cluster(id);
            let dir = cluster.file(id, "data");
            let identity = KvIdentity { cluster: "test".into(), node: id };
            let store = KvStore::open(dir.join("kv"), &identity, &KvOptions::default()).unwrap();

            let builder = Raft::builder(store)
                .identity(id, "test")
                .data_dir(dir)
                .listen(cluster.etcd_address(id))
                .peers(cluster.ids().into_iter().map(|id| (id, cluster.address(id))))
                .tls(cluster.node_tls(id))
                .tune(|config| config.max_entry_bytes = 2 << 20);
            running.insert(id, builder.start().await.unwrap());
        }
        // Each node has joined before a test stops it.
        for raft in running.values() {
            let read = async || raft.read(commands::encode(&Query::State), Consistency::Linearizable).await;
            eventually("the node has a leader", read).await;
        }
        Unattended(running)
    }

    /// The same, with history in format 3.
    pub(crate) async fn with_format_3(cluster: &Cluster) -> Unattended {
        let old = Unattended::start(cluster).await;
        old.write(Command::Prepare).await;
        old.write(Command::Enable { is_new: true }).await;
        old
    }

    pub(crate) async fn propose(&self, command: Bytes) -> Bytes {
        eventually("a leader takes the command", async || {
            for raft in self.0.values() {
                match raft.propose(command.clone()).await {
                    Err(RequestError::NotLeader { .. }) => {}
                    outcome => return Some(outcome.unwrap().reply),
                }
            }
            None
        })
        .await
    }

    /// The store must not refuse the command.
    pub(crate) async fn write(&self, command: Command) {
        let reply = self.propose(commands::encode(&command)).await;
        // Only a reply with a result of another type cannot be decoded.
        if let Ok(response) = commands::decode::<Response<()>>(&reply) {
            response.result.unwrap();
        }
    }

    pub(crate) async fn stop_node(&mut self, id: NodeId) {
        let raft = self.0.remove(&id).unwrap();
        raft.shutdown();
        raft.stopped().await.unwrap();
    }

    pub(crate) async fn stop(mut self) {
        while let Some(&id) = self.0.keys().next() {
            self.stop_node(id).await;
        }
    }
}

/// Waits until a node of the program serves history in format 4, without asking for the switch.
pub(crate) async fn upgraded(cluster: &Cluster, id: NodeId) -> Api {
    let api = cluster.api(id).ready().await;
    let update = MemberUpdateRequest { id: u64::MAX, peer_ur_ls: vec!["https://127.0.0.1:1".to_owned()] };
    // With format 3 the request is refused before the member is looked up.
    let is_unknown = async || {
        let refusal = api.cluster().member_update(update.clone()).await.unwrap_err();
        refusal.code() == Code::NotFound
    };
    eventually("the store has format 4", is_unknown).await;
    api
}
