//! Parser of one stream between nodes: a preface, and then messages that match it. Does no I/O and never waits.

use bytes::Bytes;
use raft_core::{Envelope, GroupId, NodeId};

use crate::wire::codec::{self, Channel, Decoded, PREFACE_LIMIT, Preface};
use crate::wire::frame::{Decoder, FrameError};
use crate::wire::incarnation::Unwelcome;

/// Why a peer's connection is cut off.
#[derive(Debug)]
pub(crate) enum Violation {
    Frame(FrameError),
    /// A preface or message that names another node as its sender or receiver.
    Misaddressed,
    /// The [`PeerCheck`](crate::PeerCheck) has refused the peer, or could not be made.
    Unwelcome(Unwelcome),
    /// No preface at the beginning, or one where there must be none, or a second stream for a channel, or a
    /// message on the wrong channel.
    Stream(&'static str),
}

impl From<FrameError> for Violation {
    fn from(error: FrameError) -> Self {
        Violation::Frame(error)
    }
}

/// All messages that arrived together, by group.
#[derive(Debug, Default)]
pub(crate) struct Batches {
    pub(crate) groups: Vec<(GroupId, Vec<Envelope>)>,
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
}

impl Batches {
    fn push(&mut self, group: GroupId, envelope: Envelope) {
        // Messages of a group come in runs, so a look at the last few batches is enough. A group with two batches still
        // has its messages in order.
        match self.groups.iter_mut().rev().take(8).find(|(other, _)| *other == group) {
            Some((_, messages)) => messages.push(envelope),
            None => self.groups.push((group, vec![envelope])),
        }
    }
}

/// Reads one stream from `peer` to `node`.
#[derive(Debug)]
pub(crate) struct StreamReader {
    peer: NodeId,
    node: NodeId,
    /// Largest frame of each channel, in bytes.
    limits: [usize; 2],
    decoder: Decoder,
    /// Known once the preface has arrived.
    channel: Option<Channel>,
}

impl StreamReader {
    pub(crate) fn new(peer: NodeId, node: NodeId, max_control_frame: usize, max_append_frame: usize) -> Self {
        let limits = [max_control_frame, max_append_frame];
        StreamReader { peer, node, limits, decoder: Decoder::new(PREFACE_LIMIT), channel: None }
    }

    /// What the stream is for, once its preface has said so.
    pub(crate) fn channel(&self) -> Option<Channel> {
        self.channel
    }

    /// Takes the next piece of the stream and adds the messages that it completes to `batches`. `claim` accepts or
    /// refuses the preface. After an error the connection must be closed.
    pub(crate) fn push(
        &mut self,
        piece: Bytes,
        batches: &mut Batches,
        mut claim: impl FnMut(Preface) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        batches.bytes += piece.len() as u64;
        self.decoder.push(piece);
        while let Some(frame) = self.decoder.next_frame()? {
            match (codec::decode(&frame)?, self.channel) {
                (Decoded::Preface(preface), None) => self.open(preface, &mut claim)?,
                (Decoded::Message(group, envelope), Some(channel)) => {
                    if envelope.from != self.peer || envelope.to != self.node {
                        return Err(Violation::Misaddressed);
                    }
                    if channel != Channel::of(&envelope.body) {
                        return Err(Violation::Stream("a message on the wrong stream"));
                    }
                    batches.frames += 1;
                    batches.push(group, envelope);
                }
                (Decoded::Preface(_), Some(_)) => return Err(Violation::Stream("a second preface")),
                (Decoded::Message(..), None) => return Err(Violation::Stream("a stream without a preface")),
            }
        }
        Ok(())
    }

    fn open(
        &mut self,
        preface: Preface,
        claim: &mut impl FnMut(Preface) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        if preface.from != self.peer || preface.to != self.node {
            return Err(Violation::Misaddressed);
        }
        let channel = preface.channel;
        claim(preface)?;
        self.decoder.set_limit(self.limits[channel.index()]);
        self.channel = Some(channel);
        Ok(())
    }
}
