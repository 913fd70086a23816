//! Takes the Huffman code out of a header block (RFC 7541). No I/O.
//!
//! The library that decodes header blocks builds its table of that code anew for each string, which costs far more than a
//! request does.

use loona_hpack::encoder::encode_integer;

/// The symbol that no string may have. The others are the bytes.
const END_OF_STRING: usize = 256;
const LONGEST_CODE: usize = 30;

/// The bits in the code of each symbol (appendix B). The code is canonical: its words count up, in the order of their
/// lengths and then of their symbols.
const LENGTHS: [u8; END_OF_STRING + 1] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28,
    28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12,
    10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6,
    5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22,
    22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20,
    22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28,
    27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28,
    27, 27, 27, 27, 27, 26, 30,
];

/// The number of words of each length.
const COUNTS: [usize; LONGEST_CODE + 1] = {
    let mut counts = [0; LONGEST_CODE + 1];
    let mut symbol = 0;
    while symbol < LENGTHS.len() {
        counts[LENGTHS[symbol] as usize] += 1;
        symbol += 1;
    }
    counts
};

/// The bytes, in the order of their words. [`END_OF_STRING`] has the last word of all.
static BYTES: [u8; END_OF_STRING] = {
    let mut bytes = [0; END_OF_STRING];
    let mut position = 0;
    let mut length = 0;
    while length <= LONGEST_CODE {
        let mut symbol = 0;
        while symbol < END_OF_STRING {
            if LENGTHS[symbol] as usize == length {
                bytes[position] = symbol as u8;
                position += 1;
            }
            symbol += 1;
        }
        length += 1;
    }
    bytes
};

/// The same `block` with all its strings plain. `None` if it is malformed.
pub(super) fn without_huffman(mut block: &[u8]) -> Option<Vec<u8>> {
    let mut plain = Vec::with_capacity(2 * block.len());
    while let Some(&first) = block.first() {
        // Section 6.
        let (prefix_bits, is_literal) = match first {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let field = block;
        let index = take_integer(&mut block, prefix_bits)?;
        plain.extend_from_slice(&field[..field.len() - block.len()]);
        if is_literal && index == 0 {
            move_string(&mut block, &mut plain)?;
        }
        if is_literal {
            move_string(&mut block, &mut plain)?;
        }
    }
    Some(plain)
}

/// Section 5.1. An integer may take five bytes, as in the library for HTTP/2.
fn take_integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut integer = usize::from(*block.split_off_first()?) & mask;
    if integer < mask {
        return Some(integer);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        integer += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(integer);
        }
    }
    None
}

/// Takes a string off the `block`, and appends it to `plain` (section 5.2).
fn move_string(block: &mut &[u8], plain: &mut Vec<u8>) -> Option<()> {
    let is_coded = *block.first()? >= 0x80;
    let length = take_integer(block, 7)?;
    let string = block.split_off(..length)?;
    let string = if is_coded { &decode(string)? } else { string };
    plain.extend(encode_integer(string.len(), 7));
    plain.extend_from_slice(string);
    Some(())
}

fn decode(coded: &[u8]) -> Option<Vec<u8>> {
    let mut string = Vec::with_capacity(2 * coded.len());
    let mut word = Word::default();
    for bit in coded.iter().flat_map(|byte| (0..8).rev().map(move |shift| byte >> shift & 1)) {
        if let Some(position) = word.push(bit) {
            string.push(*BYTES.get(position)?);
            word = Word::default();
        }
    }
    let is_padding = word.length < 8 && word.bits == (1 << word.length) - 1;
    is_padding.then_some(string)
}

/// The beginning of a word of the code.
#[derive(Default)]
struct Word {
    bits: usize,
    length: usize,
    /// The lowest bits of this length that are no word, and begin with none.
    first_unused: usize,
    /// The number of words that are no longer than this.
    passed: usize,
}

impl Word {
    /// Returns the word's position in the code if this bit completes it. Any [`LONGEST_CODE`] bits begin with a word.
    fn push(&mut self, bit: u8) -> Option<usize> {
        self.bits = self.bits << 1 | usize::from(bit);
        self.length += 1;
        self.first_unused = (self.first_unused << 1) + COUNTS[self.length];
        self.passed += COUNTS[self.length];
        (self.bits < self.first_unused).then(|| self.passed - (self.first_unused - self.bits))
    }
}

#[cfg(test)]
mod tests {
    use loona_hpack::Decoder;
    use loona_hpack::huffman::HuffmanDecoder;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_first_request_of_the_rfc_becomes_its_plain_form() {
        let coded = b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(without_huffman(coded).unwrap(), b"\x82\x86\x84\x41\x0fwww.example.com");
    }

    #[test]
    fn every_word_means_what_it_does_in_the_library() {
        let mut library = HuffmanDecoder::new();
        let mut symbols: Vec<_> = (0..=END_OF_STRING).collect();
        symbols.sort_by_key(|symbol| LENGTHS[*symbol]);
        // The next word, in the highest bits of 32.
        let mut word = 0_u64;
        for symbol in symbols {
            let step = 1 << (32 - LENGTHS[symbol]);
            let padded = ((word + step - 1) as u32).to_be_bytes();
            let coded = &padded[..usize::from(LENGTHS[symbol]).div_ceil(8)];
            let expected = u8::try_from(symbol).ok().map(|byte| vec![byte]);
            assert_eq!([decode(coded), library.decode(coded).ok()], [expected.clone(), expected], "{symbol}");
            word += step;
        }
        assert_eq!(word, 1 << 32, "some bits begin with no word");
    }

    proptest! {
        #[test]
        fn any_block_has_the_same_headers_afterwards_or_is_malformed(
            first in prop::sample::select(vec![0x00, 0x0f, 0x11, 0x3f, 0x40, 0x41, 0x7f, 0x82]),
            strings in prop::collection::vec((any::<bool>(), prop::collection::vec(any::<u8>(), 0..4)), 0..3),
        ) {
            let mut block = vec![first];
            for (is_coded, string) in strings {
                block.push(u8::from(is_coded) << 7 | string.len() as u8);
                block.extend(string);
            }
            let headers = |block: &[u8]| Decoder::new().decode(block).ok();
            prop_assert_eq!(without_huffman(&block).and_then(|plain| headers(&plain)), headers(&block));
        }
    }
}
