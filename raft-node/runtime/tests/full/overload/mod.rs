//! A node with more requests than it can take, or whose state machine is behind or has failed.

mod clients;
mod requests;
