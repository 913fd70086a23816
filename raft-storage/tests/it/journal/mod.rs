//! The log in the journal.

mod frames;
mod reopening;
