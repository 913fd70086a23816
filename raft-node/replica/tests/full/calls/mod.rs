//! Commands and reads at a member.

mod failures;
mod forwarding;
mod leadership;
mod linearizability;
mod quick;
