//! The commands of format 5. Version 0.4.0 would pass over them, so each gives the store that format, which such a
//! version refuses to open.

use std::ops::ControlFlow::{Break, Continue};

use super::changes::decode;
use super::{Mvcc, Stop, TOO_HIGH};
use crate::backend::{Backend, MARKS_KEY, Reach, Tag};
use crate::base::error::KvError;
use crate::base::identity::MARKS;
use crate::commands::{self, Alarm, ChangeId, Failure, Marks};

impl Mvcc {
    /// Returns the marks that the store has then.
    pub(super) fn enter_format_5(&mut self, backend: &mut Backend) -> Result<Marks, Stop> {
        if !self.is_upgraded() {
            return Err(Failure::Malformed.into());
        }
        if self.marks.is_none() {
            backend.raise_format(MARKS)?;
            self.set_marks(backend, Marks::default());
        }
        Ok(self.marks.unwrap_or_default())
    }

    fn set_marks(&mut self, backend: &mut Backend, marks: Marks) {
        debug_assert!(marks.quota_alarm.is_none_or(|node| self.state.alarms.get(&node) == Some(&Alarm::Automatic)));
        self.marks = Some(marks);
        backend.set_tagged(Tag::Meta, MARKS_KEY, Some(commands::encode(&marks).into()));
    }

    pub(super) fn raise(&mut self, backend: &mut Backend, revision: i64) -> Result<(), Stop> {
        // A former leader's command may be committed beside that of the next leader. Only the first counts.
        if !self.enter_format_5(backend)?.awaits_raise {
            return Ok(());
        }
        if revision >= TOO_HIGH {
            return Err(Failure::TooLarge.into());
        }
        let revision = revision.max(self.state.revision);
        (self.state.revision, self.state.compacted, self.whole_from) = (revision, revision, revision);
        self.batch = None;
        self.note_raised(backend);
        Ok(())
    }

    /// Takes note that the revision is above all that clients may know.
    pub(crate) fn note_raised(&mut self, backend: &mut Backend) {
        if let Some(marks) = self.marks {
            self.set_marks(backend, Marks { awaits_raise: false, ..marks });
        }
    }

    pub(super) fn raise_quota_alarm(&mut self, backend: &mut Backend, node: u64) -> Result<(), Stop> {
        let marks = self.enter_format_5(backend)?;
        self.state.alarms.insert(node, Alarm::Automatic);
        self.set_marks(backend, Marks { quota_alarm: Some(node), ..marks });
        Ok(())
    }

    /// Replaces or clears a node's alarm, which then no longer stands for the quota. Returns whether it had one.
    pub(super) fn set_alarm(&mut self, backend: &mut Backend, node: u64, alarm: Option<Alarm>) -> bool {
        if let Some(marks) = self.marks.filter(|marks| marks.quota_alarm == Some(node)) {
            self.set_marks(backend, Marks { quota_alarm: None, ..marks });
        }
        let alarms = &mut self.state.alarms;
        let before = if let Some(alarm) = alarm { alarms.insert(node, alarm) } else { alarms.remove(&node) };
        before.is_some()
    }

    pub(super) fn compact_all(&mut self, backend: &mut Backend) -> Result<(), Stop> {
        self.enter_format_5(backend)?;
        // The changes at the compaction mark stay, so the mark must pass them.
        if self.last_revision_has_replaced(backend)? {
            self.state.revision += 1;
        }
        self.state.compacted = self.state.revision;
        Ok(())
    }

    /// Whether the current revision has replaced or deleted a record. No node has removed changes of that revision.
    fn last_revision_has_replaced(&self, backend: &Backend) -> Result<bool, KvError> {
        let first = ChangeId::first_of(self.state.revision).encode();
        let found = backend.walk_tag(Tag::Change, (&first, None), Reach::Disk, |name, stored| {
            let (_, undo) = decode(backend, name, stored)?;
            Ok(if undo.replaced.is_some() { Break(()) } else { Continue(()) })
        })?;
        Ok(found.is_some())
    }
}
