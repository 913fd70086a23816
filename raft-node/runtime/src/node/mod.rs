//! Starts nodes, checks them in the background, and backs up, restores and recovers them.

pub(crate) mod backup;
pub(crate) mod builder;
mod compare;
mod free_space;
mod home;
pub(crate) mod launch;
pub(crate) mod node_builder;
pub(crate) mod recover;
mod refound;
pub(crate) mod renumber;
pub(crate) mod restore;
mod scrub;
pub(crate) mod serving;
mod setters;
pub(crate) mod settings;
pub(crate) mod shortfall;
mod start;
pub(crate) mod stopped;
pub(crate) mod survey;
pub(crate) mod survivor;
