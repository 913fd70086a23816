//! Memory for the pieces of lists and for the writes of connections, which is used again once a piece has been sent.
//!
//! The allocator would give the memory of a long list back to the kernel, or keep it for the one thread that has read the
//! list. Either way the next list would get fresh pages, which cost more than filling them does.

use parking_lot::Mutex;

/// Size of a piece, unless a key needs more.
pub(crate) const PIECE_BYTES: usize = 64 << 10;
/// Most pieces that wait for their next use: 16 MiB.
const MOST_SPARE: usize = 256;

pub(crate) static SPARE: Spare = Spare::new();

pub(crate) struct Spare(Mutex<Vec<Vec<u8>>>);

impl Spare {
    const fn new() -> Self {
        Spare(Mutex::new(Vec::new()))
    }

    /// An empty piece that takes so many bytes without growing.
    pub(crate) fn take(&self, bytes: usize) -> Vec<u8> {
        let spare = if bytes <= PIECE_BYTES { self.0.lock().pop() } else { None };
        spare.unwrap_or_else(|| Vec::with_capacity(bytes.max(PIECE_BYTES)))
    }

    /// Keeps the memory of any bytes that are no longer needed, if it has the size of a piece.
    pub(crate) fn give_back(&self, mut bytes: Vec<u8>) {
        if bytes.capacity() != PIECE_BYTES {
            return;
        }
        bytes.clear();
        let mut spare = self.0.lock();
        if spare.len() < MOST_SPARE {
            spare.push(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_so_many_pieces_are_kept_and_they_come_back_empty() {
        let spare = Spare::new();
        spare.give_back(vec![7; PIECE_BYTES + 1]);
        assert!(spare.0.lock().is_empty());
        (0..=MOST_SPARE).for_each(|_| spare.give_back(vec![7; PIECE_BYTES]));
        assert!(spare.take(PIECE_BYTES + 1).capacity() > PIECE_BYTES);
        assert_eq!(spare.0.lock().len(), MOST_SPARE);
        assert_eq!(spare.take(1), [] as [u8; 0]);
        assert_eq!(spare.0.lock().len(), MOST_SPARE - 1);
    }
}
