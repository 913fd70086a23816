//! Keeps a busy group from holding up the others on a stream that they share.
//!
//! Groups take turns in a [`FairQueue`]. That helps only if the stream behind it is short, but QUIC takes a whole flow
//! control window at once. So while there is [`Contention`], the writer lets the [`SendDepth`] fall before it takes more.

mod contention;
mod depth;
mod queue;

pub use contention::Contention;
pub use depth::SendDepth;
pub use queue::FairQueue;
