//! What a server remembers, in its role and across roles. The rules that change it are in `raft`.

mod applying;
mod catch_up_rounds;
mod contact;
mod election;
mod following;
mod forwarded;
mod inflight;
mod integrity;
mod joining;
mod progress;
mod role;
mod serials;
mod sleep;
mod snapshot;
mod transfer;

pub(crate) use applying::Applying;
pub(crate) use catch_up_rounds::{Behind, Committed, SHORT_ROUND_TIMEOUTS};
pub(crate) use election::ElectionTimer;
pub(crate) use following::Following;
pub(crate) use forwarded::{Forwarded, ForwardedRead};
pub(crate) use integrity::{Integrity, Lost};
pub(crate) use joining::{Belonging, Replay};
pub(crate) use progress::{Followers, Progress};
pub(crate) use role::{Covered, Leader, ReadOrigin, Reads, RoleState, Throttling, Votes};
pub(crate) use serials::Serials;
pub(crate) use sleep::Sleep;
pub(crate) use snapshot::Restoring;
pub(crate) use transfer::{LeadershipTransfer, Yielded};
