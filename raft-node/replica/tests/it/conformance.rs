//! `check_disk_app` finds the mistakes of a `DiskApp`.

use std::collections::BTreeMap;
use std::io::Read;
use std::panic::catch_unwind;
use std::path::Path;

use raft_core::LogIndex;
use raft_node_replica::testing::check_disk_app;
use raft_node_replica::{AppError, BackgroundChecksum, ConcurrentReads as _, DiskApp, Record, SnapshotWriter};
use testkit::apps::DiskCounter;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    StoresNoRecords,
    KeepsRecordsInMemory,
    StoresOnlyTheFirstRecord,
    RestoresOnTop,
    FixesItsViewTooLate,
}

struct Faulty {
    counter: DiskCounter,
    fault: Fault,
    in_memory: BTreeMap<u32, Vec<u8>>,
}

impl DiskApp for Faulty {
    type Command = u64;
    type Reply = u64;

    fn begin(&mut self) -> Result<(), AppError> {
        self.counter.begin()
    }

    fn apply(&mut self, index: LogIndex, add: u64) -> Result<u64, AppError> {
        self.counter.apply(index, add)
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        self.in_memory.extend(records.iter().cloned());
        self.counter.commit(match self.fault {
            Fault::StoresNoRecords | Fault::KeepsRecordsInMemory => &[],
            Fault::StoresOnlyTheFirstRecord => &records[..1],
            Fault::RestoresOnTop | Fault::FixesItsViewTooLate => records,
        })
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        match self.fault {
            Fault::KeepsRecordsInMemory => Ok(self.in_memory.clone().into_iter().collect()),
            _ => self.counter.records(),
        }
    }

    fn sync(&mut self) -> Result<(), AppError> {
        self.counter.sync()
    }

    fn snapshot(&self) -> Result<SnapshotWriter, AppError> {
        self.counter.snapshot()
    }

    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError> {
        let kept = if self.fault == Fault::RestoresOnTop { self.counter.sum } else { 0 };
        self.counter.restore(data)?;
        self.counter.sum += kept;
        Ok(())
    }

    fn background_checksum(&self) -> Result<Option<BackgroundChecksum>, AppError> {
        if self.fault == Fault::FixesItsViewTooLate {
            let reader = self.counter.reader();
            return Ok(Some(Box::new(move || Ok(Some(reader.sum())))));
        }
        self.counter.background_checksum()
    }
}

#[test]
fn an_application_that_forgets_its_records_fails_the_conformance_test() {
    let commands = [5, 3, 1, 4];
    check_disk_app(DiskCounter::open, &commands);
    for (fault, complaint) in [
        (Fault::StoresNoRecords, "`records` does not return what its `commit` was given"),
        (Fault::KeepsRecordsInMemory, "is it stored?"),
        (Fault::StoresOnlyTheFirstRecord, "corrupt or incomplete"),
        (Fault::RestoresOnTop, "one that had a state"),
        (Fault::FixesItsViewTooLate, "sees a later command"),
    ] {
        let open = move |dir: &Path| Ok(Faulty { counter: DiskCounter::open(dir)?, fault, in_memory: [].into() });
        let panic = catch_unwind(|| check_disk_app(open, &commands)).expect_err("it is not right");
        let message = panic.downcast_ref::<String>().cloned().unwrap_or_default();
        assert!(message.contains(complaint), "{fault:?}: {message}");
    }
}
