//! Which connection gives its place to a new one. No I/O.

use std::time::{Duration, Instant};

use super::activity::Activity;

/// A connection counts as stalled once the node has waited so long for its client.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionState {
    /// The node has been waiting for the client for longer than the [`GRACE`].
    Stalled,
    /// The node has only just begun to wait for the client, as in any handshake.
    Awaited,
    Idle,
    /// Each of its streams has been waiting for longer than the [`GRACE`]. The client may only be slow to read.
    Behind,
}

/// A connection that may be displaced.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    /// A later connection has a higher number.
    pub(super) number: u64,
    pub(super) state: ConnectionState,
    /// The time since its last progress.
    pub(super) silence: Duration,
}

impl Candidate {
    /// `None` for a connection that has a request in progress or a stream.
    pub(super) fn of(number: u64, activity: &Activity, now: Instant) -> Option<Self> {
        let silence = activity.silence(now);
        let state = if activity.is_blocked() && silence >= GRACE {
            if activity.is_served() { ConnectionState::Behind } else { ConnectionState::Stalled }
        } else if activity.is_served() {
            return None;
        } else if activity.awaits_client() {
            ConnectionState::Awaited
        } else {
            ConnectionState::Idle
        };
        Some(Candidate { number, state, silence })
    }
}

/// The candidates that have one origin, oldest first.
#[derive(Debug)]
pub(super) struct Crowd {
    pub(super) candidates: Vec<Candidate>,
    /// So many of them do not count when crowds are compared.
    pub(super) spared: usize,
}

impl Crowd {
    fn in_state(&self, state: ConnectionState) -> impl Iterator<Item = &Candidate> {
        self.candidates.iter().filter(move |candidate| candidate.state == state)
    }
}

/// The position of a crowd, and the number of its connection that is displaced. They compete for so many `places`.
///
/// Stalled connections go first, then idle ones, then those that are behind. Newcomers need a moment for their handshake,
/// so a quarter of the places may be awaited before the last two kinds are spared. But newcomers get at most half of the
/// places that are not served. Otherwise a burst of them would evict every idle client from a port that is nearly full
/// of watches. Each time, the largest crowd gives way.
pub(super) fn choose(crowds: &[Crowd], places: usize) -> Option<(usize, u64)> {
    let count = |state| crowds.iter().map(|crowd| crowd.in_state(state).count()).sum::<usize>();
    let candidates: usize = crowds.iter().map(|crowd| crowd.candidates.len()).sum();
    let most_awaited = (places / 4).min(candidates / 2);
    let state = if count(ConnectionState::Stalled) > 0 {
        ConnectionState::Stalled
    } else if count(ConnectionState::Awaited) > most_awaited {
        ConnectionState::Awaited
    } else if count(ConnectionState::Idle) > 0 {
        ConnectionState::Idle
    } else if count(ConnectionState::Behind) > 0 {
        ConnectionState::Behind
    } else {
        ConnectionState::Awaited
    };
    let offers = crowds.iter().enumerate().filter_map(|(position, crowd)| {
        let size = crowd.in_state(state).count();
        // The older half of the idle connections stays: those clients were there before a leak began.
        let staying = if state == ConnectionState::Idle { size / 2 } else { 0 };
        let candidate = crowd.in_state(state).skip(staying).max_by_key(|candidate| candidate.silence)?;
        Some((size.saturating_sub(crowd.spared), candidate, position))
    });
    let (_, candidate, position) = offers.max_by_key(|(weight, candidate, _)| (*weight, candidate.silence))?;
    Some((position, candidate.number))
}

#[cfg(test)]
mod tests {
    use super::ConnectionState::{Awaited, Behind, Idle, Stalled};
    use super::*;

    /// Each connection has been silent for longer than the next.
    fn crowd(states: &[ConnectionState]) -> Crowd {
        let candidate = |(number, &state)| Candidate { number, state, silence: Duration::from_secs(99 - number) };
        Crowd { candidates: (0..).zip(states).map(candidate).collect(), spared: 0 }
    }

    #[test]
    fn stalled_connections_go_before_idle_ones_and_newcomers_get_a_moment() {
        for (states, expected) in [
            (&[Idle, Awaited, Stalled, Stalled][..], Some(2)),
            (&[Idle, Idle, Idle, Awaited], Some(1)),
            (&[Idle, Idle, Idle, Idle], Some(2)),
            (&[Idle, Idle, Awaited, Awaited], Some(2)),
            (&[Behind, Idle], Some(1)),
            (&[Awaited, Behind], Some(1)),
            (&[Awaited], Some(0)),
            (&[], None),
        ] {
            assert_eq!(choose(&[crowd(states)], 4).map(|(_, number)| number), expected, "{states:?}");
        }
    }

    #[test]
    fn at_a_port_that_is_nearly_full_of_watches_newcomers_evict_each_other() {
        let (places, idle_client) = (100, || crowd(&[Idle]));
        assert_eq!(choose(&[crowd(&[Idle, Awaited, Awaited, Awaited])], places), Some((0, 1)));
        assert_eq!(choose(&[idle_client(), crowd(&[Awaited; 9])], places), Some((1, 0)));
        assert_eq!(choose(&[idle_client(), crowd(&[Idle, Idle, Idle, Awaited])], places), Some((1, 1)));
        assert_eq!(choose(&[idle_client(), crowd(&[Awaited])], places), Some((0, 0)), "a handshake can finish");
    }

    #[test]
    fn the_largest_crowd_gives_way_and_a_peer_is_spared() {
        let peer = |size| Crowd { spared: 8, ..crowd(&vec![Awaited; size]) };
        assert_eq!(choose(&[crowd(&[Awaited; 2]), crowd(&[Awaited])], 3), Some((0, 0)));
        assert_eq!(choose(&[crowd(&[Awaited]), peer(2)], 3), Some((0, 0)));
        assert_eq!(choose(&[crowd(&[Awaited]), peer(10)], 11), Some((1, 0)));
    }

    #[test]
    fn a_stream_protects_its_connection_unless_its_client_has_stopped_reading() {
        let activity = Activity::new();
        let state = |after| Candidate::of(0, &activity, Instant::now() + after).map(|candidate| candidate.state);
        assert_eq!(state(GRACE), Some(Stalled));
        activity.set_unfinished(false);
        assert_eq!(state(GRACE), Some(Idle));
        let _stream = activity.serving();
        let _unread = activity.awaiting();
        assert_eq!(state(GRACE), None);
        let _held_back = activity.held_back();
        assert_eq!(state(GRACE), Some(Behind));
        let _quiet_stream = activity.serving();
        assert_eq!(state(GRACE), None);
    }
}
