//! The transport over QUIC.
//!
//! An [`endpoint`] has a [`link`] for each peer. The node with the lower id [`dial`]s, and a [`session`] serves the
//! connection, with a [`transfer`] for each snapshot and a stream for forwarded [`requests`]. A [`client`] only dials.
//! Nodes of different [`founding`]s refuse each other, and learn more of each other by an [`inquiry`]. Where UDP does
//! not pass, or its [`loss`] is heavy, the packets travel over [`tcp`]. Groups get [`fair`] shares of a stream.

pub(crate) mod client;
pub(crate) mod config;
pub(crate) mod congestion;
mod dial;
pub(crate) mod endpoint;
mod endpoints;
pub(crate) mod error;
pub(crate) mod fair;
mod fallback;
pub(crate) mod founding;
mod inquiry;
mod link;
mod loss;
pub(crate) mod metrics;
mod mtu;
mod readiness;
mod refusal;
pub(crate) mod reports;
pub(crate) mod requests;
mod reset;
mod sender;
mod session;
mod socket;
mod statement;
pub(crate) mod tcp;
mod transfer;
