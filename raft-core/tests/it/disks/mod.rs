//! Servers whose disks stall, or lose entries.

mod deleted_logs;
mod lost_entries;
mod stalls;
