//! Applications for a `Replica` and for `Shards`, and what their tests share.
//!
//! Each application compiles the generic `Replica` once more, so define another only if its behaviour is a test's subject.

mod alarms;
mod counter;
mod disk;
mod gated;
mod replicas;

pub use self::alarms::*;
pub use self::counter::*;
pub use self::disk::*;
pub use self::gated::*;
pub use self::replicas::*;
