//! What changes in a snapshot on its way from a backup into a new cluster.

use std::io::{self, Read, Write};

use crate::backend::snapshot::{add_end, add_item, read_end, read_item};
use crate::backend::{CLUSTER_ID_KEY, MEMBERS_KEY, STATE_KEY, Tag};
use crate::commands;
use crate::commands::{Phase, State};
use crate::mvcc::compacted_filter;

/// The first revision that [`commands::Command::Bump`] refuses to reach.
pub(super) const TOO_HIGH: i64 = 1 << 61;

/// Copies the snapshot of a store, with the effect of [`commands::Command::SetClusterId`]. With `bump` it also has that
/// of [`commands::Command::Bump`]: it skips so many revisions, two at least, and gives up all before.
///
/// # Errors
/// Those of `data` and `out`. With `bump`, [`io::ErrorKind::InvalidInput`] if history is off in the snapshot, or the
/// revision would be too high.
pub fn convert_snapshot(
    data: &mut dyn Read,
    out: &mut dyn Write,
    cluster_id: u64,
    bump: Option<i64>,
) -> io::Result<()> {
    let (mut key, mut value, mut bytes) = (Vec::new(), Vec::new(), Vec::new());
    let (mut read, mut written) = (0, 0);
    let mut keeps = compacted_filter(if bump.is_some() { i64::MAX } else { i64::MIN });
    let mut is_bumped = false;
    while let Some(byte) = read_item(data, &mut key, &mut value)? {
        read += 1;
        match (Tag::of(byte), &key[..], bump) {
            (Some(Tag::Meta), CLUSTER_ID_KEY, _) => value = cluster_id.to_be_bytes().into(),
            (Some(Tag::Meta), MEMBERS_KEY, _) => continue,
            (Some(Tag::Meta), STATE_KEY, Some(by)) => {
                let state =
                    commands::decode(&value).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
                value = commands::encode(&bumped(state, by)?).into();
                is_bumped = true;
            }
            (Some(tag), ..) if !keeps(tag, &key, &value) => continue,
            _ => {}
        }
        bytes.clear();
        add_item(&mut bytes, byte, &key, &value);
        out.write_all(&bytes)?;
        written += 1;
    }
    read_end(data, read)?;
    if bump.is_some() && !is_bumped {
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
