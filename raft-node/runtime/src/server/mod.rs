//! The node's end of the client protocol. [`Service`] answers the connections that
//! [`Builder::serve_clients`](crate::Builder::serve_clients) hands over.

mod checker;
mod quota;
mod readiness;
mod served;
mod service;
mod sink;
pub(crate) mod status_only;

#[doc(hidden)]
pub use checker::Checker;
pub use service::{Admission, Counters, Service, ServiceLimits};
#[doc(hidden)]
pub use service::{Taker, Ticket};
