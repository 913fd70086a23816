//! The quick tests of the program: one with real processes for each wiring, and those that start no node.

mod fuzz;
mod wiring;
