//! The tests that are slow, or need strace.

mod contract;
mod failing_disk;
mod space;
