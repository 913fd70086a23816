//! Rates and delays: how fast a follower may catch up, and whether a state machine is late. Safety depends on none of it.

mod commit_rate;
mod congestion;
mod lag;
mod throttle;

pub(crate) use commit_rate::CommitRate;
pub(crate) use lag::Lag;
pub(crate) use throttle::{Need, PermitState, RateLimit, Sender, Throttle, Urgency};
