//! The node's end of the client protocol.
//!
//! [`Service`] answers the connections that [`Builder::serve_clients`](crate::Builder::serve_clients) hands over. It is one
//! implementation of [`GroupService`]. `Replica` and the key-value store have their own, and give them to
//! [`Node::serve`](crate::Node::serve).

mod service;
pub(crate) mod status_only;

pub use service::{Admission, Counters, Service};

pub use crate::port::bootstrap::Bootstrap;
pub use crate::port::limits::ServiceLimits;
pub use crate::port::service::{GroupService, without_shards};
pub use crate::port::status::ServiceStatus;
pub use crate::port::ticket::{Batch, InProgress, Ticket, carry_out};
