//! Shards of a `DiskApp`.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use raft_core::LogIndex;
use raft_node_replica::{AppError, DiskApp, Record, SnapshotWriter};

use super::*;

/// A sum in one file, beside the library's records.
pub(super) struct Tally {
    file: PathBuf,
    pub(super) sum: u64,
    records: BTreeMap<u32, Vec<u8>>,
}

impl Tally {
    pub(super) fn open(dir: &Path) -> Result<Self, AppError> {
        let file = dir.join("sum");
        let (sum, records) =
            if file.exists() { rmp_serde::from_slice(&std::fs::read(&file)?)? } else { <_>::default() };
        Ok(Tally { file, sum, records })
    }
}

impl DiskApp for Tally {
    type Command = u64;
    type Reply = u64;

    fn begin(&mut self) -> Result<(), AppError> {
        Ok(())
    }

    fn apply(&mut self, _: LogIndex, add: u64) -> Result<u64, AppError> {
        self.sum += add;
        Ok(self.sum)
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        self.records.extend(records.iter().cloned());
        Ok(std::fs::write(&self.file, rmp_serde::to_vec(&(self.sum, &self.records))?)?)
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        Ok(self.records.clone().into_iter().collect())
    }

    fn sync(&mut self) -> Result<(), AppError> {
        Ok(())
    }

    fn snapshot(&self) -> Result<SnapshotWriter, AppError> {
        let sum = self.sum;
        Ok(Box::new(move |out| Ok(out.write_all(&sum.to_le_bytes())?)))
    }

    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError> {
        let mut bytes = [0; 8];
        data.read_exact(&mut bytes)?;
        self.sum = u64::from_le_bytes(bytes);
        self.records.clear();
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_of_a_copy_leave_with_it_and_a_returning_copy_begins_empty() {
    let mut cluster = start_with(2, |_| Shards::on_disk(|_, dir| Tally::open(dir)).timeout(TIMEOUT)).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    let (mut from, mut to) = (holders[0], others[0]);
    for sum in 1..=2 {
        let folder = node(&cluster, from).host.groups.folder(SHARD.group(1));
        assert_eq!(node(&cluster, to).shard(SHARD).submit(1).await, Ok(sum));
        assert!(folder.join("state/sum").exists());
        node(&cluster, to).move_copy(SHARD, from, to).await.unwrap();
        settled(&cluster).await;
        until(async || !folder.exists()).await;
        cluster.restart(from).await.unwrap();
        (from, to) = (to, from);
    }
    assert_eq!(node(&cluster, from).shard(SHARD).submit(0).await, Ok(2));
}
