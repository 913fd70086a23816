//! The decisions before a node runs, without I/O: what a start does with its directory, and whether a disaster recovery
//! or a restore may go ahead.

mod plan;
pub mod survey;

pub use self::plan::{EtcdFlags, Force, Interrupted, Mode, Outcome, Refusal, Request, Setup, Start, plan};
pub use crate::base::files::marker::Marker;
pub use crate::base::files::stored::{EtcdFolder, LogState, Role, Stored};
