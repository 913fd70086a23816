//! Raising the revision in a snapshot, on its way from a backup into a new cluster.

use std::io::{self, Read, Write};

use crate::kv::backend::STATE_KEY;
use crate::kv::backend::snapshot::{add_end, add_item, read_end, read_item};
use crate::kv::db::layout::{BY_KEY, CHANGE, META};
use crate::kv::history::{self, Phase, State};

/// The first revision that [`history::Command::Bump`] refuses to reach.
const TOO_HIGH: i64 = 1 << 61;

/// Copies the snapshot of a store, with the effect of [`history::Command::Bump`]: it skips so many revisions, two at
/// least, and gives up all before.
///
/// # Errors
/// Those of `data` and `out`. [`io::ErrorKind::InvalidInput`] if history is off in the snapshot, or the revision would
/// be too high.
pub fn bump_snapshot(data: &mut dyn Read, out: &mut dyn Write, by: i64) -> io::Result<()> {
    let (mut key, mut value, mut bytes) = (Vec::new(), Vec::new(), Vec::new());
    let (mut read, mut written) = (0, 0);
    let mut is_bumped = false;
    while let Some(tag) = read_item(data, &mut key, &mut value)? {
        read += 1;
        // All changes are below the new compaction mark.
        if matches!(tag, CHANGE | BY_KEY) {
            continue;
        }
        if tag == META && key == STATE_KEY {
            let state = history::decode(&value).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            value = history::encode(&bumped(state, by)?).into();
            is_bumped = true;
        }
        bytes.clear();
        add_item(&mut bytes, tag, &key, &value);
        out.write_all(&bytes)?;
        written += 1;
    }
    read_end(data, read)?;
    if !is_bumped {
        return Err(history_is_off());
    }
    bytes.clear();
    add_end(&mut bytes, written);
    out.write_all(&bytes)
}

fn bumped(state: State, by: i64) -> io::Result<State> {
    if state.phase != Phase::On {
        return Err(history_is_off());
    }
    let revision = state.revision.saturating_add(by.max(2));
    if revision >= TOO_HIGH {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "its revision is too high to be raised by so much"));
    }
    Ok(State { revision, compacted: revision, ..state })
}

fn history_is_off() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidInput,
        "history is off in it, so its revision cannot be raised: leave out --bump-revision",
    )
}
