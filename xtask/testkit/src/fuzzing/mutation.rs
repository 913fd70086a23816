//! Inputs that differ a little from those of a corpus.

use proptest::prelude::*;
use proptest::sample::Index;

/// A change to an input.
#[derive(Clone, Debug)]
enum Edit {
    Set(Index, u8),
    Flip(Index, u8),
    Insert(Index, Vec<u8>),
    Remove(Index, usize),
    Cut(Index),
    /// The beginning of this input, then the rest of another one.
    Splice(Index, Index),
}

impl Edit {
    fn apply(&self, input: &mut Vec<u8>, corpus: &[Vec<u8>]) {
        let len = input.len();
        match self {
            Edit::Set(at, byte) if len > 0 => input[at.index(len)] = *byte,
            Edit::Flip(at, bit) if len > 0 => input[at.index(len)] ^= 1 << (bit % 8),
            Edit::Insert(at, bytes) => {
                let at = at.index(len + 1);
                input.splice(at..at, bytes.iter().copied());
            }
            Edit::Remove(at, count) if len > 0 => {
                let at = at.index(len);
                input.drain(at..(at + count).min(len));
            }
            Edit::Cut(at) => input.truncate(at.index(len + 1)),
            Edit::Splice(at, other) => {
                let other = other.get(corpus);
                let at = at.index(len + 1);
                input.truncate(at);
                input.extend_from_slice(&other[at.min(other.len())..]);
            }
            Edit::Set(..) | Edit::Flip(..) | Edit::Remove(..) => {}
        }
    }
}

fn edit() -> impl Strategy<Value = Edit> {
    let at = any::<Index>;
    prop_oneof![
        4 => (at(), any::<u8>()).prop_map(|(at, byte)| Edit::Set(at, byte)),
        4 => (at(), 0..8u8).prop_map(|(at, bit)| Edit::Flip(at, bit)),
        2 => (at(), prop::collection::vec(any::<u8>(), 1..8)).prop_map(|(at, bytes)| Edit::Insert(at, bytes)),
        2 => (at(), 1..8usize).prop_map(|(at, count)| Edit::Remove(at, count)),
        1 => at().prop_map(Edit::Cut),
        2 => (at(), at()).prop_map(|(at, other)| Edit::Splice(at, other)),
    ]
}

/// Inputs of the corpus with up to four edits; one in ten is random bytes instead.
pub(super) fn inputs(corpus: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let near = (any::<Index>(), prop::collection::vec(edit(), 0..5)).prop_map(move |(which, edits)| {
        let mut input = which.get(&corpus).clone();
        edits.iter().for_each(|edit| edit.apply(&mut input, &corpus));
        input
    });
    prop_oneof![9 => near, 1 => prop::collection::vec(any::<u8>(), 0..300)]
}
