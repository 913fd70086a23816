//! A buffer of several parts that are written together. Entries are not copied into it, unless they are few: they stay in
//! the memory that the network and the state machine use, too, until they are copied into the pages that the disk gets.

use std::io::IoSlice;

use bytes::Bytes;

/// Length in bytes from which on a part is shared. A shorter one is copied, which costs less than to keep it apart.
const LEAST_SHARED: usize = 1 << 10;
/// Capacity that is kept between writes: bytes in `own`, and elements in `shared`. What a large write needed beyond
/// that is freed.
const KEPT: (usize, usize) = (1 << 20, 1 << 10);

/// Bytes in parts, in order.
#[derive(Debug, Default)]
pub(super) struct Parts {
    /// All copied bytes.
    own: Vec<u8>,
    /// The shared parts, each with the number of bytes in `own` that come before it.
    shared: Vec<(usize, Bytes)>,
    shared_len: usize,
}

impl Parts {
    pub(super) fn len(&self) -> usize {
        self.own.len() + self.shared_len
    }

    pub(super) fn clear(&mut self) {
        self.own.clear();
        self.own.shrink_to(KEPT.0);
        self.shared.clear();
        self.shared.shrink_to(KEPT.1);
        self.shared_len = 0;
    }

    /// Appends a copy.
    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.own.extend_from_slice(bytes);
    }

    /// Appends the bytes without copying them, unless there are few.
    pub(super) fn share(&mut self, bytes: Bytes) {
        if bytes.len() < LEAST_SHARED {
            return self.put(&bytes);
        }
        self.shared_len += bytes.len();
        self.shared.push((self.own.len(), bytes));
    }

    /// All bytes, part by part.
    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut from = 0;
        let last = std::iter::once((self.own.len(), &[][..]));
        let shared = self.shared.iter().map(|(before, bytes)| (*before, &bytes[..]));
        shared
            .chain(last)
            .flat_map(move |(before, bytes)| [&self.own[std::mem::replace(&mut from, before)..before], bytes])
    }

    /// A copy in one piece.
    #[cfg(test)]
    pub(super) fn concat(&self) -> Vec<u8> {
        self.iter().collect::<Vec<_>>().concat()
    }

    /// All bytes, for a vectored write.
    pub(super) fn slices(&self) -> impl Iterator<Item = IoSlice<'_>> {
        self.iter().filter(|part| !part.is_empty()).map(IoSlice::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_keep_their_order_and_what_is_long_is_not_copied() {
        let mut parts = Parts::default();
        assert_eq!((parts.len(), parts.slices().count()), (0, 0));
        let [one, two] = [1, 2].map(|byte| Bytes::from(vec![byte; LEAST_SHARED]));
        parts.put(b"head");
        parts.share(one.clone());
        parts.share(two.clone());
        parts.put(b"between");
        parts.share(Bytes::from_static(b"short"));
        let together = [b"head", &one[..], &two, b"betweenshort"].concat();
        assert_eq!((parts.concat(), parts.len(), parts.slices().count()), (together.clone(), together.len(), 4));
        assert!(parts.iter().any(|part| part.as_ptr() == one.as_ptr()));
        parts.share(one.clone());
        assert_eq!(parts.concat(), [&together[..], &one].concat());
        parts.clear();
        assert_eq!((parts.len(), parts.concat()), (0, Vec::new()));
    }
}
