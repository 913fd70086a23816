//! What operators rely on: probes, metrics, disk space and certificates.

mod certificates;
mod health;
mod probes;
mod restarts;
mod space;
