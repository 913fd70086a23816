//! What the other folders share: limits on memory, errors, conversions, passwords, tokens and URLs.

// Each module imports only those above it.
pub(crate) mod blocking;
pub(crate) mod budget;
pub(crate) mod errors;
pub(crate) mod gate;
pub mod settings;
pub(crate) mod token;
pub mod url;

pub(crate) mod convert;
pub(crate) mod passwords;
pub(crate) mod streams;

/// The version of etcd whose behaviour clients may count on. They read it as three numbers.
pub const VERSION: &str = "3.6.0";
