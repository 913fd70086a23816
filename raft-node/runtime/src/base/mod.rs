//! What all parts of a node share: errors, metrics, requests and replies, defaults, the clock.

pub(crate) mod advice;
pub mod audit;
pub(crate) mod background;
pub(crate) mod cancel;
pub(crate) mod checks;
pub(crate) mod clock;
pub(crate) mod damage;
pub(crate) mod defaults;
pub(crate) mod digest;
pub(crate) mod divergence;
pub(crate) mod durations;
pub(crate) mod error;
pub(crate) mod latency;
pub mod layout;
pub(crate) mod liveness;
pub(crate) mod metrics;
pub(crate) mod pipe;
pub(crate) mod raise;
pub mod recovery_mark;
pub(crate) mod reply;
pub(crate) mod request;
pub mod request_log;
pub(crate) mod reserve;
pub mod small_file;
pub(crate) mod state;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod timings;
pub(crate) mod upkeep;
pub(crate) mod view;
pub(crate) mod wakeups;
