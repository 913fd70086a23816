//! Certificates and keys: the names in them, and how they are made, read and checked.

mod algorithms;
mod any_name;
mod authority;
pub(crate) mod explain;
pub(crate) mod files;
mod filter;
pub mod hosts;
pub(crate) mod identity;
mod mixed;
pub(crate) mod names;
pub(crate) mod pair;
mod pem;
pub mod pki;
pub mod renewal;
mod revocation;
pub mod tcp;
#[doc(hidden)]
pub mod tcp_client;
