//! The process of one node of the `DiskApp`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use raft_core::NodeId;
use raft_node::{OnDisk, Replica, ReplicaError, SnapshotPolicy, TlsIdentity};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use xtask_cluster::Addresses;

use super::store::Store;
use super::{Reply, Request};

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

/// Runs a node until it fails or is killed.
pub(crate) fn serve(settings: &str) -> Result<()> {
    let settings = serde_json::from_str(settings).with_context(|| format!("{FLAG} cannot be read"))?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run(settings))
}

async fn run(settings: Settings) -> Result<()> {
    let Settings { listen, peers, certificate: [ca, cert, key], data_dir, election_timeout_ms, entries, keep_entries } =
        settings;
    let builder = Replica::on_disk(Store::open)
        .tls(TlsIdentity::load(&ca, &cert, &key)?)
        .data_dir(data_dir)
        .peers(peers.iter().map(|(id, address)| (NodeId(*id), address.to_string())))
        .timeout(TIMEOUT)
        .snapshot_policy(SnapshotPolicy { entries, keep_entries, lag_bytes: 0, ..SnapshotPolicy::default() })
        .tune(move |config| {
            config.election_timeout = election_timeout_ms.map_or(config.election_timeout, Duration::from_millis);
        });
    let replica = builder.start().await?;
    let listener = TcpListener::bind(listen).await.with_context(|| format!("cannot listen at {listen}"))?;
    loop {
        tokio::select! {
            accepted = listener.accept() => drop(tokio::spawn(converse(replica.clone(), accepted?.0))),
            stopped = replica.stopped() => bail!("the node has stopped: {stopped:?}"),
        }
    }
}

/// Answers one client. An error means that the client has gone.
async fn converse(replica: Replica<OnDisk<Store>>, mut stream: TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let (reader, mut writer) = stream.split();
    let mut lines = BufReader::new(reader).lines();
    while let Some(line) = lines.next_line().await? {
        let outcome = match serde_json::from_str(&line)? {
            Request::Write(command) => replica.submit(command).await,
            Request::Get(key) => replica.read(|store| Reply::Found(store.items.get(&key).cloned())).await,
            Request::GetAll => replica.read(|store| Reply::All(store.items.clone())).await,
        };
        let reply = outcome.unwrap_or_else(|error| match error {
            ReplicaError::Unavailable(_) | ReplicaError::Stopped => Reply::NotDone,
            ReplicaError::OutcomeUnknown(_) => Reply::InDoubt,
            error => Reply::Failed(error.to_string()),
        });
        writer.write_all((serde_json::to_string(&reply)? + "\n").as_bytes()).await?;
    }
    Ok(())
}
