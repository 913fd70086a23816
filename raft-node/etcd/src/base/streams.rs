//! When a stream keeps its connection from being displaced, and how many connections may be kept like that.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use raft_net::ports::{Activity, Mark};
use tonic::Code;

use super::budget::{Budget, Charge};
use super::errors::Status;

/// Most places of a port that are kept for probes and short requests.
const MAX_RESERVED: usize = 32;

/// Counts the connections that have a call without an end: a watcher, an observer, or a wait for a lock.
pub(crate) fn lasting_budget(places: usize) -> Arc<Budget> {
    Budget::new(places - MAX_RESERVED.min(places / 16))
}

/// One connection's part in the [`lasting_budget`].
pub(crate) struct Lasting {
    connections: Arc<Budget>,
    charge: Mutex<Weak<Charge>>,
}

impl Lasting {
    pub(crate) fn new(connections: Arc<Budget>) -> Arc<Self> {
        Arc::new(Lasting { connections, charge: Mutex::default() })
    }

    /// Counts the connection as long as one of its calls holds the result. Clients repeat a call that is refused here.
    pub(crate) fn admit(&self) -> Result<Arc<Charge>, Status> {
        const FULL: &str = "etcdserver: too many connections have a watch or wait for a lock";
        let mut shared = self.charge.lock();
        if let Some(charge) = shared.upgrade() {
            return Ok(charge);
        }
        let charge = Arc::new(self.connections.charge(1).ok_or_else(|| Status::new(Code::Unavailable, FULL))?);
        *shared = Arc::downgrade(&charge);
        Ok(charge)
    }
}

/// Lets a stream of requests keep its connection while it has work. Anybody can open such a stream and leave it idle.
#[derive(Clone)]
pub(crate) struct Protection {
    activity: Arc<Activity>,
    serving: Arc<Mutex<Option<Mark>>>,
}

impl Protection {
    pub(crate) fn new(activity: Arc<Activity>) -> Self {
        Protection { activity, serving: Arc::default() }
    }

    pub(crate) fn set(&self, has_work: bool) {
        let mut serving = self.serving.lock();
        if has_work != serving.is_some() {
            *serving = has_work.then(|| self.activity.serving());
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.serving.lock().is_some()
    }
}
