//! Waiting for what must happen. A test waits for a condition, never for a fixed time.

use std::fmt::Debug;
use std::ops::ControlFlow::{self, Break, Continue};
use std::panic::Location;
use std::time::{Duration, Instant};

/// How long anything may take that must happen. Only a failing test waits so long, so it can allow for a busy machine.
pub const TIMEOUT: Duration = Duration::from_mins(2);

/// The pause between two attempts is a tenth of the time waited so far, within these limits.
const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// The result of an attempt: `true`, `Some` and `Ok` end the wait.
pub trait Attempt {
    /// What the wait returns.
    type Value;

    /// The value, or a description of the failure.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Attempt for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.ok_or_else(|| "false".to_owned())
    }
}

impl<T> Attempt for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "None".to_owned())
    }
}

impl<T, E: Debug> Attempt for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| format!("{error:?}"))
    }
}

/// Repeats `attempt` until it succeeds. After [`TIMEOUT`] the test fails, with `what` and the last failure.
#[track_caller]
pub fn eventually<A: Attempt>(what: &str, mut attempt: impl AsyncFnMut() -> A) -> impl Future<Output = A::Value> {
    let wait = Wait::new(what, TIMEOUT);
    async move {
        loop {
            let step = wait.after(attempt().await);
            let pause = match step {
                Break(value) => return value,
                Continue(pause) => pause,
            };
            tokio::time::sleep(pause).await;
        }
    }
}

/// [`eventually`], for a test without a runtime.
#[track_caller]
pub fn eventually_blocking<A: Attempt>(what: &str, mut attempt: impl FnMut() -> A) -> A::Value {
    let wait = Wait::new(what, TIMEOUT);
    loop {
        match wait.after(attempt()) {
            Break(value) => return value,
            Continue(pause) => std::thread::sleep(pause),
        }
    }
}

/// Awaits `future`. After [`TIMEOUT`] the test fails, with `what`.
#[track_caller]
pub fn soon<T>(what: &str, future: impl Future<Output = T>) -> impl Future<Output = T> {
    let wait = Wait::new(what, TIMEOUT);
    async move { tokio::time::timeout(wait.timeout, future).await.unwrap_or_else(|_| wait.fail("still pending")) }
}

struct Wait<'a> {
    what: &'a str,
    caller: &'static Location<'static>,
    start: Instant,
    timeout: Duration,
}

impl<'a> Wait<'a> {
    #[track_caller]
    fn new(what: &'a str, timeout: Duration) -> Self {
        Wait { what, caller: Location::caller(), start: Instant::now(), timeout }
    }

    /// Ends with the value of a successful attempt, or continues after a pause.
    fn after<A: Attempt>(&self, attempt: A) -> ControlFlow<A::Value, Duration> {
        let waited = self.start.elapsed();
        match attempt.into_result() {
            Ok(value) => Break(value),
            Err(failure) if waited >= self.timeout => self.fail(&failure),
            Err(_) => Continue((waited / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)),
        }
    }

    fn fail(&self, last: &str) -> ! {
        panic!("{}: not within {:?}: {} (last attempt: {last})", self.caller, self.timeout, self.what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_success_ends_the_wait() {
        let mut attempts = 1..;
        assert_eq!(eventually("the third", async || attempts.next().filter(|number| *number >= 3)).await, 3);
        assert_eq!(eventually_blocking("the sixth", || attempts.next().filter(|number| *number >= 6)), 6);
    }

    #[test]
    #[should_panic(expected = "a leader (last attempt: \"no quorum\")")]
    fn a_timeout_names_the_condition_and_the_last_failure() {
        let _ = Wait::new("a leader", Duration::ZERO).after(Err::<(), _>("no quorum"));
    }
}
