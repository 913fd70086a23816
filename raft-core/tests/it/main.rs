//! Tests of the core from outside.

mod bad_input;
mod batches;
mod conflicts;
#[path = "../../examples/counter.rs"]
mod counter;
mod driving;
mod early_election;
mod explore;
mod fuzz;
mod hand;
mod handover;
mod lab;
mod lagging;
mod lasting;
mod lost_entries;
mod members;
mod news;
mod processes;
mod promotion;
mod quick_start;
mod quiescence;
mod returning;
mod review;
mod rounds;
mod rules;
mod scripts;
mod serialized;
mod sharing;
mod survivors;
mod swarm;
mod worth;
