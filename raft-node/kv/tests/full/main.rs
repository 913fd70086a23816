//! The tests of the store that need strace.

mod failing_disk;
