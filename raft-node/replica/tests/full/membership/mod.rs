//! Members that come, go, move and are repaired.

mod addresses;
mod changes;
mod repair;
mod wipes;
