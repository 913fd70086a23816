//! Exactly once: a command that is repeated takes effect once (thesis, section 6.3).
//!
//! Within a *session* a command whose outcome is unknown can be sent again, because the state machine remembers what it
//! has replied. Put [`Once`] around a machine that keeps nothing on a disk, and give each client a [`Session`], whose
//! commands take any [`Route`] to the leader. A machine with durable state keeps the table of [`Sessions`] itself.
//!
//! `raft_node::sessions` has an example.

mod envelope;
mod kept;
mod once;
mod session;
mod table;

pub use envelope::{Envelope, SessionAnswer, command_of};
pub use once::Once;
pub use session::{Route, Session, SessionError, has_expired};
pub use table::{Refused, SessionLimits, Sessions, Ticket, first_serial};
