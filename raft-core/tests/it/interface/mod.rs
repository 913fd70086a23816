//! The contract between the core and the program that drives it.

mod bad_input;
mod construction;
pub(crate) mod driver;
mod has_output;
mod serialization;
