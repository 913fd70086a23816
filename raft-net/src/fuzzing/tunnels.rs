//! What a caller sends in a TCP connection.

use bytes::{Bytes, BytesMut};

use crate::quic::tcp::framing::{self, FramingError, MAX_FRAME, MAX_PACKET};

#[derive(Debug, Default, PartialEq, Eq)]
struct Read {
    port: Option<u16>,
    packets: Vec<Bytes>,
    error: Option<FramingError>,
}

impl Read {
    fn take_all(&mut self, input: &mut BytesMut) -> Result<(), FramingError> {
        if self.port.is_none() {
            self.port = framing::take_preface(input)?;
        }
        if self.port.is_some() {
            while let Some(packet) = framing::take_packet(input)? {
                assert!((1..=MAX_PACKET).contains(&packet.len()), "a packet of {} bytes", packet.len());
                self.packets.push(packet);
            }
        }
        assert!(input.len() < MAX_FRAME, "{} bytes wait", input.len());
        Ok(())
    }
}

fn read(stream: &[u8], piece_bytes: usize) -> Read {
    let (mut read, mut input) = (Read::default(), BytesMut::new());
    for piece in stream.chunks(piece_bytes) {
        input.extend_from_slice(piece);
        read.error = read.take_all(&mut input).err();
        if read.error.is_some() {
            break;
        }
    }
    read
}

/// The first byte says in what pieces the rest arrives. That must not change what is read, and writing what was read
/// must give the same bytes.
pub fn tunnels(data: &[u8]) -> bool {
    let Some((first, stream)) = data.split_first() else { return false };
    let whole = read(stream, usize::MAX);
    assert_eq!(read(stream, usize::from(*first) + 1), whole, "the pieces matter");
    let Some(port) = whole.port else { return false };
    let mut written = BytesMut::new();
    framing::put_preface(&mut written, port);
    for packet in &whole.packets {
        framing::put_packet(&mut written, packet);
    }
    assert!(stream.starts_with(&written), "the stream does not say what was read");
    !whole.packets.is_empty()
}
