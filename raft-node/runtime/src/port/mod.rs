//! The native port: the one way from a client or another node to the application of a group.
//!
//! A [`Port`] does the framing, the limits, the rule of membership and the lookup of the group. It then gives the requests
//! that have come together to the group's [`GroupService`], each with a [`Ticket`] for its response.

// Each module imports only those above it.
pub(crate) mod limits;
mod quota;
mod readiness;
pub(crate) mod status;

mod sink;

mod audited;

mod administer;
pub(crate) mod bootstrap;

pub(crate) mod ticket;

pub(crate) mod service;

pub(crate) mod groups;
pub(crate) mod members;

pub(crate) mod dispatch;

mod connection;

#[cfg(doc)]
use self::{dispatch::Port, service::GroupService, ticket::Ticket};
