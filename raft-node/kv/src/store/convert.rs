//! What changes in a snapshot on its way from a backup into a new cluster.

use std::io::{self, Read, Write};

use raft_node_runtime::Raise;

use crate::backend::snapshot::{add_end, add_item, read_end, read_item};
use crate::backend::{CLUSTER_ID_KEY, MARKS_KEY, MEMBERS_KEY, STATE_KEY, Tag};
use crate::base::error::KvError;
use crate::commands;
use crate::commands::{Marks, Phase, State};
use crate::mvcc::{TOO_HIGH, compacted_filter};

/// Copies the snapshot of a store, with the effect of [`commands::Command::SetClusterId`]. With history, it also raises
/// the revision, and gives up all revisions before the new one. That takes the place of a raise that the store
/// [awaits](Marks::awaits_raise).
///
/// # Errors
/// Those of `data` and `out`. [`io::ErrorKind::InvalidInput`] if the revision would be too high.
pub fn convert_snapshot(data: &mut dyn Read, out: &mut dyn Write, cluster_id: u64, raise: Raise) -> io::Result<()> {
    let (mut key, mut value, mut bytes) = (Vec::new(), Vec::new(), Vec::new());
    let (mut read, mut written) = (0, 0);
    let mut keeps = compacted_filter(if raise == Raise::Keep { i64::MIN } else { i64::MAX });
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    while let Some(byte) = read_item(data, &mut key, &mut value)? {
        read += 1;
        match (Tag::of(byte), &key[..]) {
            (Some(Tag::Meta), CLUSTER_ID_KEY) => value = cluster_id.to_be_bytes().into(),
            (Some(Tag::Meta), MEMBERS_KEY) => continue,
            (Some(Tag::Meta), MARKS_KEY) => {
                let marks = commands::decode(&value).map_err(invalid)?;
                value = commands::encode(&Marks { awaits_raise: false, ..marks }).into();
            }
            (Some(Tag::Meta), STATE_KEY) => {
                let state = commands::decode(&value).map_err(invalid)?;
                let state = raised(state, raise).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
                value = commands::encode(&state).into();
            }
            (Some(tag), _) if !keeps(tag, &key, &value) => continue,
            _ => {}
        }
        bytes.clear();
        add_item(&mut bytes, byte, &key, &value);
        out.write_all(&bytes)?;
        written += 1;
    }
    read_end(data, read)?;
    bytes.clear();
    add_end(&mut bytes, written);
    out.write_all(&bytes)
}

/// History's `state` with a raised revision, and compacted up to that.
pub(super) fn raised(state: State, raise: Raise) -> Result<State, KvError> {
    if state.phase != Phase::On || raise == Raise::Keep {
        return Ok(state);
    }
    let revision = raise.revision(state.revision);
    if revision >= TOO_HIGH {
        return Err(KvError::RevisionTooHigh);
    }
    Ok(State { revision, compacted: revision, ..state })
}
