//! Members that are added, removed, replaced or moved.

mod addresses;
mod members;
