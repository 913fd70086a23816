//! Starts the workers of a node, connects them with its loop, and sees all of them to their end.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use raft_core::NodeId;
use raft_net::{ClientConnection, Inbound, Reports, Transport};
use raft_node_api::MemberInfo;
use raft_node_client::Forwarder;
use raft_storage::{Storage, StoreReader};
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{mpsc, oneshot, watch};

use super::activity::Activity;
use super::control::Asked;
use super::host::{Ended, Host, Inlets};
use super::open::{Room, Tools};
use super::outbox::Outbox;
use super::ports::Outlets;
use super::yielding::Courtesy;
use crate::base::advice::Advice;
use crate::base::disk_id::DiskId;
use crate::base::error::{Fatal, StartError};
use crate::base::files::divergence;
use crate::base::metrics::Metrics;
use crate::base::metrics::timings::Timings;
use crate::base::requests::reply::Flusher;
use crate::base::requests::request::Stopped;
use crate::base::threads::cancel::CallOff;
use crate::base::threads::clock::Clock;
use crate::lifecycle::{Lifecycle, Wait};
use crate::peers::admission::Doorkeeper;
use crate::peers::roster::Roster;
use crate::snapshot::incoming::Incoming;
use crate::snapshot::rate_limiter::RateLimiter;
use crate::snapshot::writers;
use crate::workers::data_dir::Monitor;
use crate::workers::inbox::{Inbox, News};
use crate::workers::periodic::Periodic;
use crate::workers::pool::Pool;
use crate::workers::queries::Spent;
use crate::workers::{applier, reader, writer};

/// Time that a stopping node gives its last messages to be sent.
const FAREWELL: Duration = Duration::from_millis(20);

/// Turns of the scheduler that a reply needs on its way to the socket, and some more. It wakes the task that writes it,
/// which wakes that of the connection, which wakes that of the socket.
const TURNS_OF_A_REPLY: usize = 16;

/// The parts of a node that need not be opened on its thread.
pub(crate) struct Site {
    pub(crate) id: NodeId,
    /// Configured addresses of nodes, this one included.
    pub(crate) configured: BTreeMap<NodeId, String>,
    /// What this node says of itself: its address and name.
    pub(crate) info: MemberInfo,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) applier_threads: usize,
    pub(crate) timings: Option<Arc<Timings>>,
    pub(crate) snapshot_rate: u64,
    pub(crate) advice: &'static dyn Advice,
}

/// What is opened on the node's thread.
pub(crate) struct Parts<S, T> {
    pub(crate) storage: S,
    pub(crate) transport: T,
    pub(crate) network: mpsc::Receiver<Inbound>,
    pub(crate) clients: Option<mpsc::Receiver<ClientConnection>>,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) metrics: Metrics,
    pub(crate) disk: DiskId,
    pub(crate) doorkeeper: Doorkeeper,
    /// Both ends of the queue to the loop.
    pub(crate) inbox: (Inbox, mpsc::UnboundedReceiver<News>),
    pub(crate) room: Room,
    /// How to wait for the other initial members before taking part, if nothing was ever written here.
    pub(crate) wait: Option<Wait>,
    /// Only with the built-in storage.
    pub(crate) monitor: Option<Monitor>,
    /// Only with the built-in transport.
    pub(crate) reports: Option<Reports>,
    /// Only for a node that accepts forwarding.
    pub(crate) forwarder: Option<Forwarder>,
    /// Only with the built-in storage.
    pub(crate) log: Option<StoreReader>,
}

impl<S: Storage, T> Parts<S, T> {
    /// With a storage and a transport of the user's.
    pub(crate) fn of(storage: S, transport: T, network: mpsc::Receiver<Inbound>) -> Self {
        Parts {
            disk: DiskId(storage.incarnation().unwrap_or_else(rand::random)),
            storage,
            transport,
            network,
            clients: None,
            address: None,
            metrics: Metrics::default(),
            doorkeeper: Doorkeeper::default(),
            inbox: Inbox::new(),
            room: Room { frame: usize::MAX, queue: usize::MAX },
            wait: None,
            monitor: None,
            reports: None,
            forwarder: None,
            log: None,
        }
    }
}

/// What a handle of the node needs.
pub(crate) struct Ends {
    pub(crate) requests: UnboundedSender<Asked>,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) metrics: Metrics,
    pub(crate) stopped: watch::Receiver<Stopped>,
    pub(crate) runtime: Handle,
    pub(crate) configured: Arc<BTreeMap<NodeId, String>>,
    /// Only with the built-in storage.
    pub(crate) log: Option<StoreReader>,
    /// Takes the threads that are started with the handle, and end with the node.
    pub(crate) periodic: std::sync::mpsc::Sender<Periodic>,
}

/// A node that is ready to run.
pub(crate) struct Wired<T> {
    host: Host<T>,
    threads: Vec<JoinHandle<()>>,
    monitor: Option<Monitor>,
    periodic: Vec<Periodic>,
    reports: Option<Reports>,
    pub(crate) stopped: watch::Sender<Stopped>,
}

/// How a node has ended, and the channel that tells its handles.
pub(crate) struct End {
    stopped: watch::Sender<Stopped>,
    result: Result<(), Arc<Fatal>>,
}

impl End {
    pub(crate) fn tell(self) {
        self.stopped.send_replace(Stopped(Some(self.result)));
    }
}

type WiredNode<T, H> = (Wired<T>, H, Option<mpsc::Receiver<ClientConnection>>);

/// Starts the node's threads, connects them and the opened parts with the loop, and has `begin` make the handle.
pub(crate) fn wire<S: Storage, T: Transport, H>(
    site: Site,
    parts: Parts<S, T>,
    begin: impl FnOnce(&mut Host<T>, Ends) -> Result<H, StartError>,
) -> Result<WiredNode<T, H>, StartError> {
    let Site { id, configured, info, data_dir, applier_threads, timings, snapshot_rate, advice } = site;
    let Parts { storage, mut transport, network, clients, address, mut metrics, log, .. } = parts;
    let Parts { disk, doorkeeper, inbox: (inbox, internal), room, wait, monitor, reports, .. } = parts;
    let standing = watch::Sender::default();
    metrics.timings.clone_from(&timings);
    let (requests, asked) = mpsc::unbounded_channel();
    let (reader, reader_thread) = reader::spawn(storage.reader(), inbox.clone())?;
    let max_inline_entries = applier::max_inline_entries(storage.is_prompt());
    let watch = writer::Watch { timings: timings.clone(), syncs: metrics.syncs.clone() };
    let stored_disk = storage.incarnation().map(DiskId);
    let writer = writer::spawn(storage, inbox.clone(), watch)?;
    let (keeper, keeper_threads) = writers::spawn()?;
    let (pool, mut threads) = Pool::spawn(applier_threads)?;
    threads.extend([writer.thread, reader_thread]);
    threads.extend(keeper_threads);
    let incoming = Arc::new(Incoming::default());
    transport.receive_snapshots(incoming.clone());
    let clock = Clock::start();
    let limiter = Arc::new(RateLimiter::new(clock, snapshot_rate));
    let orders = Arc::new(writer.orders);
    doorkeeper.write_with(&orders);
    doorkeeper.advise_for(advice);
    let tools = Tools {
        id,
        disk,
        data_dir,
        configured: Arc::new(configured.clone()),
        room,
        clock,
        inbox,
        writer: orders,
        pool,
        max_inline_entries,
        keeper,
        incoming: incoming.clone(),
        requests: requests.clone(),
        address,
        doorkeeper: doorkeeper.clone(),
        standing: standing.subscribe(),
        reports: reports.clone(),
        forwarder: parts.forwarder,
        metrics: metrics.clone(),
        limiter: limiter.clone(),
        call_off: CallOff::default(),
        advice,
    };
    let (stopped, stopped_seen) = watch::channel(Stopped::default());
    let (periodic, started) = std::sync::mpsc::channel();
    let ends = Ends {
        log,
        periodic,
        requests,
        address,
        stopped: stopped_seen,
        runtime: Handle::current(),
        configured: tools.configured.clone(),
        metrics: metrics.clone(),
    };
    let mut roster = Roster::new(configured, (id, info), doorkeeper);
    if reports.is_none() {
        roster.check_disks(stored_disk);
    }
    let outlets = Outlets {
        transport,
        roster,
        lifecycle: Lifecycle::new(wait),
        outbox: Outbox::new(writer.scribe),
        reader,
        incoming,
        lost: None,
        failure: None,
        flusher: Flusher::default(),
        timings,
        commits: metrics.commits.clone(),
        activity: Activity::new(limiter),
        courtesy: Courtesy::default(),
        spent: Spent::default(),
    };
    let inlets = Inlets { internal, network, requests: asked };
    let mut host = Host::new(inlets, outlets, tools, standing, metrics.strays);
    match begin(&mut host, ends) {
        Ok(handle) => Ok((
            Wired { host, threads, monitor, periodic: started.try_iter().collect(), reports, stopped },
            handle,
            clients,
        )),
        Err(error) => {
            // Waits until the threads are gone: what they had opened may be opened again at once.
            drop(host);
            threads.extend(started.try_iter().map(Periodic::end));
            threads.extend(monitor.map(|monitor| monitor.end(None)));
            join(threads);
            Err(error)
        }
    }
}

impl<T: Transport> Wired<T> {
    /// Runs the node to its end, and makes sure that what was handed to its threads is finished.
    pub(crate) async fn run(self) -> End {
        let Wired { host, mut threads, monitor, periodic, reports, stopped } = self;
        let Ended { mut result, transport, network, home } = host.run().await;
        if let Err(error) = &result {
            tracing::error!(%error, "the node stops");
        }
        threads.extend(monitor.map(|monitor| monitor.end(result.as_ref().err().map(Arc::as_ref))));
        threads.extend(periodic.into_iter().map(Periodic::end));
        let other_history = result.as_ref().err().and_then(|fatal| fatal.other_history());
        if let (Some((others, index)), Some(reports)) = (other_history, &reports) {
            divergence::announce(reports, others, index).await;
        }
        drop(network);
        // With the loop its senders are gone, so the threads finish what is queued, and end. They are joined on a
        // thread of its own. Not on this one: a client service that was about to open a group has senders, too, and
        // only drops them when it learns here that the node ends. Nor on one of the runtime's blocking threads, which
        // may all be busy opening groups.
        let (joined, end) = oneshot::channel();
        let waiting = std::thread::Builder::new().name("raft-end".into()).spawn(move || {
            join(threads);
            joined.send(())
        });
        if waiting.is_err() || end.await.is_err() {
            tracing::error!("nobody waits for the threads of the node");
        }
        // Waits for the end of the home group: its state machine may have failed in its last job, and files that had
        // arrived for it may still be being removed.
        if let (Ok(()), Some(mut home)) = (&result, home)
            && let Ok(stopped) = home.wait_for(|stopped| stopped.0.is_some()).await
            && let Some(last) = stopped.0.clone()
        {
            result = last;
        }
        // First the last replies are sent to the clients. Then the transport is dropped, and its closing messages are
        // sent to everybody.
        say_the_rest().await;
        drop(transport);
        say_the_rest().await;
        End { stopped, result }
    }
}

/// Gives the other tasks time to send what is ready.
///
/// On a busy machine that time may pass without a turn for any of them. So it also yields a number of times: tasks that
/// are ready get a turn, and so do those that they wake.
async fn say_the_rest() {
    tokio::time::sleep(FAREWELL).await;
    for _ in 0..TURNS_OF_A_REPLY {
        tokio::task::yield_now().await;
    }
}

fn join(threads: Vec<JoinHandle<()>>) {
    for thread in threads {
        if thread.join().is_err() {
            tracing::error!("a thread of the node panicked");
        }
    }
}
