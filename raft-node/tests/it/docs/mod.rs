//! The manual agrees with the program.

mod configuration;
mod tutorial;
