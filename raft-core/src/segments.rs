//! The list of segments inside [`Entries`](crate::Entries).

use std::ops::Deref;

use crate::entries::Segment;

/// A list of segments, made for the usual case of a single one: commands that are proposed together travel together.
///
/// A single segment is held without a `Vec`, because entries are passed on, inspected and dropped a dozen times for
/// each batch.
///
/// Invariant: a `List` has at least two.
#[derive(Clone, Default)]
pub(crate) enum Segments {
    #[default]
    None,
    One(Segment),
    List(Vec<Segment>),
}

impl Segments {
    pub(crate) fn push(&mut self, segment: Segment) {
        *self = match std::mem::take(self) {
            Segments::None => Segments::One(segment),
            Segments::One(first) => Segments::List(vec![first, segment]),
            Segments::List(mut list) => {
                list.push(segment);
                Segments::List(list)
            }
        }
    }

    /// As `last` of the slice, without making one.
    #[inline]
    pub(crate) fn newest(&self) -> Option<&Segment> {
        match self {
            Segments::None => None,
            Segments::One(one) => Some(one),
            Segments::List(list) => list.last(),
        }
    }

    /// Takes the segment out, if there is exactly one.
    pub(crate) fn take_only(&mut self) -> Option<Segment> {
        match std::mem::take(self) {
            Segments::One(only) => Some(only),
            others => {
                *self = others;
                None
            }
        }
    }

    pub(crate) fn into_iter(self) -> impl Iterator<Item = Segment> {
        let (one, list) = match self {
            Segments::None => (None, Vec::new()),
            Segments::One(one) => (Some(one), Vec::new()),
            Segments::List(list) => (None, list),
        };
        one.into_iter().chain(list)
    }
}

impl Deref for Segments {
    type Target = [Segment];

    #[inline]
    fn deref(&self) -> &[Segment] {
        match self {
            Segments::None => &[],
            Segments::One(one) => std::slice::from_ref(one),
            Segments::List(list) => list,
        }
    }
}

impl FromIterator<Segment> for Segments {
    fn from_iter<T: IntoIterator<Item = Segment>>(all: T) -> Self {
        let mut segments = Segments::None;
        all.into_iter().for_each(|segment| segments.push(segment));
        segments
    }
}
