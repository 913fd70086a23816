//! Corrupt and lost data that the other nodes replace.

mod copies;
mod nodes;
