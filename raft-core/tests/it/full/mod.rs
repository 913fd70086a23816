//! The simulations with more seeds and states, and real processes.

mod explore;
mod lab;
mod processes;
mod sharing;
mod swarm;
