//! The simulations with more seeds and states, and the examples.

#[path = "../../../examples/counter.rs"]
mod counter;
mod explore;
mod lab;
mod processes;
mod swarm;
