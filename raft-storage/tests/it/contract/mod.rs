//! What every store must do, compared with the store in memory and with the simulator's disk.

mod conformance;
mod deletion;
pub(crate) mod differential;
pub(crate) mod model;
mod vacating;
