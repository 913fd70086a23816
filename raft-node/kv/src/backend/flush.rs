//! When the active buffer is written out, and how writes wait for that.
//!
//! The backend never begins a flush by itself: only its owner knows when a buffer holds a whole state.

use std::sync::Arc;
use std::time::Instant;

use raft_core::{LogId, LogIndex};

use super::Backend;
use crate::base::error::KvError;
use crate::buffer::OVERHEAD;
use crate::db::backpressure::{Stall, may_flush_early, stall, waiting};
use crate::db::flush::Full;
use crate::db::ingestion::URGENT_FROM;
use crate::db::open::KvOptions;

impl Backend {
    /// Index up to which the state is durable.
    pub(crate) fn flushed(&self) -> LogIndex {
        self.flushed
    }

    /// Whether a flush was begun, and no call has noticed its end yet.
    #[inline]
    pub(crate) fn is_flushing(&self) -> bool {
        self.flushing.is_some()
    }

    /// Whether a flush would have anything to write.
    pub(crate) fn is_dirty(&self) -> bool {
        self.replay_bytes > 0 || !self.active.is_empty()
    }

    /// Counts log entries that a crash would have to replay.
    #[inline]
    pub(crate) fn add_replay_bytes(&mut self, bytes: usize) {
        self.replay_bytes += bytes;
    }

    /// Begins to write out the active buffer as the state after the entry `applied`, together with the `sessions` that
    /// have changed. No other flush may be under way.
    pub(crate) fn begin_flush(&mut self, applied: LogId, sessions: Vec<(u64, Option<Vec<u8>>)>) {
        self.views.begin_flush();
        self.ahead = 0.0;
        self.active.set_sessions(sessions);
        let next = self.active.next();
        let buffer = Arc::new(std::mem::replace(&mut self.active, next));
        self.replay_bytes = 0;
        self.flushing_to = applied.index;
        self.throttle.adjust(waiting(&self.db));
        self.flusher.begin(Full { space: self.space, buffer: buffer.clone(), applied });
        self.flushing = Some(buffer);
    }

    pub(crate) fn finish_flush(&mut self) -> Result<(), KvError> {
        if self.flushing.is_some() {
            self.flusher.wait()?;
            self.flush_done();
        }
        Ok(())
    }

    fn flush_done(&mut self) {
        self.views.leave_flushed(self.flushing.as_ref().map_or(0, |buffer| buffer.bytes()));
        self.flusher.forget(self.flushing.take());
        self.recent.expire();
        self.flushed = self.flushing_to;
        self.note_buffered();
    }

    /// Tells the monitor how much is in memory only.
    pub(crate) fn note_buffered(&self) {
        self.monitor.set_buffered(self.active.bytes() + self.flushing.as_ref().map_or(0, |buffer| buffer.bytes()));
    }

    /// Takes note of a flush that is done.
    pub(crate) fn poll_flush(&mut self) -> Result<(), KvError> {
        if self.flushing.is_some()
            && let Some(result) = self.flusher.poll()
        {
            result?;
            self.flush_done();
        }
        Ok(())
    }

    /// How full the active buffer is: 1 at the first of its limits.
    pub(crate) fn fill(&self) -> f64 {
        let share = |bytes: usize, limit: usize| bytes as f64 / limit.max(1) as f64;
        let KvOptions { write_buffer_bytes, max_replay_bytes, .. } = self.options;
        share(self.active.bytes(), write_buffer_bytes).max(share(self.replay_bytes, max_replay_bytes))
    }

    /// Slows writes down if compactions are behind. The next batch has so many `bytes`.
    pub(crate) fn wait_for_turn(&mut self, bytes: usize) {
        if self.throttle.is_on() {
            self.throttle.adjust(waiting(&self.db));
            std::thread::sleep(self.throttle.admit(bytes, Instant::now()));
        }
    }

    /// Slows writes down if the active buffer is full while the one before is still being written. `before` is the
    /// [`fill`](Self::fill) before the last batch.
    pub(crate) fn keep_step(&mut self, before: f64) -> Result<(), KvError> {
        if self.flushing.is_none() {
            return self.flusher.check().and_then(|()| self.monitor.check());
        }
        let after = self.fill();
        if after >= URGENT_FROM {
            self.flusher.hurry();
        }
        let outcome = match stall(before, after) {
            Stall::Off => self.flusher.poll(),
            Stall::Share(share) => self.flusher.wait_a_while(share),
            Stall::Full => Some(self.flusher.wait()),
        };
        outcome.map_or(Ok(()), |result| result.map(|()| self.flush_done()))
    }

    /// Whether the active buffer is large, or a crash would cost a long replay, once both have grown by `bytes`.
    pub(crate) fn is_due(&self, bytes: usize) -> bool {
        let reaches = |used: usize, limit: usize| used + bytes >= limit - (limit as f64 * self.ahead) as usize;
        reaches(self.active.bytes(), self.options.write_buffer_bytes)
            || reaches(self.replay_bytes, self.options.max_replay_bytes)
    }

    /// Whether a flush should begin: it [is due](Self::is_due), and nothing stands in its way.
    pub(crate) fn wants_flush(&self) -> bool {
        let (buffer, replay) = (self.options.write_buffer_bytes, self.options.max_replay_bytes);
        // The buffer is held back for `cut`, which writes it out. If `cut` is not called, the buffer is written out
        // once it has reached four times its limits.
        let is_spoken_for = self.cut_is_wanted
            && self.active.bytes() < buffer.saturating_mul(4)
            && self.replay_bytes < replay.saturating_mul(4);
        self.flushing.is_none() && !is_spoken_for && self.is_due(0)
    }

    /// Whether the active buffer has four times its limit, so that a flush cannot wait for the end of the batch.
    #[inline]
    pub(crate) fn is_overfull(&self) -> bool {
        self.active.bytes() / 4 >= self.options.write_buffer_bytes
    }

    /// Whether a batch with so many `entries` and `bytes` may have to wait, or begin a flush.
    pub(crate) fn may_delay(&self, entries: usize, bytes: usize) -> bool {
        // Not for certain: a value that has grown gets room to spare.
        self.throttle.is_on() || self.is_due(bytes + entries * OVERHEAD)
    }

    /// Whether a buffer that is not full may be written out now.
    pub(crate) fn may_flush_early(&mut self) -> Result<bool, KvError> {
        self.poll_flush()?;
        if self.flushing.is_some() {
            return Ok(false);
        }
        self.flusher.check()?;
        self.monitor.check()?;
        Ok(may_flush_early(waiting(&self.db), self.flusher.began().elapsed()))
    }

    /// Whether a cut could be made without waiting for a flush. If not, the next flush is held back for it.
    pub(crate) fn can_cut(&mut self) -> Result<bool, KvError> {
        self.poll_flush()?;
        // Holds back the next buffer. Otherwise, under load, one might be under way whenever this is called.
        self.cut_is_wanted = self.flushing.is_some();
        self.flusher.hurry();
        Ok(!self.cut_is_wanted)
    }

    /// Waits until the flush that belongs to a cut can begin.
    pub(crate) fn prepare_cut(&mut self) -> Result<(), KvError> {
        self.cut_is_wanted = false;
        self.finish_flush()
    }
}
