//! A small `DiskApp`.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_core::LogIndex;
use raft_node_replica::{
    AppError, BackgroundChecksum, BackgroundReads, ConcurrentReads, DiskApp, Queries, Record, SnapshotWriter,
};

use super::Gates;

type Records = BTreeMap<u32, Vec<u8>>;

/// A counter in the file `sum`, which each commit replaces without a sync. Its calls pass [`Gates`].
#[derive(Debug)]
pub struct DiskCounter {
    file: PathBuf,
    records: Records,
    restores: usize,
    /// The sum of the commands, those of the open transaction included.
    pub sum: u64,
    /// Open, unless a test shares and closes them.
    pub gates: Arc<Gates>,
    /// Whether commands go on during a checksum, as they do by default.
    pub checksums_in_background: bool,
}

impl DiskCounter {
    /// Opens the counter in `dir`, or a new one.
    pub fn open(dir: &Path) -> Result<Self, AppError> {
        let file = dir.join("sum");
        let (sum, records) = load(&file)?;
        Ok(DiskCounter { file, records, restores: 0, sum, gates: Arc::default(), checksums_in_background: true })
    }
}

fn load(file: &Path) -> Result<(u64, Records), AppError> {
    Ok(if file.exists() { rmp_serde::from_slice(&fs::read(file)?)? } else { Default::default() })
}

impl DiskApp for DiskCounter {
    type Command = u64;
    type Reply = u64;

    fn begin(&mut self) -> Result<(), AppError> {
        Ok(())
    }

    fn apply(&mut self, _: LogIndex, add: u64) -> Result<u64, AppError> {
        self.sum += add;
        self.gates.apply.pass()?;
        Ok(self.sum)
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        self.records.extend(records.iter().cloned());
        let next = self.file.with_extension("next");
        fs::write(&next, rmp_serde::to_vec(&(self.sum, &self.records))?)?;
        Ok(fs::rename(next, &self.file)?)
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        Ok(self.records.clone().into_iter().collect())
    }

    fn sync(&mut self) -> Result<(), AppError> {
        Ok(())
    }

    fn snapshot(&self) -> Result<SnapshotWriter, AppError> {
        let sum = self.sum;
        let gates = self.gates.clone();
        Ok(Box::new(move |out| {
            out.write_all(&sum.to_le_bytes())?;
            Ok(gates.snapshot.pass()?)
        }))
    }

    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError> {
        self.gates.restore.pass()?;
        let mut bytes = [0; 8];
        data.read_exact(&mut bytes)?;
        self.sum = u64::from_le_bytes(bytes);
        self.records.clear();
        self.restores += 1;
        Ok(())
    }

    fn checksum(&self) -> Result<Option<u64>, AppError> {
        self.gates.checksum.pass()?;
        Ok(Some(self.sum))
    }

    fn background_checksum(&self) -> Result<Option<BackgroundChecksum>, AppError> {
        let sum = self.sum;
        let gates = self.gates.clone();
        let compute: BackgroundChecksum = Box::new(move || {
            gates.checksum.pass()?;
            Ok(Some(sum))
        });
        Ok(self.checksums_in_background.then_some(compute))
    }
}

/// Reads the file of a [`DiskCounter`] beside its transactions.
#[derive(Debug)]
pub struct DiskReader {
    file: PathBuf,
    /// How many snapshots the counter had restored when this reader was made.
    pub restores: usize,
}

impl DiskReader {
    /// The sum as of the last commit.
    pub fn sum(&self) -> u64 {
        load(&self.file).expect("the file can be read").0
    }
}

impl ConcurrentReads for DiskCounter {
    type Reader = DiskReader;

    fn reader(&self) -> DiskReader {
        DiskReader { file: self.file.clone(), restores: self.restores }
    }
}

impl BackgroundReads for DiskCounter {
    type View = u64;

    fn view(&self) -> Result<u64, AppError> {
        Ok(self.sum)
    }
}

impl Queries for DiskCounter {
    type Query = ();
    type Answer = u64;

    fn query(&self, (): ()) -> u64 {
        self.sum
    }
}
