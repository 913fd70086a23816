//! Why a node could not be reached, and when to try again.

use std::time::Duration;

use quinn::{Connection, ConnectionError, TransportErrorCode};
use raft_net::{CloseCode, DialError};
use tokio::time::Instant;

/// How long the error of a failed attempt to connect is also returned to new requests, instead of another attempt.
const COOL_DOWN: Duration = Duration::from_millis(50);
/// Shortest time between the beginnings of two attempts that requests cause. An attempt at a node that is down takes
/// longer anyway.
const APART: Duration = Duration::from_millis(250);
/// How often [`APART`] doubles while a node goes on refusing. A refusal may cost it a whole handshake, and hundreds of
/// clients may be too many for it, or have the same expired certificate.
const DOUBLINGS: u32 = 3;
/// A TLS alert (RFC 8446, section 6.2).
pub(crate) const NO_APPLICATION_PROTOCOL: u8 = 120;

/// Why a node was not reached.
pub(crate) struct Unreachable {
    pub(crate) why: String,
    /// Something answered, and the connection was refused: by that end or by this one.
    pub(crate) is_refusal: bool,
    /// The other end does not speak the protocol.
    pub(crate) lacks_protocol: bool,
    /// The other end has verified this end's certificate, and refuses it, as it does with one that is revoked.
    pub(crate) refuses_certificate: bool,
}

impl Unreachable {
    pub(crate) fn refusal(why: String) -> Self {
        Unreachable { why, is_refusal: true, lacks_protocol: false, refuses_certificate: false }
    }

    /// For a `connection` that has ended after its handshake, before it gave a stream.
    pub(crate) fn without_stream(connection: &Connection, why: String) -> Self {
        match connection.close_reason() {
            Some(ConnectionError::ApplicationClosed(close))
                if close.error_code == (CloseCode::Unnamed as u8).into() =>
            {
                Unreachable { refuses_certificate: true, ..Unreachable::refusal(why) }
            }
            _ => Unreachable::refusal(why),
        }
    }

    /// The causes at all addresses of a node as one. If one of them is silent, the node may come back there.
    pub(crate) fn everywhere(causes: Vec<Unreachable>) -> Self {
        let is_refusal = causes.iter().all(|cause| cause.is_refusal);
        let lacks_protocol = causes.iter().any(|cause| cause.lacks_protocol);
        let why = causes.into_iter().map(|cause| cause.why).collect::<Vec<_>>().join("; ");
        Unreachable { why, is_refusal, lacks_protocol, refuses_certificate: false }
    }
}

impl From<String> for Unreachable {
    fn from(why: String) -> Self {
        Unreachable { why, is_refusal: false, lacks_protocol: false, refuses_certificate: false }
    }
}

impl From<DialError> for Unreachable {
    fn from(error: DialError) -> Self {
        let is_refusal = match &error {
            DialError::Handshake { source: ConnectionError::TimedOut | ConnectionError::LocallyClosed, .. } => false,
            other => matches!(other, DialError::Handshake { .. }),
        };
        let lacks_protocol = matches!(&error, DialError::Handshake { source: ConnectionError::ConnectionClosed(close), .. }
            if close.error_code == TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL));
        Unreachable { why: error.to_string(), is_refusal, lacks_protocol, refuses_certificate: false }
    }
}

/// An attempt to connect that has failed.
pub(crate) struct FailedDial {
    pub(crate) begun: Instant,
    pub(crate) ended: Instant,
    /// The addresses that were tried.
    pub(crate) places: Vec<String>,
    pub(crate) cause: Unreachable,
}

/// The failures at one node since it was last reached.
#[derive(Default)]
pub(crate) struct FailedDials {
    /// The last one, and until when no other attempt is made.
    last: Option<(FailedDial, Instant)>,
    /// Refusals in a row.
    refusals: u32,
}

impl FailedDials {
    /// `random` is between 0 and 1. It keeps clients that were refused together from coming back together.
    pub(crate) fn add(&mut self, failure: FailedDial, random: f64) {
        self.refusals = if failure.cause.is_refusal { self.refusals.saturating_add(1) } else { 0 };
        let longest = APART * (1 << self.refusals.saturating_sub(1).min(DOUBLINGS));
        let apart = longest.mul_f64(0.5 + random / 2.0).max(APART);
        let until = (failure.begun + apart).max(failure.ended + COOL_DOWN);
        self.last = Some((failure, until));
    }

    /// The cause that answers a request, instead of another attempt at `places`. The request has waited since `asked`.
    pub(crate) fn standing(&self, places: &[String], asked: Instant, now: Instant) -> Option<&Unreachable> {
        let (failure, until) = self.last.as_ref()?;
        ((failure.ended >= asked || now < *until) && failure.places == places).then_some(&failure.cause)
    }

    pub(crate) fn is_certificate_refused(&self) -> bool {
        self.last.as_ref().is_some_and(|(failure, _)| failure.cause.refuses_certificate)
    }

    pub(crate) fn forget_refused_certificate(&mut self) {
        if self.is_certificate_refused() {
            *self = FailedDials::default();
        }
    }

    /// The last refusal at `places`, if it is too early to try again.
    pub(crate) fn refusal(&self, places: &[String]) -> Option<&Unreachable> {
        let now = Instant::now();
        self.standing(places, now, now).filter(|cause| cause.is_refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Milliseconds until the next attempt, after a failure at once.
    fn pause(failures: &mut FailedDials, is_refusal: bool, random: f64) -> u64 {
        let (begun, cause) = (Instant::now(), Unreachable { is_refusal, ..String::new().into() });
        failures.add(FailedDial { begun, ended: begun, places: Vec::new(), cause }, random);
        let is_over = |millis: &u64| {
            let now = begun + Duration::from_millis(*millis);
            failures.standing(&[], now, now).is_none()
        };
        (1..10_000).find(is_over).unwrap()
    }

    #[test]
    fn only_refusals_in_a_row_make_the_pauses_longer() {
        for (random, pauses) in [(0.0, [250, 250, 500, 1000, 1000]), (1.0, [250, 500, 1000, 2000, 2000])] {
            let mut failures = FailedDials::default();
            assert_eq!([true; 5].map(|is_refusal| pause(&mut failures, is_refusal, random)), pauses);
            assert_eq!([false, false, true].map(|is_refusal| pause(&mut failures, is_refusal, random)), [250; 3]);
        }
    }

    #[test]
    fn a_handshake_that_times_out_is_no_refusal() {
        let (node, address) = (raft_core::NodeId(1), ([127, 0, 0, 1], 1).into());
        let is_refusal = |source| Unreachable::from(DialError::Handshake { node, address, source }).is_refusal;
        assert_eq!([ConnectionError::TimedOut, ConnectionError::VersionMismatch].map(is_refusal), [false, true]);
    }

    #[test]
    fn a_node_that_is_silent_at_one_address_has_not_refused() {
        let cause =
            Unreachable::everywhere(vec![Unreachable::refusal("another node".into()), "silent".to_owned().into()]);
        assert_eq!((cause.why.as_str(), cause.is_refusal), ("another node; silent", false));
    }
}
