//! Linearizable reads. Leases and reads at followers are in `elections/handover.rs`.

mod earlier_terms;
mod rounds;
