//! Whole clusters under random mixes of faults.
//!
//! Each seed decides how many servers there are and with which settings, what the network and the disks do to them, and
//! what clients ask of them. The faults go on for a minute or more of virtual time; then they end, and the cluster must
//! recover.
//!
//! What every run is checked for:
//!
//! - Raft's safety properties, by the [`checker`](super::checker), after every event;
//! - the core's own invariants, by [`Raft::check_invariants`](crate::Raft::check_invariants), whenever a core has
//!   reported an event (a change of its role or a truncation, say), and otherwise only every 32nd time that a server
//!   has worked: the check takes time in proportion to the log in memory;
//! - every change that was acknowledged is committed, on the disks of a majority, and all state machines are equal;
//! - what the clients saw of each key is [linearizable](super::linearizability);
//! - a command that a client repeats in its session, because it does not know the outcome, is applied at most once and
//!   gets the same answer each time; and an attempt is never applied if such a client was told that nothing happened;
//! - a server that gets a vote has all that its leader had committed a few election timeouts before, unless the change is forced;
//! - once the faults have ended, a leader is elected, every client is served, and all servers come to the same state, within a bound.
//!
//! When a sync fails, the simulation itself stops the server. That the real writer stops then, and acknowledges
//! nothing, is tested in `raft-node`.
//!
//! Parts: [`mix`] is what a seed decides; [`sometimes`] counts what occurred; the others are private: the servers with
//! their disks, clocks and state machines, the network, the clients, the operator, which changes the membership, and
//! the nemesis, which injects faults.

mod carry_out;
mod client;
mod clock;
mod conversation;
mod finale;
mod greeting;
pub mod mix;
mod nemesis;
mod network;
mod old_disks;
mod once;
mod operator;
mod promotions;
pub mod registers;
mod repair;
mod replica;
mod returns;
mod server;
mod sessions;
pub mod sometimes;
#[cfg(test)]
mod tests;
mod transfer;
pub mod watch;
pub mod workload;
mod world;

use std::time::Duration;

use self::mix::Mix;
use self::registers::Registers;
use self::sometimes::Counts;
use self::watch::Watch;
use self::workload::Workload;

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// What went wrong, if anything did.
    pub failure: Option<String>,
    /// How much virtual time passed.
    pub simulated: Duration,
    /// How long the cluster took to recover from the faults. If groups sleep, from the last fault: the death of the
    /// sleeping leader. `None` if the run failed before all faults ended.
    pub recovery: Option<Duration>,
    /// Operations of clients that succeeded.
    pub completed: u64,
    /// Commands whose outcome the clients never learned.
    pub in_doubt: u64,
    /// Commands that were committed.
    pub committed: u64,
    /// Events that were handled.
    pub events: u64,
    /// Objects whose history could not be checked for linearizability within the budget.
    pub unknown: u64,
    /// The rare situations that occurred.
    pub counts: Counts,
    /// Depends on everything that happened: equal for two runs of a seed.
    pub fingerprint: u64,
}

/// Runs the mix of a seed. `watch` receives the log of the run.
pub fn run(seed: u64, watch: Option<&mut dyn Watch>) -> Report {
    run_mix(seed, Mix::of(seed), watch)
}

/// Runs a mix of your own, with the random numbers of `seed`.
pub fn run_mix(seed: u64, mix: Mix, watch: Option<&mut dyn Watch>) -> Report {
    run_workload::<Registers>(seed, mix, watch)
}

/// Runs a mix on a state machine of your own.
pub fn run_workload<W: Workload>(seed: u64, mix: Mix, watch: Option<&mut dyn Watch>) -> Report {
    world::SwarmWorld::<W>::new(seed, mix, watch).run()
}
