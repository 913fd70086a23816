//! Tests with real nodes of the lower layer, which run only with `cargo xtask test --full`.

mod admission;
mod backups;
mod catch_up;
mod groups;
mod handle;
mod overload;
mod proposals;
mod reads;
mod startup;
