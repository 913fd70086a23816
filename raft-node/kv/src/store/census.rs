//! One step of a walk that counts the keys.

use std::ops::ControlFlow::{Break, Continue};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::KvStore;
use crate::base::error::KvError;

/// Most keys and bytes of a step. Writes wait meanwhile.
const STEP_KEYS: u64 = 1024;
const STEP_BYTES: usize = 256 << 10;

pub(crate) struct Step {
    pub(crate) keys: u64,
    /// Where the next step begins, if there are more keys.
    pub(crate) next: Option<Bytes>,
    pub(crate) took: Duration,
}

impl KvStore {
    /// Counts some keys from `start` on.
    pub(crate) fn count_from(&mut self, start: &[u8]) -> Result<Step, KvError> {
        let began = Instant::now();
        let mut keys = 0;
        let mut bytes = 0;
        let next = self.backend.walk_keys((start, None), &[], |key, stored| {
            if keys >= STEP_KEYS || bytes >= STEP_BYTES {
                return Ok(Break(Bytes::copy_from_slice(key)));
            }
            keys += 1;
            bytes += key.len() + stored.len();
            Ok(Continue(()))
        })?;
        Ok(Step { keys, next, took: began.elapsed() })
    }
}
