//! The one task that feeds the cores of all groups, and hands their outputs to the transport and the workers.

pub(crate) mod activity;
pub(crate) mod alarms;
pub(crate) mod commits;
pub(crate) mod control;
mod elections;
pub(crate) mod group;
pub(crate) mod handover;
mod held;
pub(crate) mod host;
pub(crate) mod log_budget;
pub(crate) mod open;
pub(crate) mod outbox;
pub(crate) mod ports;
pub(crate) mod seed;
pub(crate) mod wiring;
pub(crate) mod yielding;
