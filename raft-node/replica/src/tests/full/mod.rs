//! Tests with real nodes that need private items.

mod clocks;
mod forged_commands;
mod leadership;
