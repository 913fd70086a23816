//! Refusals, by peers and by this node: what they mean, and how often they are logged.

use std::collections::BTreeMap;
use std::mem::Discriminant;
use std::time::{Duration, Instant};

use quinn::ConnectionError;
use raft_core::NodeId;

use crate::quic::error::DialError;
use crate::text::excerpt;
use crate::wire::close::CloseCode;

/// Most refused nodes that are remembered, so that they are not logged again. All of them hold a certificate of our
/// authority.
const REMEMBERED: usize = 1024;

/// A peer has closed the connection because of this node's identity.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) code: CloseCode,
    /// The peer's explanation, as an [`excerpt`].
    pub(crate) reason: String,
}

impl Refusal {
    /// `None` when the connection has ended for any other reason.
    pub(crate) fn of(reason: &ConnectionError) -> Option<Refusal> {
        let ConnectionError::ApplicationClosed(close) = reason else { return None };
        let code = CloseCode::of(close.error_code.into_inner()).filter(|code| code.concerns_identity())?;
        Some(Refusal { code, reason: excerpt(&close.reason) })
    }
}

/// How long a peer must be unreachable before that is a warning. A restart takes less.
const LASTING: Duration = Duration::from_secs(5);

/// The time since a peer was last connected, in which it cannot be reached.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    since: Option<Instant>,
    /// The kinds of error that have been warned of.
    told: Vec<Discriminant<DialError>>,
}

impl Outage {
    /// Notes a failure. Each kind is worth one warning.
    pub(crate) fn is_worth_a_warning(&mut self, kind: Discriminant<DialError>) -> bool {
        let is_due = self.since.get_or_insert_with(Instant::now).elapsed() >= LASTING && !self.told.contains(&kind);
        if is_due {
            self.told.push(kind);
        }
        is_due
    }
}

/// The nodes that this endpoint has refused, by cluster and id, with the code. A refused node tries again and again,
/// and is logged only once.
#[derive(Debug, Default)]
pub(crate) struct TurnedAway(BTreeMap<(String, NodeId), CloseCode>);

impl TurnedAway {
    /// Remembers a refusal. Returns whether it is new, or has another code than before.
    pub(crate) fn note(&mut self, cluster: &str, node: NodeId, code: CloseCode) -> bool {
        let who = (cluster.to_owned(), node);
        if self.0.len() >= REMEMBERED && !self.0.contains_key(&who) {
            self.0.clear();
        }
        self.0.insert(who, code) != Some(code)
    }

    /// Forgets the refusal of a node that has been admitted.
    pub(crate) fn forget(&mut self, cluster: &str, node: NodeId) {
        self.0.remove(&(cluster.to_owned(), node));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quinn::{ApplicationClose, VarInt};

    use super::*;

    fn closed(code: u32, reason: &'static [u8]) -> ConnectionError {
        let close = ApplicationClose { error_code: VarInt::from_u32(code), reason: Bytes::from_static(reason) };
        ConnectionError::ApplicationClosed(close)
    }

    #[test]
    fn only_who_we_are_is_a_refusal() {
        let refusal = |code: CloseCode| Refusal::of(&closed(code as u32, b"because")).map(|refusal| refusal.code);
        for code in [CloseCode::Removed, CloseCode::WrongCluster, CloseCode::WrongNode, CloseCode::WrongIncarnation] {
            assert_eq!(refusal(code), Some(code));
        }
        for code in [CloseCode::Shutdown, CloseCode::Replaced, CloseCode::Malformed, CloseCode::WrongDirection] {
            assert_eq!(refusal(code), None, "{code:?}");
        }
        assert!(Refusal::of(&closed(9999, b"")).is_none() && Refusal::of(&ConnectionError::TimedOut).is_none());
    }

    #[test]
    fn what_others_say_is_only_shown() {
        let close = closed(CloseCode::WrongNode as u32, b"\x1b[2Jnode\n3 \xff\xe2\x80\xae`x`");
        assert_eq!(Refusal::of(&close).unwrap().reason, "?[2Jnode?3 ??`x`");
    }

    #[test]
    fn a_refusal_is_news_once_for_each_reason_until_the_peer_is_let_in() {
        let mut turned = TurnedAway::default();
        let mut note = |node, code| turned.note("test", NodeId(node), code);
        assert!(note(3, CloseCode::WrongNode) && !note(3, CloseCode::WrongNode) && note(4, CloseCode::WrongNode));
        assert!(note(3, CloseCode::WrongIncarnation) && !note(3, CloseCode::WrongIncarnation));
        turned.forget("test", NodeId(3));
        assert!(turned.note("test", NodeId(3), CloseCode::WrongIncarnation));
        assert!(turned.note("other", NodeId(3), CloseCode::WrongIncarnation));
        for node in 0..2 * REMEMBERED as u64 {
            turned.note("test", NodeId(node), CloseCode::WrongNode);
        }
        assert!(turned.0.len() <= REMEMBERED);
    }
}
