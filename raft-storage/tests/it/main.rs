//! Integration tests of the stores.

mod contract;
mod directory;
mod full;
mod fuzz;
mod journal;
mod rocks;
mod support;
