//! What becomes of a request.

mod escaping;
mod outcomes;
mod timeouts;
