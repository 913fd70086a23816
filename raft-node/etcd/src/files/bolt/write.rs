//! Writes a new file from beginning to end. The pages are planned first, from the lengths of keys and values.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;

use bytes::BufMut as _;

use super::{BRANCH, ELEMENT, HEADER, LEAF, MAGIC, META, VERSION, seal};

/// A node takes further pages until no more than one part in so many of it is unused. Otherwise entries of just over half
/// a page would double the size of the file.
const UNUSED_ONE_IN: usize = 8;

/// The content of a bucket. Its keys ascend.
pub(crate) trait Entries {
    fn count(&self) -> usize;
    fn key(&self, index: usize) -> Vec<u8>;
    fn value_length(&self, index: usize) -> usize;
    /// Is called once for each entry, in order.
    fn value(&mut self, index: usize) -> io::Result<Vec<u8>>;
}

/// Keys and values in memory.
pub(crate) type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

impl Entries for Pairs {
    fn count(&self) -> usize {
        self.len()
    }

    fn key(&self, index: usize) -> Vec<u8> {
        self[index].0.clone()
    }

    fn value_length(&self, index: usize) -> usize {
        self[index].1.len()
    }

    fn value(&mut self, index: usize) -> io::Result<Vec<u8>> {
        Ok(self[index].1.clone())
    }
}

struct BtreeNode {
    page: u64,
    pages: u64,
    /// The first entry at or below it.
    first: usize,
    is_leaf: bool,
    /// Entries, or else other nodes of its tree.
    elements: Range<usize>,
}

/// The nodes of a tree, in the order of their pages. The root comes last.
struct Btree(Vec<BtreeNode>);

/// A file that is planned.
pub(crate) struct Writer<'a> {
    layout: Layout,
    buckets: Vec<(Btree, &'a mut dyn Entries)>,
    /// The tree that lists the buckets.
    top: (Btree, Pairs),
}

/// Gives out the pages of a file.
struct Layout {
    page_size: usize,
    pages: u64,
}

impl<'a> Writer<'a> {
    pub(crate) fn plan(contents: BTreeMap<&str, &'a mut dyn Entries>, page_size: usize) -> Self {
        let mut layout = Layout { page_size, pages: 2 };
        let (mut buckets, mut roots) = (Vec::new(), Pairs::new());
        for (name, entries) in contents {
            let tree = layout.plan_tree(entries);
            roots.push((name.into(), [tree.root().to_le_bytes(), [0; 8]].concat()));
            buckets.push((tree, entries));
        }
        let top = (layout.plan_tree(&roots), roots);
        Writer { layout, buckets, top }
    }

    pub(crate) fn size(&self) -> u64 {
        self.layout.pages * self.layout.page_size as u64
    }

    pub(crate) fn write(self, out: &mut dyn Write) -> io::Result<()> {
        let Writer { layout: Layout { page_size, pages }, buckets, top: (top, mut roots) } = self;
        for id in 0..2 {
            let mut page = header(id, META, 0, 1);
            [MAGIC, VERSION, page_size as u32, 0].into_iter().for_each(|number| page.put_u32_le(number));
            // Without a free list, bbolt makes one when it opens the file.
            [top.root(), 0, u64::MAX, pages, id].into_iter().for_each(|number| page.put_u64_le(number));
            page.resize(page_size, 0);
            seal(&mut page);
            out.write_all(&page)?;
        }
        let mut write_tree = |tree: &Btree, entries: &mut dyn Entries, has_buckets| {
            tree.0.iter().try_for_each(|node| {
                let mut bytes = tree.encode(node, entries, has_buckets)?;
                bytes.resize(node.pages as usize * page_size, 0);
                out.write_all(&bytes)
            })
        };
        for (tree, entries) in buckets {
            write_tree(&tree, entries, false)?;
        }
        write_tree(&top, &mut roots, true)
    }
}

impl Layout {
    fn plan_tree(&mut self, entries: &dyn Entries) -> Btree {
        let mut nodes = Vec::new();
        let size = |index| entries.key(index).len() + entries.value_length(index);
        for (elements, bytes) in self.divide(0..entries.count(), 1, size) {
            nodes.push(self.place(elements.start, true, elements, bytes));
        }
        let mut level = 0..nodes.len();
        while level.len() > 1 {
            // bbolt relies on two children.
            for (elements, bytes) in self.divide(level.clone(), 2, |child| entries.key(nodes[child].first).len()) {
                nodes.push(self.place(nodes[elements.start].first, false, elements, bytes));
            }
            level = level.end..nodes.len();
        }
        Btree(nodes)
    }

    /// Divides elements among one node or more, each with at `least` so many. Also returns the bytes of each node.
    fn divide(&self, all: Range<usize>, least: usize, size: impl Fn(usize) -> usize) -> Vec<(Range<usize>, usize)> {
        let mut nodes = Vec::new();
        let (mut start, mut bytes) = (all.start, HEADER);
        for index in all.clone() {
            let more = ELEMENT + size(index);
            let unused = bytes.next_multiple_of(self.page_size) - bytes;
            if more > unused && unused <= bytes / UNUSED_ONE_IN && index - start >= least && all.end - index >= least {
                nodes.push((start..index, bytes));
                (start, bytes) = (index, HEADER);
            }
            bytes += more;
        }
        nodes.push((start..all.end, bytes));
        nodes
    }

    fn place(&mut self, first: usize, is_leaf: bool, elements: Range<usize>, bytes: usize) -> BtreeNode {
        let node =
            BtreeNode { page: self.pages, pages: bytes.div_ceil(self.page_size) as u64, first, is_leaf, elements };
        self.pages += node.pages;
        node
    }
}

impl Btree {
    fn root(&self) -> u64 {
        self.0.last().map_or(0, |root| root.page)
    }

    fn encode(&self, node: &BtreeNode, entries: &mut dyn Entries, has_buckets: bool) -> io::Result<Vec<u8>> {
        let count = node.elements.len();
        let mut page = header(node.page, if node.is_leaf { LEAF } else { BRANCH }, count, node.pages);
        let mut data = Vec::new();
        for (number, index) in node.elements.clone().enumerate() {
            let offset = ((count - number) * ELEMENT + data.len()) as u32;
            if node.is_leaf {
                let (key, value) = (entries.key(index), entries.value(index)?);
                let numbers = [has_buckets.into(), offset, key.len() as u32, value.len() as u32];
                numbers.into_iter().for_each(|number| page.put_u32_le(number));
                data.extend(key);
                data.extend(value);
            } else {
                let child = &self.0[index];
                let key = entries.key(child.first);
                page.put_u32_le(offset);
                page.put_u32_le(key.len() as u32);
                page.put_u64_le(child.page);
                data.extend(key);
            }
        }
        page.extend(data);
        Ok(page)
    }
}

fn header(id: u64, kind: u16, count: usize, pages: u64) -> Vec<u8> {
    let mut page = Vec::new();
    page.put_u64_le(id);
    page.put_u16_le(kind);
    page.put_u16_le(count as u16);
    page.put_u32_le((pages - 1) as u32);
    page
}
