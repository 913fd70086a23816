//! The check of a lock: it has one holder at a time.
//!
//! A holder may lose the lock without knowing it, so clocks prove nothing. Revisions do: a holder is known by its
//! fencing revision, at which its key was created.

/// A revision at which a client held the lock: that of the grant, or of a write on condition that its key still exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Hold {
    pub(super) revision: i64,
    /// The client's fencing revision; `None` if it had no key then.
    pub(super) fence: Option<i64>,
    /// The lowest create revision among the keys of the lock then.
    pub(super) oldest: Option<i64>,
}

/// What is wrong with these holds.
pub(super) fn check(holds: &[Hold]) -> Vec<String> {
    let usurped = holds.iter().filter(|hold| hold.fence.is_none() || hold.fence != hold.oldest);
    let usurped = usurped.map(|hold| format!("the lock was held without the oldest key: {hold:?}"));
    let overlaps = successions(holds).filter(|(old, new)| new.fence < old.fence || new.revision == old.revision);
    usurped.chain(overlaps.map(|(old, new)| format!("the lock had two holders: {old:?} and {new:?}"))).collect()
}

/// How often the lock went to a client that had waited for it.
pub(super) fn handovers(holds: &[Hold]) -> u64 {
    successions(holds).filter(|(old, new)| new.fence <= Some(old.revision)).count() as u64
}

/// The holds between which the holder changes.
fn successions(holds: &[Hold]) -> impl Iterator<Item = (Hold, Hold)> {
    let mut holds = holds.to_vec();
    holds.sort_unstable();
    (1..holds.len()).map(move |next| (holds[next - 1], holds[next])).filter(|(old, new)| old.fence != new.fence)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hold(revision: i64, fence: i64) -> Hold {
        Hold { revision, fence: Some(fence), oldest: Some(fence) }
    }

    #[test]
    fn holders_follow_one_another() {
        let holds = [hold(7, 3), hold(2, 2), hold(4, 2), hold(6, 3), hold(9, 9)];
        assert_eq!(check(&holds), [""; 0]);
        assert_eq!(handovers(&holds), 1, "the last one found the lock free");
    }

    #[test]
    fn two_holders_are_found() {
        for holds in [
            vec![hold(4, 2), hold(5, 3), hold(6, 2)],
            vec![hold(4, 2), hold(4, 3)],
            vec![Hold { oldest: Some(2), ..hold(4, 3) }],
            vec![Hold { revision: 4, fence: None, oldest: None }],
        ] {
            assert_eq!(check(&holds).len(), 1, "{holds:?}");
        }
    }
}
