//! The manual agrees with the program.

mod tutorial;
