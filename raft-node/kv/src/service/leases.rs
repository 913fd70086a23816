//! How the leader renews and ends [leases](crate::commands::Leases).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::Term;
use raft_node_api::Consistency;
use raft_node_api::protocol::Response;
use tokio::time::{sleep, timeout};

use super::leader::{Admitted, Leader, RETRY_AFTER};
use super::space::{Purpose, Reservation, Shortage, Space};
use crate::commands;
use crate::commands::{BRIEF_WORK, Command, Cost, Expired, Failure, Leases, MAX_RENEWALS, Query, State};

/// Most leases that expire by one entry, and their most bytes unless there is only one.
const EXPIRED_AT_ONCE: usize = 256;
const EXPIRED_BYTES: u64 = 16 << 20;
/// A renewal gets an entry after all if a majority has not confirmed the leader by then. That waits behind other queries,
/// which entries overtake.
pub(super) const CONFIRMED_WITHIN: Duration = Duration::from_millis(700);
/// How long a revocation waits for space on the disks.
const SPACE_WITHIN: Duration = Duration::from_secs(3);

/// Carries out a [`Command::Renew`]. It gets an entry only if one of the leases needs that. So renewals go on
/// while the disks pause.
pub(super) async fn renew(leader: &Leader, ids: &[i64], encoded: Bytes) -> Result<Response, Response> {
    if ids.len() > MAX_RENEWALS {
        return Err(leader.reply::<()>(Err(Failure::TooManyRenewals)));
    }
    // At once, so that no lease expires while its renewal waits.
    let needs_no_entry = leader.store.leases().renew(ids, Instant::now()).is_some();
    // A majority confirms that there is no later leader, whose grace might have begun before the client asked. And the
    // end of a lease that an earlier leader has proposed is applied by then, or never will be.
    let confirmation = leader.raft.read(commands::encode(&Query::State), Consistency::Linearizable);
    if needs_no_entry && let Ok(confirmed) = timeout(CONFIRMED_WITHIN, confirmation).await {
        let confirmed =
            commands::decode::<commands::Response<State>>(&confirmed.map_err(|error| leader.failed(&error))?);
        let ttls = leader.store.leases().renew(ids, Instant::now());
        // A follower could have made that read, too.
        let term = leader.own_term()?;
        if let Some(ttls) = ttls.filter(|_| confirmed.is_ok_and(|read| read.term == term.0)) {
            return Ok(leader.reply(Ok(ttls)));
        }
    }
    Ok(leader.propose(encoded, None).await)
}

fn reserve(space: &Arc<Space>, bytes: u64) -> Result<Reservation, Shortage> {
    space.reserve(Cost { written: bytes, ..Cost::default() }, Purpose::EndOfLease)
}

/// Carries out a [`Command::Revoke`]. That is never refused: if it cannot be proposed in time, the lease expires as soon
/// as it can.
pub(super) async fn revoke(leader: &Leader, id: i64, encoded: Bytes) -> Result<Response, Response> {
    let begin = Instant::now();
    while begin.elapsed() < SPACE_WITHIN {
        leader.own_term()?;
        let bytes = || leader.store.leases().bytes(id).unwrap_or(0);
        let is_brief = bytes() <= BRIEF_WORK;
        let turn = if is_brief { None } else { leader.turn().await };
        if (is_brief || turn.is_some())
            && let Ok(space) = reserve(&leader.space, bytes())
        {
            leader.store.leases().begin_to_end(id);
            return Ok(leader.propose(encoded, Some(Admitted { _space: space, _permit: turn })).await);
        }
        drop(turn);
        sleep(RETRY_AFTER).await;
    }
    leader.store.leases().cut_short(id, Instant::now());
    Ok(Response::Unknown)
}

/// What [`expire`] has done.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    /// It has ended leases, and there may be more.
    Ended,
    /// Leases are overdue, and the disks have no space for their ends.
    NoSpace,
    Nothing,
}

/// The leases that one entry ends.
#[derive(Default)]
struct Choice {
    /// Each with its last logged renewal.
    leases: Vec<(i64, u64)>,
    reservations: Vec<Reservation>,
    /// Whether others were left out that the disks have no space for.
    lacks_space: bool,
}

/// Chooses among the expired leases, and marks them at once, so that no renewal comes in between.
fn choose(leases: &mut Leases, space: &Arc<Space>, term: Term, now: Instant) -> Choice {
    let (mut choice, mut all_bytes) = (Choice::default(), 0);
    for Expired { id, renewed, bytes } in leases.expired(term.0, now).take(EXPIRED_AT_ONCE) {
        if all_bytes > 0 && all_bytes + bytes > EXPIRED_BYTES {
            break;
        }
        match reserve(space, bytes) {
            Ok(reservation) => {
                all_bytes += bytes;
                choice.leases.push((id, renewed));
                choice.reservations.push(reservation);
            }
            Err(shortage) => choice.lacks_space |= shortage == Shortage::Lasting,
        }
    }
    choice.leases.iter().for_each(|(id, _)| leases.begin_to_end(*id));
    choice
}

/// Ends some of the leases whose time is up, as the leader of this term.
pub(super) async fn expire(leader: &Leader, term: Term) -> Expiry {
    let Choice { leases, reservations: _reservations, lacks_space } =
        choose(&mut leader.store.leases(), &leader.space, term, Instant::now());
    if leases.is_empty() {
        return if lacks_space { Expiry::NoSpace } else { Expiry::Nothing };
    }
    // In a later term, another leader may have renewed them in between.
    match leader.raft.propose_in(term, commands::encode(&Command::Expire { leases })).await {
        Ok(_) => Expiry::Ended,
        Err(error) => {
            tracing::debug!(%error, "the expiry of leases has failed");
            Expiry::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::super::space::FreeSpace;
    use super::*;
    use crate::commands::Progress;

    #[test]
    fn only_as_many_leases_expire_as_the_disks_take_and_no_renewal_overtakes_their_end() {
        let progress = Progress { revision: 1, ..Progress::default() };
        let space = Space::new(watch::channel(progress).1);
        space.update(progress, FreeSpace { free: 2000, spare: 1000, is_flushed: true }, &[], 0, true);
        let (mut leases, begin) = (Leases::default(), Instant::now());
        leases.enter_term(1, || begin);
        for (id, bytes) in [(1, 600), (2, 600), (3, 5000), (4, 0)] {
            leases.set(id, 2, 9, begin);
            leases.attach(id, bytes);
        }
        let later = begin + Duration::from_secs(2);
        let choice = choose(&mut leases, &space, Term(1), later);
        assert_eq!((&choice.leases[..], choice.lacks_space), (&[(1, 9), (4, 9)][..], true));
        assert_eq!([1, 2].map(|id| leases.renew(&[id], later)), [None, Some(vec![2])]);
    }
}
