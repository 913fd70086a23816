//! The encoding of the commands of sessions in the log, and how they are applied.

use bytes::Bytes;
use raft_core::EntryRef;
use serde::{Deserialize, Serialize};

use super::{Refused, Sessions, Ticket};
use crate::state_machine::Replies;

/// What a session proposes begins with this, and so does a snapshot that holds sessions. No text does (0xf5 is never part of UTF-8), and other bytes hardly ever do:
/// commands that are proposed without a session are told apart, and go to the machine as they are.
pub(super) const MARK: [u8; 8] = *b"\xf5once\x9b\x17\xc2";

/// What a session proposes. The encoding is postcard, behind the mark; variants are only ever appended: these bytes lie in logs on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Envelope<'a> {
    /// Opens a session.
    Open,
    /// Has a command carried out, unless it was before.
    Command {
        ticket: Ticket,
        #[serde(with = "serde_bytes", borrow)]
        command: &'a [u8],
    },
    /// Ends a session.
    End { session: u64 },
}

/// What the proposer of an [`Envelope`] gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum SessionAnswer<'a> {
    /// The machine's reply to the command, when it was carried out.
    Reply(#[serde(with = "serde_bytes", borrow)] &'a [u8]),
    Refused(Refused),
    Opened {
        session: u64,
    },
    Ended,
}

impl<'a> Envelope<'a> {
    pub fn encode(&self) -> Bytes {
        encode(self, MARK.to_vec()).into()
    }

    /// `None`: it is a command without a session.
    pub(super) fn decode(payload: &'a [u8]) -> Option<Self> {
        decode(payload.strip_prefix(&MARK)?)
    }
}

/// The state machine's own command in a proposal, with or without a session. `None` if it opens or ends a session.
pub fn command_of(payload: &[u8]) -> Option<&[u8]> {
    match Envelope::decode(payload) {
        None => Some(payload),
        Some(Envelope::Command { command, .. }) => Some(command),
        Some(Envelope::Open | Envelope::End { .. }) => None,
    }
}

impl<'a> SessionAnswer<'a> {
    pub fn encode(&self) -> Vec<u8> {
        encode(self, Vec::new())
    }

    pub fn decode(reply: &'a [u8]) -> Option<Self> {
        decode(reply)
    }
}

pub(super) fn encode<T: Serialize>(value: &T, begun: Vec<u8>) -> Vec<u8> {
    postcard::serialize_with_flavor(value, begun)
        .expect("writing to memory cannot fail, and these types serialize without an error of their own")
}

/// Decodes a value that takes up all the bytes. If some could be left over, two byte strings would mean the same.
fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    postcard::from_bytes_exact(bytes).ok()
}

/// What is remembered of each command is its encoded answer.
impl Sessions<Vec<u8>> {
    /// Applies the command in a log entry, and pushes the one reply that its proposer gets.
    ///
    /// `apply` carries out the state machine's own command, and returns the reply. It is not called for a copy, for a
    /// command that is refused, or for one that opens or ends a session. It is called for every command that was
    /// proposed without a session; its reply is then pushed as it is.
    ///
    /// # Errors
    /// Those of `apply`.
    pub fn apply<E>(
        &mut self,
        entry: &EntryRef<'_>,
        replies: &mut Replies,
        apply: impl FnOnce(&[u8]) -> Result<Vec<u8>, E>,
    ) -> Result<(), E> {
        let answer = match Envelope::decode(entry.payload) {
            None => {
                replies.push(&apply(entry.payload)?);
                return Ok(());
            }
            Some(Envelope::Open) => SessionAnswer::Opened { session: self.register(entry.id()) },
            Some(Envelope::End { session }) => {
                self.end(session);
                SessionAnswer::Ended
            }
            Some(Envelope::Command { ticket, command }) => match self.admit(ticket, entry.id()) {
                Ok(Some(answer)) => {
                    replies.push(answer);
                    return Ok(());
                }
                Err(refused) => SessionAnswer::Refused(refused),
                Ok(None) => {
                    let reply = apply(command)?;
                    let answer = SessionAnswer::Reply(&reply);
                    let kept = if reply.len() <= self.limits.reply_bytes {
                        let answer = answer.encode();
                        replies.push(&answer);
                        answer
                    } else {
                        // Only the node at which the proposer waits copies a long reply.
                        replies.push_with(|buffer| buffer.extend_from_slice(&answer.encode()));
                        SessionAnswer::Refused(Refused::ReplyTooLong).encode()
                    };
                    self.record(ticket, kept);
                    return Ok(());
                }
            },
        };
        replies.push(&answer.encode());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs on disk hold these bytes: a change here is a change of format.
    #[test]
    fn the_encoding_is_fixed() {
        let ticket = Ticket { session: 300, serial: 2, first_unanswered: 1 };
        let envelopes: [(Envelope, &[u8]); 3] = [
            (Envelope::Open, b"\x00"),
            (Envelope::Command { ticket, command: b"add" }, b"\x01\xac\x02\x02\x01\x03add"),
            (Envelope::End { session: 7 }, b"\x02\x07"),
        ];
        for (envelope, bytes) in envelopes {
            let encoded = envelope.encode();
            assert_eq!(encoded, [&MARK, bytes].concat());
            assert_eq!(Envelope::decode(&encoded), Some(envelope));
            assert_eq!(Envelope::decode(bytes), None, "without the mark it is a command of somebody else");
            assert_eq!(Envelope::decode(&[&encoded[..], b"x"].concat()), None);
        }
        let answers: [(SessionAnswer, &[u8]); 5] = [
            (SessionAnswer::Reply(b"ok"), b"\x00\x02ok"),
            (SessionAnswer::Refused(Refused::AlreadyAnswered), b"\x01\x01"),
            (SessionAnswer::Refused(Refused::ReplyTooLong), b"\x01\x03"),
            (SessionAnswer::Opened { session: 300 }, b"\x02\xac\x02"),
            (SessionAnswer::Ended, b"\x03"),
        ];
        for (answer, bytes) in answers {
            assert_eq!((&answer.encode()[..], SessionAnswer::decode(bytes)), (bytes, Some(answer)));
        }
    }
}
