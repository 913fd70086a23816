//! Frames: each is what one sync makes durable.
//!
//! ```text
//! mark u32 | length of the body u32 | checksum of the frame before u32 | checksum u32 | body | zeros up to a multiple of 8
//! ```
//!
//! The mark is a checksum of the journal's random id, the number of the segment, the offset in it, the length, and the
//! checksum of the frame before. The other checksum covers all that and the body. So nothing that an earlier use of a
//! recycled file left behind is taken for a frame, and no client can smuggle a frame into an entry. In nearly all cases
//! the mark alone shows that there is no frame: so no bytes make a search for frames take longer than one mark for each
//! place.

use super::parts::Parts;
use crate::rot;

/// Bytes before the body.
pub(super) const HEADER: usize = 16;
/// Frames begin at multiples of this many bytes.
const ALIGN: usize = 8;
/// Largest body, in bytes; a batch that is larger is refused.
pub(super) const MAX_BODY: usize = 1 << 30;
/// Enters the checksum between the mark and the body, so that zeros are not a valid frame.
const MAGIC: [u8; 4] = *b"RfJ1";

/// Where a frame is. It is not valid anywhere else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FramePosition {
    pub(super) journal: u128,
    pub(super) segment: u64,
    pub(super) offset: u64,
}

/// A frame that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    pub(super) body: &'a [u8],
    /// Checksum of the frame before it.
    pub(super) previous: u32,
    pub(super) checksum: u32,
    /// Bytes from the beginning of this frame to that of the next.
    pub(super) size: usize,
}

/// Size of a frame whose body has `body` bytes, with header and padding.
pub(super) fn size(body: usize) -> usize {
    (HEADER + body).next_multiple_of(ALIGN)
}

/// Returns the header of a frame with this body, and the checksum in it. Behind the body there must be zeros up to the
/// frame's [`size`].
pub(super) fn seal(body: &Parts, place: FramePosition, previous: u32) -> ([u8; HEADER], u32) {
    let length = body.len() as u32;
    let mark = mark(place, previous, length);
    let checksum = body.iter().fold(seed(mark), crc32c::crc32c_append);
    let mut header = [0; HEADER];
    for (place, number) in header.as_chunks_mut::<4>().0.iter_mut().zip([mark, length, previous, checksum]) {
        place.copy_from_slice(&number.to_be_bytes());
    }
    (header, checksum)
}

/// Decodes the frame at the beginning of `bytes`. `None` if there is no valid one.
pub(super) fn parse(bytes: &[u8], place: FramePosition) -> Option<Frame<'_>> {
    let (header, rest) = bytes.split_first_chunk()?;
    let Header { previous, checksum, .. } = Header::read(header);
    let (body, found) = body_of(header, rest, place)?;
    (found == checksum).then(|| Frame { body, previous, checksum, size: size(body.len()) })
}

struct Header {
    mark: u32,
    length: u32,
    previous: u32,
    checksum: u32,
}

impl Header {
    fn read(header: &[u8; HEADER]) -> Self {
        let number = |at: usize| u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        Header { mark: number(0), length: number(4), previous: number(8), checksum: number(12) }
    }
}

/// The body behind a header, and its computed checksum. `None` if the header is not valid in this place, or the body is
/// incomplete.
fn body_of<'a>(header: &[u8; HEADER], rest: &'a [u8], place: FramePosition) -> Option<(&'a [u8], u32)> {
    let Header { mark: found, length, previous, .. } = Header::read(header);
    // The length first: it is cheaper than the mark, and rules out most of what an earlier use of a file has left.
    let body = rest.get(..length as usize)?;
    (mark(place, previous, length) == found).then(|| (body, crc32c::crc32c_append(seed(found), body)))
}

/// Position of the single bit that must be flipped to make a valid frame of the beginning of `bytes`, if one is enough.
/// It counts from the lowest bit of the first byte.
pub(super) fn wrong_bit(bytes: &[u8], place: FramePosition) -> Option<usize> {
    let (header, rest) = bytes.split_first_chunk::<HEADER>()?;
    let rights = |bit: &usize| {
        let mut header = *header;
        header[bit / 8] ^= 1 << (bit % 8);
        body_of(&header, rest, place).is_some_and(|(_, found)| found == Header::read(&header).checksum)
    };
    // Try all bits of the header before the checksum: if one of them is wrong, the checksum does not help to find it.
    if let Some(bit) = (0..(HEADER - 4) * 8).find(rights) {
        return Some(bit);
    }
    let (body, found) = body_of(header, rest, place)?;
    let difference = found ^ Header::read(header).checksum;
    if difference.is_power_of_two() {
        // The flipped bit is in the stored checksum, which is big-endian.
        let bit = difference.trailing_zeros() as usize;
        return Some((HEADER - 1 - bit / 8) * 8 + bit % 8);
    }
    Some(HEADER * 8 + rot::wrong_bit(difference, body.len())?)
}

/// Whether `bytes` begin with a header that is valid in this place, whatever has become of the body.
pub(super) fn was_begun(bytes: &[u8], place: FramePosition, previous: u32) -> bool {
    bytes
        .first_chunk()
        .map(Header::read)
        .is_some_and(|header| header.previous == previous && header.mark == mark(place, previous, header.length))
}

/// Offset of the first valid frame of this segment at or behind `from`, if there is one.
///
/// A frame is written only when the one before it is durable. So everything before the frame that is found was
/// acknowledged.
pub(super) fn find(bytes: &[u8], place: FramePosition, from: usize) -> Option<usize> {
    (from.next_multiple_of(ALIGN)..bytes.len())
        .step_by(ALIGN)
        // Most of what is searched was never written. Zeros are no frame in any place: see `MAGIC`.
        .filter(|at| !bytes[*at..].starts_with(&[0; HEADER]))
        .find(|at| parse(&bytes[*at..], FramePosition { offset: *at as u64, ..place }).is_some())
}

/// Initial value of a frame's checksum, to be continued with the body.
fn seed(mark: u32) -> u32 {
    crc32c::crc32c_append(mark, &MAGIC)
}

fn mark(place: FramePosition, previous: u32, length: u32) -> u32 {
    let mut seed = [0; 40];
    seed[..16].copy_from_slice(&place.journal.to_be_bytes());
    seed[16..24].copy_from_slice(&place.segment.to_be_bytes());
    seed[24..32].copy_from_slice(&place.offset.to_be_bytes());
    seed[32..36].copy_from_slice(&previous.to_be_bytes());
    seed[36..].copy_from_slice(&length.to_be_bytes());
    crc32c::crc32c(&seed)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const PLACE: FramePosition = FramePosition { journal: 7 << 100, segment: 3, offset: 4096 };

    fn frame(body: &[u8], place: FramePosition, previous: u32) -> Vec<u8> {
        let mut parts = Parts::default();
        parts.put(&body[..body.len() / 3]);
        parts.share(Bytes::copy_from_slice(&body[body.len() / 3..]));
        let mut frame = [&seal(&parts, place, previous).0, body].concat();
        frame.resize(size(body.len()), 0);
        frame
    }

    #[test]
    fn a_frame_is_valid_in_its_place_only() {
        for body in [&b""[..], b"x", b"12345678", &[9; 1000]] {
            let good = frame(body, PLACE, 5);
            assert_eq!((good.len(), good.len() % ALIGN), (size(body.len()), 0));
            let parsed = parse(&good, PLACE).expect("it is whole");
            assert_eq!((parsed.body, parsed.previous, parsed.size), (body, 5, good.len()));
            assert_eq!(parse(&good, FramePosition { journal: 8, ..PLACE }), None);
            assert_eq!(parse(&good, FramePosition { segment: 4, ..PLACE }), None);
            assert_eq!(parse(&good, FramePosition { offset: 4104, ..PLACE }), None);
            for bit in 0..(HEADER + body.len()) * 8 {
                let mut bad = good.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(parse(&bad, PLACE), None, "bit {bit}");
            }
            assert!((0..HEADER + body.len()).all(|cut| parse(&good[..cut], PLACE).is_none()));
        }
    }

    #[test]
    fn a_wrong_bit_is_told_from_a_torn_write() {
        let body: Vec<u8> = (0..1500).map(|at| if at < 1000 { 7 } else { u8::from(at == 1400) }).collect();
        let good = frame(&body, PLACE, 5);
        assert_eq!((wrong_bit(&good[..100], PLACE), wrong_bit(&[0; 100], PLACE)), (None, None));
        let bits = (0..HEADER * 8).chain((HEADER * 8..(HEADER + body.len()) * 8).step_by(7));
        for bit in bits.chain([(HEADER + 1400) * 8]) {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(wrong_bit(&bad, PLACE), Some(bit));
            bad[20] ^= 3;
            assert_eq!(wrong_bit(&bad, PLACE), None, "bit {bit}, and two more");
        }
        for sector in [0..512, 512..1024, 900..good.len()] {
            let mut torn = good.clone();
            torn[sector].fill(0);
            assert_eq!(wrong_bit(&torn, PLACE), None);
        }
    }

    #[test]
    fn a_later_frame_is_found_behind_damage() {
        let mut bytes = vec![0xAA; 64];
        bytes.extend(frame(b"later", FramePosition { offset: 64, ..PLACE }, 1));
        assert_eq!(find(&bytes, PLACE, 0), Some(64));
        assert_eq!(find(&bytes, PLACE, 64), Some(64));
        assert_eq!(find(&bytes, PLACE, 65), None);
        assert_eq!(find(&bytes, FramePosition { segment: 9, ..PLACE }, 0), None, "of an earlier use of the file");
        // Inside of an entry it is no frame: it was made for another place.
        let inner = frame(b"smuggled", FramePosition { offset: 0, ..PLACE }, 0);
        assert_eq!(find(&inner, PLACE, 0), Some(0));
        assert_eq!(find(&[&[0; 8][..], &inner].concat(), PLACE, 0), None);
    }

    /// Zeros would be an empty frame whose mark is zero, as that of some place is. But its checksum is not.
    #[test]
    fn zeros_are_no_frame_in_any_place_and_hide_none() {
        assert_ne!(seed(0), 0);
        for at in [0, 8, 16, 24, 4096] {
            let bytes = [vec![0; at], frame(b"", FramePosition { offset: at as u64, ..PLACE }, 0)].concat();
            assert_eq!(find(&bytes, PLACE, 0), Some(at));
        }
    }

    /// A client's bytes may look like headers of large frames everywhere: if the checksums of their bodies were
    /// computed, this would take hours.
    #[test]
    fn a_search_does_not_take_longer_whatever_the_bytes_are() {
        let bytes = [MAGIC, 1_000_000u32.to_be_bytes()].concat().repeat(1 << 20);
        assert_eq!(find(&bytes, PLACE, 0), None);
        assert_eq!(find(&vec![0; 1 << 20], PLACE, 0), None);
    }
}
