//! Who becomes the leader, and when.

mod early_election;
mod handover;
mod lasting_faults;
mod pre_vote;
mod quick_start;
mod timers;
