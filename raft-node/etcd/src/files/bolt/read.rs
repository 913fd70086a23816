//! Reads buckets from beginning to end. A walk reads no more than the file has, whatever its pages point to.

use std::io::{Read, Seek, SeekFrom};

use bytes::{Buf as _, Bytes};

use super::{BRANCH, BUCKET, ELEMENT, HEADER, LEAF, MAGIC, META, SUMMED, VERSION, fnv_1a};
use crate::files::error::{Error, damaged};

/// A branch has two children at least, so no sound tree is deeper.
const MAX_DEPTH: usize = 48;
/// Most bytes of a node with its further pages. It has a few values at most, if they are long.
const MAX_NODE_BYTES: u64 = 64 << 20;

/// Whether a file that begins with these bytes is meant to be of bbolt.
pub(crate) fn has_magic(start: &[u8]) -> bool {
    start.get(HEADER..).is_some_and(|meta| meta.starts_with(&MAGIC.to_le_bytes()))
}

#[derive(Clone, Copy, Debug)]
struct Meta {
    page_size: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl Meta {
    fn read(file: &mut (impl Read + Seek), at: u64) -> Result<Meta, Error> {
        let mut page = [0; HEADER + SUMMED + 8];
        file.seek(SeekFrom::Start(at))?;
        file.read_exact(&mut page)?;
        let u32_at = |at: usize| (&page[HEADER + at..]).get_u32_le();
        let u64_at = |at: usize| (&page[HEADER + at..]).get_u64_le();
        let page_size = u64::from(u32_at(8));
        let is_valid = (&page[8..]).get_u16_le() == META
            && (u32_at(0), u32_at(4)) == (MAGIC, VERSION)
            && u64_at(SUMMED) == fnv_1a(&page[HEADER..][..SUMMED])
            && (128..=1 << 20).contains(&page_size);
        if !is_valid {
            return Err(damaged("a meta page is not valid"));
        }
        Ok(Meta { page_size, root: u64_at(16), pages: u64_at(40), transaction: u64_at(48) })
    }
}

pub(crate) struct Reader<R> {
    file: R,
    meta: Meta,
}

/// Takes a key, its value, and whether that is a bucket.
type Visit<'a> = dyn FnMut(Bytes, Bytes, bool) -> Result<(), Error> + 'a;

struct Walk<'a, 'b> {
    visit: &'a mut Visit<'b>,
    /// Bytes that may still be read.
    budget: u64,
    last_key: Option<Bytes>,
}

impl<R: Read + Seek> Reader<R> {
    /// Both meta pages must be sound: if the later one were not, the other would lack the last writes.
    pub(crate) fn open(mut file: R) -> Result<Self, Error> {
        let first = Meta::read(&mut file, 0)?;
        let second = Meta::read(&mut file, first.page_size)?;
        let meta = if second.transaction > first.transaction { second } else { first };
        let size = file.seek(SeekFrom::End(0))?;
        if meta.pages.checked_mul(meta.page_size).is_none_or(|needed| needed > size) {
            return Err(Error::Cut);
        }
        Ok(Reader { file, meta })
    }

    /// Calls `visit` with each key of a bucket and its value, in order. Returns whether the bucket exists.
    pub(crate) fn walk(
        &mut self,
        name: &str,
        mut visit: impl FnMut(Bytes, Bytes) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let mut found = None;
        let mut find = |key: Bytes, value, is_bucket| {
            if key == name && is_bucket {
                found = Some(value);
            }
            Ok(())
        };
        let root = self.meta.root;
        self.page(root, 0, &mut self.begin(&mut find))?;
        let Some(bucket): Option<Bytes> = found else { return Ok(false) };
        let wrong = || damaged(format!("the bucket `{name}` is malformed"));
        let mut visit = |key, value, is_bucket| if is_bucket { Err(wrong()) } else { visit(key, value) };
        let mut walk = self.begin(&mut visit);
        match bucket.get(..BUCKET).ok_or_else(wrong)?.get_u64_le() {
            0 => self.node(&bucket.slice(BUCKET..), 0, &mut walk)?,
            root => self.page(root, 0, &mut walk)?,
        }
        Ok(true)
    }

    fn begin<'a, 'b>(&self, visit: &'a mut Visit<'b>) -> Walk<'a, 'b> {
        Walk { visit, budget: self.meta.pages * self.meta.page_size, last_key: None }
    }

    fn page(&mut self, id: u64, depth: usize, walk: &mut Walk<'_, '_>) -> Result<(), Error> {
        let Meta { page_size, pages, .. } = self.meta;
        if !(2..pages).contains(&id) || depth > MAX_DEPTH {
            return Err(damaged(format!("there is a wrong reference to page {id}")));
        }
        let mut node = vec![0; page_size as usize];
        self.file.seek(SeekFrom::Start(id * page_size))?;
        self.file.read_exact(&mut node)?;
        let further = u64::from((&node[12..]).get_u32_le());
        let size = (1 + further) * page_size;
        if (&node[..]).get_u64_le() != id || further >= pages - id {
            return Err(damaged(format!("the header of page {id} is wrong")));
        }
        if size > MAX_NODE_BYTES {
            return Err(Error::Unfit(format!("page {id} has {size} bytes, so its values are too long")));
        }
        walk.budget = walk.budget.checked_sub(size).ok_or_else(|| damaged("a page is used twice"))?;
        node.resize(size as usize, 0);
        self.file.read_exact(&mut node[page_size as usize..])?;
        self.node(&node.into(), depth, walk)
    }

    fn node(&mut self, node: &Bytes, depth: usize, walk: &mut Walk<'_, '_>) -> Result<(), Error> {
        let wrong = || damaged("a page is malformed");
        let mut header = node.get(8..HEADER).ok_or_else(wrong)?;
        let (kind, count) = (header.get_u16_le(), usize::from(header.get_u16_le()));
        // Only the root of an empty bucket has no elements.
        if ![BRANCH, LEAF].contains(&kind) || count == 0 && (kind == BRANCH || depth > 0) {
            return Err(wrong());
        }
        // Keys and values follow the elements, and each other.
        let mut free = HEADER + count * ELEMENT;
        for at in (0..count).map(|number| HEADER + number * ELEMENT) {
            let mut element = node.get(at..at + ELEMENT).ok_or_else(wrong)?;
            if kind == BRANCH {
                self.page((&element[8..]).get_u64_le(), depth + 1, walk)?;
                continue;
            }
            let [flags, offset, key_length, value_length] = [(); 4].map(|()| element.get_u32_le() as usize);
            let start = at.saturating_add(offset);
            let middle = start.saturating_add(key_length);
            let end = middle.saturating_add(value_length);
            if start < free || end > node.len() {
                return Err(wrong());
            }
            free = end;
            let key = node.slice(start..middle);
            if walk.last_key.replace(key.clone()).is_some_and(|last| last >= key) {
                return Err(damaged("its keys are out of order"));
            }
            (walk.visit)(key, node.slice(middle..end), flags & 1 == 1)?;
        }
        Ok(())
    }
}
