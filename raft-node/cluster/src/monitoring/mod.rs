//! Monitors a node, whatever its state machine: health, metrics for Prometheus, and the status page.
//!
//! A [`Monitor`] checks the running node, and notes its [`Findings`]. Those are told over HTTP by [`serve`], in the node's
//! status by [`with_findings`], and to the probes of any other port by [`Health`]. What depends on the state machine
//! comes from an [`Application`].
//!
//! It serves the program and `Replica`, and is no part of the library's interface.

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

#[cfg(test)]
mod tests;

pub use application::Application;
pub use exporter::{DurationHistogram, Exporter, HealthDocument, metrics, serve};
pub use exposition::Exposition;
pub use findings::{Findings, Node};
pub use health::{Cause, Health, Unhealthy};
pub use leaders::split_brain;
pub use monitor::Monitor;
pub use shards::{Overview, Shards};
pub use status::with_findings;
