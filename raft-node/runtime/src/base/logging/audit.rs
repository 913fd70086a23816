//! The record of security events, under the log target `audit`.
//!
//! The node that takes a request writes its line. That node knows the client's address, and a replay of the log
//! repeats nothing.

use raft_core::GroupId;
use raft_net::ports::LogLimit;

use super::request_log::{Requester, Summary, shown_key};

/// Each kind has its own limit, so that one cannot hide the other.
static FAILED_LOGINS: LogLimit = LogLimit::new(20);
static DENIALS: LogLimit = LogLimit::new(20);

/// A change of users, roles, authentication or members that is under way.
///
/// If this is dropped before its outcome is known, as when the client goes away, the line says that the change may have
/// been made.
#[derive(Debug)]
#[must_use]
pub struct Change {
    user: String,
    address: Option<String>,
    description: String,
    outcome: ChangeOutcome,
}

/// What has come of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// It has taken effect.
    Made,
    /// Nothing has changed, so there is no line.
    Refused,
    /// It may have taken effect, or may yet do so.
    Unknown,
}

impl Change {
    /// The `description` has no password, and names only as [`shown_name`](super::request_log::shown_name) writes them.
    pub fn begin(requester: Requester<'_>, description: String) -> Self {
        Change {
            user: requester.shown_user(),
            address: requester.shown_address(),
            description,
            outcome: ChangeOutcome::Unknown,
        }
    }

    /// Writes the line for this `outcome`.
    pub fn end(mut self, outcome: ChangeOutcome) {
        self.outcome = outcome;
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        let Change { user, address, description: change, outcome } = &*self;
        match outcome {
            ChangeOutcome::Made => tracing::info!(target: "audit", user, address, change, "change made"),
            ChangeOutcome::Unknown => {
                tracing::warn!(target: "audit", user, address, change, "change with unknown outcome");
            }
            ChangeOutcome::Refused => {}
        }
    }
}

/// Calls a member alike at each port. An id that somebody has chosen is in decimal. A long one is a hash, which etcd's
/// tools show in hexadecimal.
pub fn member(id: u64) -> String {
    if u32::try_from(id).is_ok() { format!("member {id}") } else { format!("member {id:x}") }
}

/// Records that a backup of the `group` begins to leave the node. It may be cut short, but its client gets data either way.
pub fn backup(requester: Requester<'_>, group: GroupId) {
    tracing::info!(
        target: "audit",
        user = requester.shown_user(),
        address = requester.shown_address(),
        group = (group != GroupId::FIRST).then(|| tracing::field::display(group.name())),
        "backup started"
    );
}

/// Records that the node begins an administrative `call`, whatever will come of it. So a crash hides no call.
///
/// The `call` has names only as [`shown_name`](super::request_log::shown_name) writes them.
pub fn call(requester: Requester<'_>, call: &str) {
    let user = requester.shown_user();
    tracing::info!(target: "audit", user, address = requester.shown_address(), call, "call started");
}

/// Records a login with a wrong password, or for a user that does not exist.
pub fn login_failed(requester: Requester<'_>) {
    let Some(suppressed) = FAILED_LOGINS.admit() else { return };
    tracing::warn!(
        target: "audit",
        user = requester.shown_user(),
        address = requester.shown_address(),
        suppressed = (suppressed > 0).then_some(suppressed),
        "login failed"
    );
}

/// Records a request that its client had no right to make.
#[cold]
pub fn denied(requester: Requester<'_>, reason: &str, summary: impl FnOnce() -> Summary) {
    let Some(suppressed) = DENIALS.admit() else { return };
    let summary = summary();
    let range = summary.open_range();
    tracing::warn!(
        target: "audit",
        user = requester.shown_user(),
        address = requester.shown_address(),
        method = summary.method,
        key = shown_key(&summary.key).filter(|_| range.is_none()),
        range_end = shown_key(&summary.range_end).filter(|_| range.is_none()),
        range,
        reason,
        suppressed = (suppressed > 0).then_some(suppressed),
        "request denied"
    );
}
