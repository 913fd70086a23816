//! Commands, queries and administrative calls of shards.

mod availability;
mod callers;
mod rights;
