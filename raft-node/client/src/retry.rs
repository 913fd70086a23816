//! The rule for retries, which clients and nodes share. A [`Client`](crate::Client) applies it by itself.
//!
//! [`next`] decides whether a failed attempt is followed by another. Its callers only find the node to ask, and add their
//! backoff to the wait.

use std::time::Duration;

pub use crate::failure::{Failure, GivenUp, judge};

/// What a second copy of a request would do. That decides what follows an attempt whose outcome is in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// It would count twice, so the request ends.
    Never,
    /// It is recognised, for example by its session. The request is repeated, and the doubt remembered.
    Recognised,
    /// The effect does not matter, as with a read. The request is repeated, and the doubt forgotten.
    Harmless,
}

/// Which answers of a node a request waits out. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitsOut {
    /// The first answer counts.
    Nothing,
    /// The node is busy.
    Overload,
    /// The node does not lead, is stopping, or does not have the group.
    Elections,
    /// The node refuses the request for now.
    Refusals,
}

/// How persistent one request is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rules {
    /// What a second copy would do.
    pub repeat: Repeat,
    /// Which answers are not final.
    pub waits_out: WaitsOut,
    /// Whether the request goes on if it could not be sent.
    pub redials: bool,
    /// So many attempts in doubt end the request.
    pub max_in_doubt: u32,
    /// Whether another node may accept what one has refused for good, like a query that only a newer program knows.
    pub asks_around: bool,
}

impl Rules {
    /// For a request that outlasts lost connections until its deadline.
    pub const fn new(repeat: Repeat, waits_out: WaitsOut) -> Self {
        Rules { repeat, waits_out, redials: true, max_in_doubt: u32::MAX, asks_around: false }
    }

    /// For a request to one particular node, which ends if that node is unreachable. It is repeated once after a lost
    /// connection: that may have led to the node's previous process.
    pub const fn at_one_node(repeat: Repeat, waits_out: WaitsOut) -> Self {
        Rules { redials: false, max_in_doubt: 2, ..Rules::new(repeat, waits_out) }
    }
}

/// What follows a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The failure is final.
    Never,
    /// There would be another attempt, given time.
    OutOfTime,
    /// Look for the node to ask, and try again.
    Reroute,
    /// Ask the same node again, after at least this time.
    After(Duration),
    /// Offer the request once to each other node. If none accepts it, the failure is final.
    AskAround,
}

/// Decides what follows a `failure`. `in_doubt` counts the attempts that may have an effect, including this one. `spare` is
/// how long the request can wait, and still have time for another attempt.
pub fn next(rules: Rules, failure: &Failure, in_doubt: u32, spare: Duration) -> Retry {
    let waits_out = |level| rules.waits_out >= level;
    let may_copy = rules.repeat != Repeat::Never && in_doubt < rules.max_in_doubt;
    let retry = match failure {
        Failure::NoLeader
        | Failure::NotLeader(..)
        | Failure::NoGroup(_)
        | Failure::Stopping(_)
        | Failure::Unconfirmed
        | Failure::Unanswered
            if waits_out(WaitsOut::Elections) =>
        {
            Retry::Reroute
        }
        Failure::NotSent(..) if rules.redials => Retry::Reroute,
        Failure::InDoubt(..) if may_copy => Retry::Reroute,
        // The session of a `Replica` or a `Remote` answers the copy briefly: applied, but the reply was not kept.
        Failure::ReplyTooLong(..)
            if may_copy && rules.repeat == Repeat::Recognised && waits_out(WaitsOut::Refusals) =>
        {
            Retry::Reroute
        }
        Failure::Busy(told) if waits_out(WaitsOut::Overload) => Retry::After(*told),
        Failure::RefusedForNow(_) if waits_out(WaitsOut::Refusals) => Retry::After(Duration::ZERO),
        Failure::Refused(_) if rules.asks_around => return Retry::AskAround,
        _ => return Retry::Never,
    };
    let wait = if let Retry::After(wait) = retry { wait } else { Duration::ZERO };
    if wait < spare { retry } else { Retry::OutOfTime }
}

/// What one request remembers of its failed attempts.
///
/// Invariant: once an attempt was in doubt, [`doubt`](Self::doubt) says so, unless copies are [harmless](Repeat::Harmless).
#[derive(Clone, Debug)]
pub struct Retries {
    /// They may change between two attempts.
    pub rules: Rules,
    in_doubt: u32,
    doubt: Option<String>,
}

impl Retries {
    /// For a request without an attempt yet.
    pub fn new(rules: Rules) -> Self {
        Retries { rules, in_doubt: 0, doubt: None }
    }

    /// Notes a `failure`, and asks [`next`].
    pub fn after(&mut self, failure: &Failure, spare: Duration) -> Retry {
        if failure.may_have_effect() {
            self.in_doubt = self.in_doubt.saturating_add(1);
            self.doubt = (self.rules.repeat != Repeat::Harmless).then(|| failure.to_string());
        }
        next(self.rules, failure, self.in_doubt, spare)
    }

    /// Why an attempt may have an effect, if one may.
    pub fn doubt(&self) -> Option<&str> {
        self.doubt.as_deref()
    }

    /// Ends the request, whose last `failure` was followed by `retry`.
    pub fn give_up(&self, failure: Failure, retry: Retry) -> GivenUp {
        GivenUp { failure, is_out_of_time: retry == Retry::OutOfTime, not_ready: None, doubt: self.doubt.clone() }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::Retry::{After, AskAround, Never, OutOfTime, Reroute};
    use super::*;

    const NODE: NodeId = NodeId(1);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn each_failure_has_its_retry() {
        let rules = [
            // A status, a `Raft` as a route, a write without a session, a read, and a `Remote`'s command and query.
            Rules::at_one_node(Repeat::Harmless, WaitsOut::Nothing),
            Rules::at_one_node(Repeat::Recognised, WaitsOut::Overload),
            Rules::new(Repeat::Never, WaitsOut::Elections),
            Rules::new(Repeat::Harmless, WaitsOut::Elections),
            Rules::new(Repeat::Recognised, WaitsOut::Refusals),
            Rules { asks_around: true, ..Rules::new(Repeat::Harmless, WaitsOut::Elections) },
        ];
        let why = String::new;
        let rerouted = [Never, Never, Reroute, Reroute, Reroute, Reroute];
        let told = After(SECOND);
        for (failure, expected) in [
            (Failure::NoLeader, rerouted),
            (Failure::NotLeader(NODE, None), rerouted),
            (Failure::NoGroup(NODE), rerouted),
            (Failure::Stopping(NODE), rerouted),
            (Failure::NotSent(NODE, why()), rerouted),
            (Failure::Unconfirmed, rerouted),
            (Failure::Unanswered, rerouted),
            (Failure::InDoubt(NODE, why()), [Reroute, Reroute, Never, Reroute, Reroute, Reroute]),
            (Failure::ReplyTooLong(NODE, why()), [Never, Never, Never, Never, Reroute, Never]),
            (Failure::Busy(SECOND), [Never, told, told, told, told, told]),
            (Failure::RefusedForNow(why()), [Never, Never, Never, Never, After(Duration::ZERO), Never]),
            (Failure::Refused(why()), [Never, Never, Never, Never, Never, AskAround]),
            (Failure::BadRequest(why()), [Never; 6]),
            (Failure::TooLarge { size: 2, limit: 1 }, [Never; 6]),
            (Failure::Unsupported(NODE), [Never; 6]),
            (Failure::Stopped, [Never; 6]),
        ] {
            assert_eq!(rules.map(|rules| next(rules, &failure, 1, 2 * SECOND)), expected, "{failure:?}");
            let late = expected.map(|retry| if matches!(retry, Reroute | After(_)) { OutOfTime } else { retry });
            assert_eq!(rules.map(|rules| next(rules, &failure, 1, Duration::ZERO)), late, "{failure:?}");
        }
        assert_eq!(next(rules[2], &Failure::Busy(2 * SECOND), 0, SECOND), OutOfTime, "no use in waiting");
    }

    #[test]
    fn attempts_in_doubt_are_counted_and_remembered_unless_they_are_harmless() {
        let lost = Failure::InDoubt(NODE, "lost".to_owned());
        for (repeat, is_remembered) in [(Repeat::Recognised, true), (Repeat::Harmless, false)] {
            let mut retries = Retries::new(Rules::at_one_node(repeat, WaitsOut::Elections));
            assert_eq!([&lost, &Failure::NoLeader].map(|failure| retries.after(failure, SECOND)), [Reroute; 2]);
            assert_eq!(retries.doubt().is_some(), is_remembered);
            assert_eq!(retries.after(&lost, SECOND), Never);
        }
    }
}
