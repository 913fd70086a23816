//! The codes with which connections are closed.

/// Why a connection was closed by this crate. The number is the QUIC application error code that the other end sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
#[non_exhaustive]
pub enum CloseCode {
    /// The node is shutting down, or the client is done.
    Shutdown = 0,
    /// A newer connection took this one's place.
    Replaced = 1,
    /// The peer is no longer configured.
    Removed = 2,
    /// Too many clients.
    Busy = 3,
    /// The peer cannot be judged at present: it may try again.
    CannotTell = 4,
    /// The certificate is for another cluster, or the node belongs to another cluster with the same name.
    WrongCluster = 16,
    /// A client spoke the node protocol, or a node the client protocol.
    WrongRole = 17,
    /// The certificate's node is not a peer.
    WrongNode = 18,
    /// The certificate names neither a node nor a client.
    Unnamed = 19,
    /// A frame claimed to be over the limit.
    FrameTooLarge = 20,
    /// Bytes that are not a frame or not a message.
    Malformed = 21,
    /// A message from or for somebody else than this connection's ends.
    Misaddressed = 22,
    /// The peer's data directory is not the one that is known under its id.
    WrongIncarnation = 23,
    /// The peer has the higher id, so it has to wait until it is dialled.
    WrongDirection = 24,
}

impl CloseCode {
    const ALL: [CloseCode; 14] = [
        CloseCode::Shutdown,
        CloseCode::Replaced,
        CloseCode::Removed,
        CloseCode::Busy,
        CloseCode::CannotTell,
        CloseCode::WrongCluster,
        CloseCode::WrongRole,
        CloseCode::WrongNode,
        CloseCode::Unnamed,
        CloseCode::FrameTooLarge,
        CloseCode::Malformed,
        CloseCode::Misaddressed,
        CloseCode::WrongIncarnation,
        CloseCode::WrongDirection,
    ];

    /// The code with this number.
    pub(crate) fn of(number: u64) -> Option<Self> {
        CloseCode::ALL.into_iter().find(|code| *code as u64 == number)
    }

    /// Whether the code rejects the identity of the other end, so that nothing else that it sends would help.
    pub(crate) fn concerns_identity(self) -> bool {
        match self {
            CloseCode::Removed
            | CloseCode::WrongCluster
            | CloseCode::WrongRole
            | CloseCode::WrongNode
            | CloseCode::Unnamed
            | CloseCode::WrongIncarnation => true,
            CloseCode::Shutdown
            | CloseCode::Replaced
            | CloseCode::Busy
            | CloseCode::CannotTell
            | CloseCode::FrameTooLarge
            | CloseCode::Malformed
            | CloseCode::Misaddressed
            | CloseCode::WrongDirection => false,
        }
    }

    /// Whether the other end has closed the connection because of our identity, or because of what we sent.
    pub(crate) fn is_refusal(reason: &quinn::ConnectionError) -> bool {
        match reason {
            quinn::ConnectionError::ApplicationClosed(close) => {
                close.error_code.into_inner() >= CloseCode::WrongCluster as u64
            }
            _ => false,
        }
    }

    /// Whether the other end has closed the connection with this code.
    pub(crate) fn is_reason(self, reason: &quinn::ConnectionError) -> bool {
        matches!(reason, quinn::ConnectionError::ApplicationClosed(close) if close.error_code.into_inner() == self as u64)
    }

    pub(crate) fn close(self, connection: &quinn::Connection, reason: &str) {
        connection.close(quinn::VarInt::from_u32(u32::from(self as u8)), reason.as_bytes());
    }
}
