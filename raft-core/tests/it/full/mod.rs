//! The simulations with more seeds and states, and the examples.

#[path = "../../../examples/counter.rs"]
mod counter;
#[path = "../../../examples/driver.rs"]
mod driver;
mod explore;
mod lab;
mod processes;
mod swarm;
