//! One call, as gRPC or as JSON: how its requests are decoded, and how its replies are sent.

// Each module imports only those above it.
pub(crate) mod body;
pub(crate) mod format;
mod json;
mod keys;
pub(crate) mod spare;

pub(crate) mod events;
pub(crate) mod reply;
pub(crate) mod request;

mod frames;

pub(crate) mod call;
pub(crate) mod list;
