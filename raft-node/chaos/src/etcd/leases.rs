//! The check of leases: none expires early, and none stays for long.

use std::time::Duration;

use anyhow::{Result, bail, ensure};

/// How much longer than its TTL a lease may stay, once the faults are over.
pub(super) const GRACE: Duration = Duration::from_mins(1);

/// What the owner of a lease knows of it. Times count from the start of the run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    pub(super) id: i64,
    pub(super) ttl: Duration,
    /// When the last grant or renewal that was acknowledged was *sent*: no node can have counted from an earlier time.
    pub(super) renewed: Duration,
    /// When the last attempt to renew it ended.
    pub(super) abandoned: Duration,
    /// When the first answer came that showed it, or a key of it, to be gone.
    pub(super) gone: Option<Duration>,
}

impl Lease {
    /// When it must be gone, if the faults ended at `healed`.
    pub(super) fn deadline(&self, healed: Duration) -> Duration {
        self.abandoned.max(healed) + self.ttl + GRACE
    }

    pub(super) fn check(&self, healed: Duration) -> Result<()> {
        let Lease { id, ttl, renewed, .. } = *self;
        let deadline = self.deadline(healed);
        let Some(gone) = self.gone.filter(|gone| *gone <= deadline) else {
            bail!("lease {id:x} of {ttl:?} was not gone at {deadline:.3?}");
        };
        ensure!(gone >= renewed + ttl, "lease {id:x} of {ttl:?} was renewed at {renewed:.3?}, and gone at {gone:.3?}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_goes_neither_early_nor_late() {
        let good = |gone: Option<u64>, healed| {
            let [ttl, renewed, abandoned, healed] = [3, 10, 12, healed].map(Duration::from_secs);
            Lease { id: 1, ttl, renewed, abandoned, gone: gone.map(Duration::from_secs) }.check(healed).is_ok()
        };
        assert!(good(Some(13), 20) && good(Some(83), 20) && good(Some(75), 5));
        assert!(!good(Some(12), 20), "early");
        assert!(!good(Some(9), 20), "renewed after it was gone");
        assert!(!good(Some(84), 20) && !good(Some(76), 5), "late");
        assert!(!good(None, 20), "never");
    }
}
