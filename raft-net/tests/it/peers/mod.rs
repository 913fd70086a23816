//! The connections between peers, and what they carry.

mod addresses;
mod full;
mod messages;
mod moves;
mod reports;
mod requests;
