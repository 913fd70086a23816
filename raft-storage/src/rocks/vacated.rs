//! Groups that are deleted, for good or so that they may return.
//!
//! A vacated group has the tombstone of any deleted group, so earlier versions take it for deleted. Once it has
//! returned, its founders are in a format that earlier versions refuse: they would vote without regard to its former log.

use raft_core::{GroupId, HardState, LogId, LogIndex, NodeId, Term};
use rocksdb::WriteBatch;

use super::bounds::{Bounds, Cut};
use super::meta::{self, Founders, Tag};
use super::scan::GroupState;
use super::{META, RocksStorage, changes, column, read_error};
use crate::error::StorageError;
use crate::outline::{self, Outline};
use crate::storage::Remains;

impl RocksStorage {
    pub(super) fn stored_founders(&self, group: GroupId) -> Result<Option<Founders>, StorageError> {
        self.poison.check()?;
        let key = meta::key(group, Tag::Founders);
        let found =
            self.db.get_cf(column(&self.db, META)?, key).map_err(|error| read_error("the initial members", error))?;
        found.map(|value| meta::decode_founders(&key, group, &value)).transpose()
    }

    /// What is kept of a group, if it is vacated.
    pub(crate) fn remains(&self, group: GroupId) -> Result<Option<Remains>, StorageError> {
        match self.stored_founders(group)? {
            Some(Founders::Voters(numbers)) if self.check_there(group).is_err() => {
                from_numbers(&numbers, group).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Deletes a group, and keeps its `remains` if there are any. Returns `false` if the group is unknown.
    pub(crate) fn erase(&mut self, group: GroupId, remains: Option<Remains>) -> Result<bool, StorageError> {
        self.poison.check()?;
        if !self.groups.contains_key(&group) {
            return Ok(false);
        }
        let values = column(&self.db, META)?;
        let mut batch = changes::deletion(values, group);
        if let Some(remains) = remains {
            let key = meta::key(group, Tag::Founders);
            batch.put_cf(values, key, meta::encode_founders(&key, &Founders::Voters(to_numbers(remains))));
        }
        self.write_values(batch, "delete a group")?;
        let state = self.groups.entry(group).or_default();
        state.positions.clear(&mut self.head.ledger);
        *state = GroupState { outline: outline::deleted(), bounds: Bounds::NOTHING, ..GroupState::default() };
        self.catalog.publish(group, state);
        self.begun.forget(group);
        self.purger.offer(&mut self.head.ledger, self.head.generation);
        Ok(true)
    }

    /// Gives a vacated group an empty log, and the term and vote of its `remains`.
    pub(crate) fn revive(&mut self, group: GroupId, remains: Remains) -> Result<(), StorageError> {
        // Records of the former log may still be stored. The new log has the same indices, in later generations.
        self.head.generation = self.head.generation.next();
        let mut bounds = Bounds::default();
        bounds.cut(Cut { before: self.head.generation, from: bounds.first });
        let (values, mut batch) = (column(&self.db, META)?, WriteBatch::default());
        let [hard_state, founders, cuts] = [Tag::HardState, Tag::Founders, Tag::Cuts].map(|tag| meta::key(group, tag));
        batch.put_cf(values, hard_state, meta::encode_hard_state(&hard_state, remains.hard_state));
        batch.put_cf(values, founders, meta::encode_founders(&founders, &Founders::Returned(remains.last)));
        batch.put_cf(values, cuts, meta::encode_cuts(&cuts, &bounds.cuts));
        self.write_values(batch, "let a group return")?;
        let outline = Outline { hard_state: remains.hard_state, ..Outline::default() };
        let state = GroupState { outline, bounds, ..GroupState::default() };
        self.catalog.publish(group, &state);
        self.groups.insert(group, state);
        Ok(())
    }

    fn write_values(&self, batch: WriteBatch, action: &'static str) -> Result<(), StorageError> {
        let written = self.db.write_opt(batch, &self.synced).map_err(|error| StorageError::engine(action, error));
        written.inspect_err(|error| self.poison.by(error))
    }
}

/// The remains are stored in the place of the founders, as a list of numbers that every version can read past.
fn to_numbers(Remains { hard_state, last }: Remains) -> Vec<NodeId> {
    let vote = hard_state.voted_for.unwrap_or_default();
    [hard_state.current_term.0, vote.0, last.index.0, last.term.0].map(NodeId).to_vec()
}

fn from_numbers(numbers: &[NodeId], group: GroupId) -> Result<Remains, StorageError> {
    let &[NodeId(term), vote, NodeId(last_index), NodeId(last_term)] = numbers else {
        let place = format!("{:#}: what is kept of it", group.name());
        return Err(StorageError::Damaged { place, what: "it has the wrong length".to_owned() });
    };
    let hard_state = HardState { current_term: Term(term), voted_for: Some(vote).filter(|vote| vote.0 != 0) };
    Ok(Remains { hard_state, last: LogId::new(Term(last_term), LogIndex(last_index)) })
}
