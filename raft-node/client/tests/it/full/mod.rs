//! The tests that wait for seconds.

mod leader;
mod not_ready;
mod read_from;
mod timeouts;
