//! Which node gets a request.

mod leader;
pub(crate) mod read_from;
