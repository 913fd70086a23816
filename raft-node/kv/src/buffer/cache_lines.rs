//! Brings memory into the processor's cache before it is used, without unsafe code: by reading it.

/// Bytes that a processor loads into its cache at a time.
const CACHE_LINE: usize = 64;
/// Most lines of a piece that are loaded. With longer ones the processor reads ahead by itself.
const LINES: usize = 6;

/// Reads a byte of each cache line at the beginning of these `pieces`. The processor then waits for all of them at once,
/// and not for one after the other when they are used.
#[inline]
pub(super) fn load<'a>(pieces: impl Iterator<Item = &'a [u8]>) {
    let mut sum = 0;
    for piece in pieces.filter(|piece| !piece.is_empty()) {
        sum = samples(piece.len()).iter().fold(sum, |sum, at| sum ^ piece[*at]);
    }
    std::hint::black_box(sum);
}

/// Where to read a piece of `length` bytes, which is not empty. Always as many places, so that no branch depends on the
/// length. A piece begins anywhere in a line, so its last byte may be in one that whole steps do not reach.
#[inline]
fn samples(length: usize) -> [usize; LINES] {
    std::array::from_fn(|line| (line * CACHE_LINE).min(length - 1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_line_at_the_beginning_of_a_piece_is_read_wherever_that_is() {
        for (start, length) in (0..CACHE_LINE).flat_map(|start| [1, 64, 290, 900].map(|length| (start, length))) {
            let line = |at| (start + at) / CACHE_LINE;
            let wanted: BTreeSet<_> = (0..length).map(line).filter(|line| *line < LINES).collect();
            assert_eq!(BTreeSet::from(samples(length).map(line)), wanted, "{length} bytes from {start}");
        }
        load([&[][..], &[1]].into_iter());
    }
}
