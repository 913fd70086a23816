//! Changes of leader under load.

mod failover;
mod transfer;
