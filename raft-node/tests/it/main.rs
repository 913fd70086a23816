//! Tests with real `raft-node` processes.

mod actor;
mod admission;
mod catch_up;
mod certificates;
mod clients;
mod cluster;
mod command_line;
mod compare;
mod conformance;
#[path = "../../../raft-core/tests/it/corpus.rs"]
mod corpus;
mod damage;
mod documentation;
mod failing_store;
mod failover;
#[path = "../../../raft-net/tests/it/frugal.rs"]
mod frugal;
mod fuzz;
mod groups;
mod guest;
mod health;
mod history;
mod input;
mod library;
mod members;
mod moves;
mod pipes;
mod progress;
mod read_from;
mod reads;
mod recovery;
mod refusals;
mod repair;
mod replica;
mod replica_faults;
mod review;
mod room;
mod scripted;
mod scrub;
mod secrets;
mod sessions;
mod setup;
mod snapshots;
mod space;
mod transfer;
mod tutorial;
