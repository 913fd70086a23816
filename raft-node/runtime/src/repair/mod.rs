//! Repair without a person: a damaged node is rebuilt from the others, under a new identity.
//!
//! 1. It has the others keep its place, and asks the leader to remove it. A node with shards leaves each of those first.
//!    Its files stay as they are.
//! 2. The removal is committed. So a majority works without it, and has every acknowledged write.
//! 3. Its next start sets the files aside, and begins with an empty log.
//! 4. It adds itself as a learner, and asks for its vote, which the leader grants once it has caught up.
//!
//! These are the changes that an operator would make, so safety rests on the core alone. The record lets a node go on
//! after a crash at any step.

mod cause;

mod files;

mod record;

mod plan;

mod peers;
mod place;

mod shared;

mod groups;
mod leaving;
mod running;

#[cfg(feature = "fuzzing")]
pub mod fuzzing;

pub use cause::Cause;
pub use files::folders as set_aside_folders;
pub use groups::Departure;
pub use shared::{Repair, Repairs};
