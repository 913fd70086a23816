//! Changes of the membership.

mod changes;
mod compaction;
mod promotion;
