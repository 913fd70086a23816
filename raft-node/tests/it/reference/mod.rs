//! Renders the pages of `docs/reference` on keys, metrics and alerts, and fails if one is out of date.
//!
//! The pages on commands and on etcd's flags need the program's private tables, so its unit tests render those.

mod alerts;
mod configuration;
mod keys;
// The metrics of the process come from `/proc`.
#[cfg(target_os = "linux")]
mod metrics;
