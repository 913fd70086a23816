//! Finds the slow and the large requests of one connection, for the [log](request_log).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use raft_net::ClientConnection;
use raft_node_api::protocol::Request;

use crate::base::logging::request_log::{self, LARGE_BYTES, Load, Requester, Summary};

/// So many requests of a connection are followed at a time. If it has more in progress, these are a sample.
const SLOTS: usize = 16;

/// Says what the log may show of a request, as far as that depends on the state machine.
pub(crate) type Summarize = Box<dyn Fn(&Request) -> Option<Summary> + Send>;

struct Tracked {
    id: u64,
    arrived: Instant,
    request: Request,
}

pub(crate) struct Tracker {
    name: String,
    address: SocketAddr,
    summarize: Summarize,
    /// Each request has the slot that its id gives it.
    slots: [Option<Tracked>; SLOTS],
    /// The ids of the requests that are meant to be slow or large: those for pieces of a backup, and long polls.
    exempt: BTreeSet<u64>,
}

/// The size of a command or a query. Other requests take as long as they take, and are not followed.
fn size(request: &Request) -> Option<usize> {
    match request {
        Request::Write { command: bytes, .. } | Request::Read { query: bytes, .. } => Some(bytes.len()),
        _ => None,
    }
}

impl Tracker {
    /// `None` for another node, which logs the requests of its clients itself.
    pub(crate) fn new(name: &str, address: SocketAddr, summarize: Summarize) -> Option<Box<Self>> {
        let is_client = ClientConnection::node_named(name).is_none();
        let name = is_client.then(|| name.to_owned())?;
        Some(Box::new(Tracker { name, address, summarize, slots: Default::default(), exempt: BTreeSet::new() }))
    }

    /// Takes note of requests, each of which will [end](Self::end). A large one is always followed.
    pub(super) fn begin(&mut self, requests: &[(u64, Request)]) {
        let arrived = Instant::now();
        for (id, request) in requests {
            if matches!(request, Request::Backup { .. }) {
                self.exempt(*id);
            }
            let slot = &mut self.slots[*id as usize % SLOTS];
            if size(request).is_some_and(|size| slot.is_none() || size >= LARGE_BYTES) {
                *slot = Some(Tracked { id: *id, arrived, request: request.clone() });
            }
        }
    }

    /// Keeps a request that has not ended out of the log.
    pub(super) fn exempt(&mut self, id: u64) {
        self.exempt.insert(id);
    }

    #[inline]
    pub(super) fn end(&mut self, id: u64, reply_bytes: usize) {
        let tracked = self.slots[id as usize % SLOTS].take_if(|tracked| tracked.id == id);
        if self.exempt.remove(&id) {
            return;
        }
        let request = tracked.as_ref().map(|tracked| &tracked.request);
        let took = tracked.as_ref().map_or(Duration::ZERO, |tracked| tracked.arrived.elapsed());
        let load = Load { took, request_bytes: request.and_then(size).unwrap_or(0), reply_bytes };
        if load.is_notable() {
            let requester = Requester { user: Some(&self.name), address: Some(self.address) };
            request_log::log(requester, load, || match request {
                Some(request) => (self.summarize)(request).unwrap_or_else(|| Summary::of(request.kind())),
                None => Summary::of("unknown"),
            });
        }
    }
}
