//! The bytes in a tunnel.
//!
//! The caller begins with [`MAGIC`] and the port at which it listens, or 0 if it does not. Then both ends send packets,
//! each behind its length. Numbers are `u16` LE.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

const MAGIC: &[u8] = b"raft-tcp/1";
/// Bytes of a port, and of a length.
const NUMBER: usize = 2;
/// The most that [`Limits::max_udp_payload`](crate::Limits::max_udp_payload) can be.
pub(crate) const MAX_PACKET: usize = 6550;
pub(crate) const MAX_FRAME: usize = NUMBER + MAX_PACKET;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FramingError {
    #[error("it speaks another protocol: is it a member of etcd, or a client of HTTP?")]
    OtherProtocol,
    #[error("it announces a packet of {0} bytes, but a packet has 1 to {MAX_PACKET}")]
    Length(usize),
}

pub(crate) fn put_preface(output: &mut BytesMut, port: u16) {
    output.put_slice(MAGIC);
    output.put_u16_le(port);
}

/// Takes the preface from `input`, and returns the port. `None` if more bytes are needed.
pub(crate) fn take_preface(input: &mut BytesMut) -> Result<Option<u16>, FramingError> {
    if input.iter().zip(MAGIC).any(|(found, expected)| found != expected) {
        return Err(FramingError::OtherProtocol);
    }
    if input.len() < MAGIC.len() + NUMBER {
        return Ok(None);
    }
    input.advance(MAGIC.len());
    Ok(Some(input.get_u16_le()))
}

/// `packet` has 1 to [`MAX_PACKET`] bytes.
pub(crate) fn put_packet(output: &mut BytesMut, packet: &[u8]) {
    output.put_u16_le(packet.len() as u16);
    output.put_slice(packet);
}

/// Takes the next packet from `input`. `None` if more bytes are needed.
pub(crate) fn take_packet(input: &mut BytesMut) -> Result<Option<Bytes>, FramingError> {
    let Some(length) = input.first_chunk() else { return Ok(None) };
    let length = usize::from(u16::from_le_bytes(*length));
    if !(1..=MAX_PACKET).contains(&length) {
        return Err(FramingError::Length(length));
    }
    if input.len() < NUMBER + length {
        return Ok(None);
    }
    input.advance(NUMBER);
    Ok(Some(input.split_to(length).freeze()))
}
