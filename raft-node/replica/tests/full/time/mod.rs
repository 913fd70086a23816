//! The agreed time on real nodes.

mod clocks;
mod faults;
mod upgrade;
mod wrong_clocks;
