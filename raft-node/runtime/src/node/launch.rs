//! Starting and stopping a node: everything opened, checked and wired, on a thread of its own.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{Config, GroupId, LogIndex, NodeId};
use raft_net::{Certificates, ClientConnection, Inbound, NetConfig, NetError, QuicTransport, TlsIdentity, Transport};
use raft_node_api::MemberInfo;
use raft_node_client::Dialler;
use raft_storage::{Storage, StorageError, Store};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinError;

use super::settings::NodeSettings;
use crate::base::disk_id::DiskId;
use crate::base::error::StartError;
use crate::base::metrics::Metrics;
use crate::base::metrics::timings::Timings;
use crate::event_loop::host::Host;
use crate::event_loop::open::{self, Room};
use crate::event_loop::wiring::{Ends, Parts, Site, wire};
use crate::lifecycle::Wait;
use crate::node_handle::Node;
use crate::peers::admission::Doorkeeper;
use crate::startup::{Interrupted, LogState, Marker, Mode, Outcome, Request, Stored, plan};
use crate::workers::data_dir::{self, Monitor};
use crate::workers::inbox::Inbox;
use crate::workers::new_cluster;

/// Batches of messages that may wait for the loop before the transport stops reading.
const INBOUND_QUEUE: usize = 1024;
/// Client connections that may wait to be served.
pub(super) const CLIENT_QUEUE: usize = 64;

/// Makes the node's handle, on its thread, and opens its home group.
pub(super) type MakeHandle<T> = Box<dyn FnOnce(&mut Host<T>, Ends) -> Result<Node, StartError> + Send>;

/// Serves the clients of a node.
pub(crate) type ClientService =
    Box<dyn FnOnce(Node, mpsc::Receiver<ClientConnection>) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send>;

/// Opens a node's parts, on its thread.
type Opening<S, T> = Box<dyn FnOnce() -> Result<Parts<S, T>, StartError> + Send>;

/// A node that has all its settings.
pub(crate) type Prepared<S, T> = (Site, Opening<S, T>);

impl NodeSettings {
    /// Makes the network's limits large enough for a group with these settings.
    pub(crate) fn make_room(&mut self, config: &Config) {
        let limits = &mut self.net.limits;
        limits.max_append_frame = limits.max_append_frame.max(open::frame_bytes(config));
        // What the core's window lets through must not be dropped on its way.
        limits.append_queue_bytes = limits.append_queue_bytes.max(open::window_bytes(config));
    }

    fn site(&self) -> Result<Site, StartError> {
        let id = self.identity()?.node;
        let mut configured = self.peers.clone();
        let address = configured.entry(id).or_default().clone();
        if !self.name.is_empty() {
            MemberInfo::check_name(&self.name)
                .map_err(|problem| StartError::Name { name: self.name.clone(), problem })?;
        }
        // Where certificates name hosts, the address decides who is admitted. So only an operator changes it.
        let address = if self.tls.as_ref().is_some_and(TlsIdentity::names_hosts) { String::new() } else { address };
        let info = MemberInfo { address, name: self.name.clone() };
        let timings = self.timings.then(|| Arc::new(Timings::new()));
        let (data_dir, applier_threads) = (self.data_dir.clone(), self.applier_threads);
        let snapshot_rate = self.net.limits.snapshot_bytes_per_second;
        Ok(Site { id, configured, info, data_dir, applier_threads, timings, snapshot_rate, advice: self.advice })
    }

    /// The transport checks this too, but only after files have changed.
    pub(super) fn check_certificate(&self) -> Result<(), StartError> {
        let owner = self.identity()?;
        Ok(self.tls()?.expect_node(&owner.cluster, owner.node).map_err(NetError::from)?)
    }

    /// Prepares a node with a log on the disk, and QUIC. `join` is whether its home group is to join a cluster, if it has
    /// one. A node with `forwarding` gets connections of its own to the others.
    pub(crate) fn quic(
        self,
        join: Option<bool>,
        forwarding: bool,
    ) -> Result<Prepared<Store, QuicTransport>, StartError> {
        let site = self.site()?;
        let owner = self.identity()?.clone();
        let data_dir = self.data_dir()?.to_owned();
        let listen = self.listen.ok_or(StartError::Missing("listen"))?;
        let tls = self.tls()?.clone();
        self.check_certificate()?;
        let NodeSettings { listen_at_each, net: settings, renewed_tls, storage: options, peers: elsewhere, .. } = self;
        let id = site.id;
        let about = if site.info == MemberInfo::default() { Bytes::new() } else { site.info.encode() };
        let open = move || {
            let mut storage = data_dir::open_log(&data_dir, &owner, &options)?;
            let (dormant, is_blank) = members_on_disk(&mut storage)?;
            let mut stored = Stored::read(&data_dir);
            stored.log = LogState::read(&mut storage, id)?;
            if !is_blank && !matches!(stored.log, LogState::Entries { .. }) {
                // Another group has entries.
                stored.log = LogState::Entries { is_alone: false };
            }
            let outcome = carry_out_plan(&data_dir, &stored, join == Some(true))?;
            let is_asked_for = outcome == Outcome::Bootstrap { is_requested: true };
            if is_asked_for && join.is_some() {
                new_cluster::stop_joining(&mut storage)?;
            }
            if let Err(error) = open::delete_leftovers(&data_dir, &mut storage) {
                tracing::warn!(%error, "cannot clear away the snapshots of deleted groups");
            }
            let limits = &settings.limits;
            // By then a peer that can be reached has connected, whichever of the two dials. At worst its last attempt,
            // or its connection to this node from before a restart, first had to time out.
            let timeout = limits.handshake_timeout.max(limits.idle_timeout).saturating_add(limits.dial_backoff_max);
            let wait = is_blank.then_some(Wait { timeout, is_requested: is_asked_for });
            let inbox = Inbox::new();
            let doorkeeper = Doorkeeper::new(storage.known_peers(GroupId::FIRST)?, dormant);
            let disk = DiskId(storage.incarnation());
            let (inbound, network) = mpsc::channel(INBOUND_QUEUE);
            let (client_sender, clients) = mpsc::channel(CLIENT_QUEUE);
            let mut net = NetConfig::new(id, owner.cluster, listen, tls).with_settings(settings);
            (net.incarnation, net.peer_check) = (doorkeeper.incarnation(id, disk), doorkeeper.check());
            let monitor = Some(Monitor::start(&data_dir, inbox.0.clone())?);
            net.data_dir = Some(data_dir);
            // The address in the log may be out of date, and the configured one may be newer.
            (net.elsewhere, net.about) = (elsewhere, about);
            let room = Room { frame: net.limits.max_append_frame, queue: net.limits.append_queue_bytes };
            net.listen_at_each = listen_at_each;
            // Every node with a home group tells other nodes at least its status.
            net.forwarding = forwarding || join.is_some();
            let transport = QuicTransport::bind(net, inbound, client_sender)?;
            if let Some(renewed) = renewed_tls {
                tokio::spawn(renew(transport.certificates(), renewed));
            }
            let address = Some(transport.local_addr()?);
            let metrics =
                Metrics { storage: Some(storage.metrics()), net: Some(transport.metrics()), ..Metrics::default() };
            let reports = transport.reports();
            let forwarder = forwarding.then(|| Dialler::of_transport(&reports).forwarder_over(reports.clone()));
            let forwarder = forwarder.transpose().map_err(|error| StartError::Setting(error.to_string()))?;
            Ok(Parts {
                log: Some(storage.reader()),
                storage,
                transport,
                network,
                clients: Some(clients),
                address,
                metrics,
                disk,
                doorkeeper,
                inbox,
                room,
                wait,
                monitor,
                reports: Some(reports),
                forwarder,
            })
        };
        Ok((site, Box::new(open)))
    }

    /// Prepares a node with a storage and a transport of the user's.
    pub(crate) fn with<S, T>(
        self,
        mut storage: S,
        transport: T,
        network: mpsc::Receiver<Inbound>,
    ) -> Result<Prepared<S, T>, StartError>
    where
        S: Storage,
        T: Send + 'static,
    {
        let site = self.site()?;
        let (id, data_dir) = (site.id, self.data_dir);
        let open = move || {
            // The other markers concern only the built-in storage and transport.
            if let Some(dir) = data_dir.filter(|dir| Stored::read(dir).has(Marker::Recovering)) {
                let log = LogState::read(&mut storage, id)?;
                carry_out_plan(&dir, &Stored { log, ..Stored::default() }.with(Marker::Recovering), false)?;
            }
            Ok(Parts::of(storage, transport, network))
        };
        Ok((site, Box::new(open)))
    }
}

/// Plans the start of a node whose log is open, and deletes the obsolete markers.
fn carry_out_plan(dir: &Path, stored: &Stored, joins: bool) -> Result<Outcome, StartError> {
    let start = plan(stored, &Request::new(Mode::Node, joins));
    if start.outcome == Outcome::Finish(Interrupted::Recovery) {
        return Err(StartError::RecoveryUnfinished);
    }
    if start.obsolete.contains(&Marker::Recovering) {
        tracing::warn!("a recovery was interrupted before it took effect, so this node is a member as before");
    }
    for marker in start.obsolete {
        marker.delete(dir).map_err(|error| StartError::data_dir(dir, error))?;
    }
    Ok(start.outcome)
}

/// Replaces the certificates by each new value, until the sender is dropped.
async fn renew(certificates: Certificates, mut renewed: watch::Receiver<TlsIdentity>) {
    while renewed.changed().await.is_ok() {
        let tls = renewed.borrow_and_update().clone();
        if let Err(error) = certificates.replace(&tls) {
            tracing::warn!(%error, "the new certificate is not used");
        }
    }
}

/// The members of all groups on the disk, and whether none of the groups has an entry.
fn members_on_disk(storage: &mut Store) -> Result<(BTreeMap<GroupId, Vec<NodeId>>, bool), StorageError> {
    let (mut all, mut is_blank) = (BTreeMap::new(), true);
    for group in Storage::groups(storage) {
        let log = storage.recover(group)?;
        is_blank &= log.last_index == LogIndex::ZERO;
        let known = log.changes.last().map(|(_, membership)| membership).or(log.membership.as_ref());
        let members = match known {
            Some(membership) => membership.members(),
            None => storage.founders(group)?.unwrap_or_default(),
        };
        all.insert(group, members);
    }
    Ok((all, is_blank))
}

/// Starts a node on a thread of its own. Without a `service`, also returns the connections that arrive at its port.
pub(crate) async fn launch<S: Storage, T: Transport + Send + 'static>(
    (site, open): Prepared<S, T>,
    begin: MakeHandle<T>,
    service: Option<ClientService>,
) -> Result<(Node, Option<mpsc::Receiver<ClientConnection>>), StartError> {
    let (ready, started) = oneshot::channel();
    let (claim, claimed) = oneshot::channel::<()>();
    std::thread::Builder::new().name(format!("raft-node-{}", site.id)).spawn(move || {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return drop(ready.send(Err(StartError::Threads(error)))),
        };
        let local = async {
            match open().and_then(|parts| wire(site, parts, begin)) {
                Ok((wired, handle, mut clients)) => {
                    if let Some(service) = service
                        && let Some(clients) = clients.take()
                    {
                        tokio::spawn(service(handle.clone(), clients));
                    }
                    // The caller may be gone, even after the handle was sent. Without a handle nobody could stop the
                    // node, so it does not run.
                    if ready.send(Ok((handle, clients))).is_ok() && claimed.await.is_ok() {
                        // Keeps the channel open: also after a panic, the end must not be seen before the socket is
                        // closed.
                        let untold = wired.stopped.clone();
                        // A spawned task runs soon after it is woken. The future in `block_on` would have to wait for
                        // other tasks that are ready.
                        return Some((tokio::spawn(wired.run()).await, untold));
                    }
                }
                Err(error) => drop(ready.send(Err(error))),
            }
            None
        };
        let end = runtime.block_on(local);
        // Blocking tasks, such as name lookups, are waited for no longer than this.
        runtime.shutdown_timeout(Duration::from_secs(1));
        // Only now is the socket closed, and another node may use its address.
        if let Some((end, _untold)) = end {
            match end.map_err(JoinError::try_into_panic) {
                Ok(end) => end.tell(),
                Err(Ok(panic)) => std::panic::resume_unwind(panic),
                Err(Err(_)) => {}
            }
        }
    })?;
    let launched = started.await.unwrap_or(Err(StartError::Died))?;
    // An error means that the node has ended already, which the handle reports.
    let _ = claim.send(());
    Ok(launched)
}

/// Starts a node as a task of this runtime.
pub(crate) async fn launch_here<S: Storage, T: Transport + Send + 'static>(
    (site, open): Prepared<S, T>,
    begin: MakeHandle<T>,
) -> Result<Node, StartError> {
    // This may wait for a disk.
    let wiring = tokio::task::spawn_blocking(move || wire(site, open()?, begin));
    let (wired, handle, _) = wiring.await.map_err(|_| StartError::Died)??;
    tokio::spawn(async { wired.run().await.tell() });
    Ok(handle)
}
