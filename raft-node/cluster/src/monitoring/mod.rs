//! Monitors a node, whatever its state machine.
//!
//! [`Monitoring`] checks the running node, and notes its [`Findings`]. Those are told over HTTP, in the node's status, and
//! to the probes of any other port by [`Health`]. What depends on the state machine comes from an [`Application`].

// Each module imports only those above it.
mod application;
mod exposition;
mod leaders;
pub mod names;
pub mod text;

mod shards;

mod findings;
mod voters;

mod health;
mod monitor;
mod page;
mod status;

pub mod probes;

mod exporter;

mod running;

#[cfg(test)]
mod tests;

pub use application::Application;
pub use exporter::{DurationHistogram, Exporter, HealthDocument, metrics, serve};
pub use exposition::Exposition;
pub use findings::Findings;
pub use health::{Cause, Health, Unhealthy};
pub use leaders::split_brain;
pub use running::Monitoring;
pub use shards::{Overview, Shards};
