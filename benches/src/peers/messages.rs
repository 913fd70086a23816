//! The messages of etcd's API as they go over the wire: each behind gRPC's prefix.

use anyhow::{Context, Result, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message;

/// Bytes before a message in a gRPC stream: whether it is compressed, and its length.
const PREFIX: usize = 5;

/// Encodes a message behind its prefix.
pub(super) fn frame(message: &impl Message) -> Result<Bytes> {
    let length = message.encoded_len();
    let mut frame = Vec::with_capacity(PREFIX + length);
    frame.put_u8(0);
    frame.put_u32(length.try_into().context("a message is too long")?);
    message.encode(&mut frame)?;
    Ok(frame.into())
}

/// Decodes a whole frame. Keys and values are not copied.
pub(super) fn decode<M: Message + Default>(frame: &Bytes) -> Result<M> {
    ensure!(frame.len() >= PREFIX, "the answer is too short");
    M::decode(frame.slice(PREFIX..)).context("the answer is damaged")
}

/// Takes the first frame out of `received`, if all of it is there.
pub(super) fn split(received: &mut BytesMut) -> Option<Bytes> {
    let [_, length @ ..] = *received.first_chunk::<PREFIX>()?;
    let end = PREFIX + u32::from_be_bytes(length) as usize;
    (received.len() >= end).then(|| received.split_to(end).freeze())
}

#[cfg(test)]
mod tests {
    use raft_node_etcd_proto::etcdserverpb::PutRequest;

    use super::*;

    #[test]
    fn frames_are_found_however_the_bytes_arrive() {
        let put = PutRequest { key: "k".into(), value: "vv".into(), ..PutRequest::default() };
        let one = frame(&put).unwrap();
        assert_eq!(one[..], [0, 0, 0, 0, 7, 0x0A, 1, b'k', 0x12, 2, b'v', b'v']);
        let (mut received, mut found) = (BytesMut::new(), Vec::<PutRequest>::new());
        for byte in one.repeat(2) {
            received.put_u8(byte);
            found.extend(split(&mut received).map(|frame| decode(&frame).unwrap()));
        }
        assert_eq!(found, [put.clone(), put]);
        assert!(decode::<PutRequest>(&one.slice(..2)).is_err() && decode::<PutRequest>(&one.slice(..9)).is_err());
    }
}
