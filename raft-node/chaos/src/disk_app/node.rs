//! The process of one node of the `DiskApp`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use raft_core::{Config, NodeId};
use raft_node::sqlite::{SqlQueries as _, Sqlite};
use raft_node::{OnDisk, Replica, SnapshotPolicy, TlsIdentity};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use xtask_cluster::Addresses;

use super::store::Store;
use super::{Reply, Request};
use crate::lines::converse;

/// Makes this program a node. Its value is [`Settings`] in JSON.
pub(crate) const FLAG: &str = "--disk-app-node";
/// Shorter than the timeout of the clients, so that they mostly learn whether a write may have an effect.
const TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Serialize, Deserialize)]
pub(crate) struct Settings {
    /// The UDP port for peers, and the TCP port for clients.
    pub(crate) listen: SocketAddr,
    pub(crate) peers: Addresses,
    /// The authority's certificate, and the node's certificate and key.
    pub(crate) certificate: [PathBuf; 3],
    pub(crate) data_dir: PathBuf,
    pub(crate) election_timeout_ms: Option<u64>,
    /// Entries from one compaction of the log to the next, and entries that a compaction keeps.
    pub(crate) entries: u64,
    pub(crate) keep_entries: u64,
}

impl Settings {
    pub(crate) fn tls(&self) -> Result<TlsIdentity> {
        let [ca, cert, key] = &self.certificate;
        Ok(TlsIdentity::load(ca, cert, key)?)
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = (NodeId, String)> {
        self.peers.iter().map(|(id, address)| (NodeId(*id), address.to_string()))
    }

    pub(crate) fn snapshot_policy(&self) -> SnapshotPolicy {
        let Settings { entries, keep_entries, .. } = *self;
        SnapshotPolicy { entries, keep_entries, lag_bytes: 0, ..SnapshotPolicy::default() }
    }

    pub(crate) fn tune(&self) -> impl FnOnce(&mut Config) + use<> {
        let timeout = self.election_timeout_ms.map(Duration::from_millis);
        move |config| config.election_timeout = timeout.unwrap_or(config.election_timeout)
    }
}

/// Runs a node until it fails or is killed.
pub(crate) fn serve(settings: &str) -> Result<()> {
    let settings = serde_json::from_str(settings).with_context(|| format!("{FLAG} cannot be read"))?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run(settings))
}

async fn run(settings: Settings) -> Result<()> {
    let listen = settings.listen;
    let builder = Replica::sqlite::<Store>()
        .tls(settings.tls()?)
        .data_dir(&settings.data_dir)
        .peers(settings.peers())
        .timeout(TIMEOUT)
        .snapshot_policy(settings.snapshot_policy())
        .tune(settings.tune());
    let replica = builder.start().await?;
    let listener = TcpListener::bind(listen).await.with_context(|| format!("cannot listen at {listen}"))?;
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let replica = replica.clone();
                tokio::spawn(converse(accepted?.0, move |request| answer(replica.clone(), request)));
            }
            stopped = replica.stopped() => bail!("the node has stopped: {stopped:?}"),
        }
    }
}

async fn answer(replica: Replica<OnDisk<Sqlite<Store>>>, request: Request) -> Reply {
    let outcome = match request {
        Request::Write(command) => replica.submit(command).await,
        Request::Get(key) => replica.query(|db| Store::query(db, key)).await,
        Request::GetAll => replica.query(Store::items).await.map(Reply::All),
    };
    outcome.unwrap_or_else(Reply::of_error)
}
