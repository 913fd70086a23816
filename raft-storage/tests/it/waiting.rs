//! Waiting for a thread of a store. The unit tests use this file, too.

use std::time::{Duration, Instant};

/// Fails the test if that takes more than a minute.
pub(crate) fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let begin = Instant::now();
    while !is_so() {
        assert!(begin.elapsed() < Duration::from_mins(1), "never: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}
