//! The file format of bbolt, etcd's database: a B+ tree of buckets, each of which is a B+ tree.
//!
//! ```text
//! page     id u64 | kind u16 | elements u16 | further pages u32 | content
//! meta     magic u32 | 2 u32 | page size u32 | 0 u32 | bucket | free list u64 | pages u64 | transaction u64 | FNV-1a u64
//! branch   for each element: offset u32 | key length u32 | page u64
//! leaf     for each element: is a bucket u32 | offset u32 | key length u32 | value length u32
//! bucket   root page u64 | sequence u64 | with root 0, a leaf
//! ```
//!
//! Numbers are little-endian. An offset counts from its element to the key, which the value follows. Pages 0 and 1 are
//! meta pages, and that of the later transaction counts. No other page has a checksum.

mod read;
mod write;

pub(super) use read::{Reader, has_magic};
pub(super) use write::{Entries, Pairs, Writer};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The kinds of page.
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
/// Bytes of a page's header, of an element, and of a bucket.
const HEADER: usize = 16;
const ELEMENT: usize = 16;
const BUCKET: usize = 16;
/// Bytes of a meta page's content before its checksum.
const SUMMED: usize = 56;

fn fnv_1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

/// Gives a meta page the right checksum, if it is long enough.
pub(super) fn seal(page: &mut [u8]) {
    if let Some(content) = page.get_mut(HEADER..HEADER + SUMMED + 8) {
        let (summed, sum) = content.split_at_mut(SUMMED);
        sum.copy_from_slice(&fnv_1a(summed).to_le_bytes());
    }
}
