//! What a server remembers in its role, and a leader of each follower. The rules that change it are in `raft`.

mod catch_up_rounds;
mod contact;
mod forwarded;
mod inflight;
mod progress;
mod role;
mod snapshot;
mod transfer;

pub(crate) use catch_up_rounds::{Behind, Committed, SHORT_ROUND_TIMEOUTS};
pub(crate) use forwarded::{Forwarded, ForwardedRead};
pub(crate) use progress::{Followers, Progress};
pub(crate) use role::{Covered, Leader, ReadOrigin, Reads, RoleState, Votes};
pub(crate) use snapshot::Restoring;
pub(crate) use transfer::{LeadershipTransfer, Yielded};
