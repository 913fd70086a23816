//! The quick tests of the program: one with real processes for each wiring, and those that start no node.

mod cli;
mod docs;
mod fuzz;
mod reference;
mod store;
mod wiring;
