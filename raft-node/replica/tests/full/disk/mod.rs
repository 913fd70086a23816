//! A `DiskApp` on real nodes.

mod recovery;
mod slow_calls;
