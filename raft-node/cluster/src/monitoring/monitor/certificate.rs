//! Whether the node's own certificate is valid. To verify its signatures is expensive, so a success is remembered.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use raft_net::TlsIdentity;
use tokio::sync::watch;

/// A certificate counts as expired so much earlier, so that a leader has handed over by then.
const EXPIRY_MARGIN: Duration = Duration::from_secs(2);
/// A certificate that was valid at the beginning and at the end of this time is not verified again meanwhile.
const VERIFIED_FOR: Duration = Duration::from_hours(1);

pub(super) struct Certificate {
    tls: watch::Receiver<TlsIdentity>,
    /// The times at which the certificate that was seen last is known to be valid.
    valid: Option<Range<SystemTime>>,
}

impl Certificate {
    pub(super) fn new(tls: watch::Receiver<TlsIdentity>) -> Self {
        Certificate { tls, valid: None }
    }

    /// Why clients would refuse the certificate at `time`, or a moment later.
    pub(super) fn problem(&mut self, time: SystemTime) -> Option<String> {
        let tls = self.tls.borrow_and_update();
        self.valid.take_if(|valid| tls.has_changed() || !valid.contains(&time));
        if self.valid.is_some() {
            return None;
        }
        if let Err(error) = tls.check_at(time).and_then(|()| tls.check_at(time + EXPIRY_MARGIN)) {
            return Some(format!("no client can connect: {error}"));
        }
        let end = time + VERIFIED_FOR;
        self.valid = tls.check_at(end + EXPIRY_MARGIN).ok().map(|()| time..end);
        None
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;
    use raft_net::pki::CertificateAuthority;

    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    fn valid_for(time: Duration) -> TlsIdentity {
        let authority = CertificateAuthority::generate(100 * DAY).unwrap();
        let own = authority.issue_node("test", NodeId(1), time).unwrap();
        TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem).unwrap()
    }

    #[test]
    fn a_success_is_remembered_neither_beyond_the_dates_nor_for_another_certificate() {
        let (renewed, tls) = watch::channel(valid_for(10 * DAY));
        let (mut certificate, now) = (Certificate::new(tls), SystemTime::now());
        assert_eq!(certificate.problem(now), None);
        assert!(certificate.valid.is_some());
        assert!(certificate.problem(now - 10 * DAY).is_some(), "the clock was set back");
        let expires = renewed.borrow().valid_until();
        assert_eq!(certificate.problem(expires - 10 * EXPIRY_MARGIN), None);
        assert!(certificate.problem(expires).is_some());
        assert_eq!(certificate.problem(now + 5 * DAY), None);
        renewed.send_replace(valid_for(DAY));
        assert!(certificate.problem(now + 5 * DAY).is_some());
    }
}
