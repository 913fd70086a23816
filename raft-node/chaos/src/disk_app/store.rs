//! The database of the `DiskApp`: a file with one line for each transaction.
//!
//! It syncs only when the library says so. A power cut therefore takes the newest commits away, and the log must still
//! have their commands.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write as _};
use std::path::Path;

use raft_net::durable;
use raft_node::{AppError, DiskApp, LogIndex, Queries, Record, SnapshotWriter};
use serde::{Deserialize, Serialize};

use super::{Command, Item, Items, Reply};

#[derive(Clone, Serialize, Deserialize)]
enum Change {
    Put(String, Item),
    Delete(String),
    ReplaceAll(Items),
    Record(Record),
}

pub(crate) struct Store {
    file: File,
    pub(crate) items: Items,
    records: BTreeMap<u32, Vec<u8>>,
    /// The changes of the open transaction. They are made in memory already.
    uncommitted: Vec<Change>,
}

impl Store {
    /// Replays the file up to the first line that a power cut has torn, and cuts the rest off.
    pub(crate) fn open(dir: &Path) -> Result<Store, AppError> {
        let path = dir.join("transactions");
        let mut file = File::options().read(true).append(true).create(true).open(&path)?;
        durable::sync_name(&path)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let mut store = Store { file, items: Items::new(), records: BTreeMap::new(), uncommitted: Vec::new() };
        let mut sound_bytes = 0;
        for line in bytes.split_inclusive(|byte| *byte == b'\n').take_while(|line| line.ends_with(b"\n")) {
            let Ok(changes) = serde_json::from_slice::<Vec<Change>>(line) else { break };
            changes.into_iter().for_each(|change| store.make_in_memory(change));
            sound_bytes += line.len() as u64;
        }
        store.file.set_len(sound_bytes)?;
        Ok(store)
    }

    fn make_in_memory(&mut self, change: Change) {
        match change {
            Change::Put(key, item) => drop(self.items.insert(key, item)),
            Change::Delete(key) => drop(self.items.remove(&key)),
            Change::ReplaceAll(items) => self.items = items,
            Change::Record((key, record)) => drop(self.records.insert(key, record)),
        }
    }

    fn make(&mut self, change: Change) {
        self.uncommitted.push(change.clone());
        self.make_in_memory(change);
    }

    fn put(&mut self, key: String, value: String, revision: u64) -> Reply {
        self.make(Change::Put(key, Item { revision, value }));
        Reply::Written { revision }
    }
}

impl DiskApp for Store {
    type Command = Command;
    type Reply = Reply;

    fn begin(&mut self) -> Result<(), AppError> {
        Ok(())
    }

    fn apply(&mut self, index: LogIndex, command: Command) -> Result<Reply, AppError> {
        Ok(match command {
            Command::Put { key, value } => self.put(key, value, index.0),
            Command::Swap { key, expected, value } => {
                let current = self.items.get(&key).map_or(0, |item| item.revision);
                if current == expected { self.put(key, value, index.0) } else { Reply::Mismatch { current } }
            }
            Command::Delete { key } => {
                let existed = self.items.contains_key(&key);
                self.make(Change::Delete(key));
                Reply::Deleted { existed }
            }
            Command::Counted { counter, command } => {
                let count: u64 = self.items.get(&counter).map_or(Ok(0), |item| item.value.parse())?;
                self.put(counter, (count + 1).to_string(), index.0);
                self.apply(index, *command)?
            }
        })
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        records.iter().for_each(|record| self.make(Change::Record(record.clone())));
        let mut line = serde_json::to_vec(&std::mem::take(&mut self.uncommitted))?;
        line.push(b'\n');
        Ok(self.file.write_all(&line)?)
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        Ok(self.records.clone().into_iter().collect())
    }

    fn sync(&mut self) -> Result<(), AppError> {
        Ok(self.file.sync_all()?)
    }

    fn snapshot(&self) -> Result<SnapshotWriter, AppError> {
        let bytes = serde_json::to_vec(&self.items)?;
        Ok(Box::new(move |out| Ok(out.write_all(&bytes)?)))
    }

    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError> {
        let mut bytes = Vec::new();
        data.read_to_end(&mut bytes)?;
        self.make(Change::ReplaceAll(serde_json::from_slice(&bytes)?));
        Ok(())
    }

    fn checksum(&self) -> Result<Option<u64>, AppError> {
        Ok(raft_node::checksum(&self.items))
    }
}

/// A query names a key.
impl Queries for Store {
    type Query = String;
    type Answer = Reply;

    fn query(&self, key: String) -> Reply {
        Reply::Found(self.items.get(&key).cloned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_keeps_the_contract_of_a_disk_app() {
        let put = |key: &str| Command::Put { key: key.into(), value: "1".into() };
        let swap = |key: &str| Command::Swap { key: key.into(), expected: 0, value: "2".into() };
        let commands = [put("a"), swap("a"), swap("b"), Command::Delete { key: "a".into() }, put("c")];
        raft_node::testing::check_disk_app(Store::open, &commands);
    }

    #[test]
    fn a_counted_command_counts_each_time_that_it_is_applied() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        let command = Box::new(Command::Put { key: "a".into(), value: "x".into() });
        let counted = Command::Counted { counter: "n".into(), command };
        for index in [1, 2] {
            store.apply(LogIndex(index), counted.clone()).unwrap();
        }
        assert_eq!([&store.items["a"].value, &store.items["n"].value], ["x", "2"]);
    }

    #[test]
    fn a_torn_transaction_is_cut_off() {
        let dir = tempfile::tempdir().unwrap();
        for (key, torn) in [("a", &b"[]"[..]), ("b", b"\0\0\n[{\"Delete\":\"a\"}]\n"), ("c", b"[{")] {
            let mut store = Store::open(dir.path()).unwrap();
            store.put(key.into(), String::new(), 1);
            store.commit(&[]).unwrap();
            store.file.write_all(torn).unwrap();
        }
        assert_eq!(Store::open(dir.path()).unwrap().items.into_keys().collect::<Vec<_>>(), ["a", "b", "c"]);
    }
}
