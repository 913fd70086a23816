//! Tests of the core from outside.

mod disks;
mod elections;
mod full;
mod fuzz;
mod interface;
mod membership;
mod quiescence;
mod reads;
mod replication;
mod rules;
mod scripts;
mod server;
mod sharing;
mod simulation;
