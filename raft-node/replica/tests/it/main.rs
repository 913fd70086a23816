//! The quick tests of `Replica` and `Remote`.

mod conformance;
mod local_certificates;
mod settings;
mod start;
mod wiring;
