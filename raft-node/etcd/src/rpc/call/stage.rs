//! What a call takes from the port, before and after its request has arrived.

use raft_net::ports::Mark;
use raft_node_kv::service::Error;

use crate::api::Client;
use crate::base::budget::Charge;

/// So many calls of a connection may wait for their client, however many those of other connections do.
const ALWAYS_AWAITED: usize = 8;

pub(crate) enum Stage {
    /// No request has arrived yet. Such calls have a limit of their own, so they cannot keep out any other.
    Awaited {
        _charge: Charge,
    },
    InProgress {
        _charge: Charge,
        _serving: Mark,
    },
    /// A stream that does not keep its connection merely by being open.
    Open {
        _charge: Charge,
        _open: Mark,
    },
}

impl Stage {
    /// For a call whose header has arrived. `None` if the client has more than its share of calls that wait for it.
    pub(crate) fn new(client: &Client) -> Option<Self> {
        let has_room = client.awaited.used() < ALWAYS_AWAITED || client.awaited.is_within_share();
        has_room.then(|| Stage::Awaited { _charge: client.awaited.force(1) })
    }

    pub(crate) fn is_serving(&self) -> bool {
        matches!(self, Stage::InProgress { .. })
    }

    /// Counts the call as in progress, now that a request has arrived.
    pub(crate) fn begin(&mut self, client: &Client) -> Result<(), Error> {
        let charge = client.api.metrics.calls.charge(1).ok_or(Error::Busy)?;
        *self = Stage::InProgress { _charge: charge, _serving: client.activity.serving() };
        Ok(())
    }

    /// Counts the call as an [open](Stage::Open) stream.
    pub(crate) fn open(&mut self, client: &Client) -> Result<(), Error> {
        // A call that is in progress has its charge already, which is released below.
        let calls = &client.api.metrics.calls;
        let charge = if self.is_serving() { calls.force(1) } else { calls.charge(1).ok_or(Error::Busy)? };
        *self = Stage::Open { _charge: charge, _open: client.activity.open_stream() };
        Ok(())
    }
}
