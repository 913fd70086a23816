//! How a replica answers the requests that arrive at its node: from `Remote`s, administrators and other members.

pub(crate) mod admission;
pub(crate) mod clients;
pub(crate) mod rights;
pub(crate) mod service;
