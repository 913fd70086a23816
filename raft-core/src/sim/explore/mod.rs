//! Every order of events, up to a bound: a breadth-first search through all states of a small cluster of real cores.
//!
//! The swarm picks events at random; this search tries them all. From a start, every event that can happen next is
//! tried in every state, and each state is entered once. Any message that was ever sent may arrive at any later time
//! (again, if [`Settings::repeats`]), or never: that covers loss, repetition, delay and reordering, without a bound of
//! their own. A server may crash at any moment, and starts again with any prefix of its pending writes, the next of
//! them torn. A write that has reached the disk, but was not reported to the core, needs no event of its own: it
//! differs from a pending write only in a crash, and a crash may keep pending writes.
//!
//! **Time.** Timers run out when the search says so, in any order, because servers know nothing of each other's clocks.
//! Between the events time stands still, and every timer begins anew after each event (`Raft::forget_time`). So states
//! that differ only in the time are one.
//!
//! **Snapshots.** A state machine may save its state at any moment. Its log is then compacted up to there, by a write
//! like any other. A snapshot is a message. Its sender learns at any later time, or never, that it has arrived; or is
//! told that it has not, which may be wrong. A snapshot is installed in the state machine first, and then in the log by
//! a write; a crash may come before, between and after.
//!
//! **Sleep.** If groups sleep, a server may die for good. Each of the others then hears at some time that its link to
//! that server is lost, as the transport must report. It may hear so without a reason, too.
//!
//! **What every state is checked for:** Election Safety, one vote a term, Log Matching, Leader Completeness, State
//! Machine Safety; committed entries are on the disks of a majority; reads see what was committed when they were
//! requested; what is compacted in a log is durable in the server's state machine, which has saved nothing but
//! committed entries; and a group does not sleep for ever although its leader is dead.
//!
//! **What every step is checked for:** the invariants of the core and its debug assertions; no anomaly is reported;
//! what a message promises is on the disk; memory and disk agree; terms, votes and commit indices are never taken back;
//! entries are applied in order and as they are on the disk.
//!
//! **How it is fast.** The states of single servers are numbered, and what an event does to one of them is computed
//! once. The state of the whole cluster is a list of numbers.

mod event;
mod history;
mod machine;
mod search;
mod server;
mod settings;
mod situations;
mod story;
mod world;

pub use search::{Counterexample, Limits, Progress, Report, explore};
pub use settings::{Settings, suite};
pub use situations::{Situation, Situations};

/// The properties that are checked, in words.
pub const PROPERTIES: [&str; 11] = [
    "election safety",
    "one vote a term, kept through crashes",
    "log matching",
    "leader completeness",
    "state machine safety",
    "what is committed is on the disks of a majority",
    "reads see what was committed when they were asked",
    "what a log has forgotten is in the durable state of its server's state machine",
    "nobody keeps, sends or takes over a snapshot of anything but what was committed",
    "when all who live sleep, one of them leads the others, or somebody is yet to hear of a lost link",
    "per step: the core's own invariants, promises backed by the disk, nothing taken back",
];
