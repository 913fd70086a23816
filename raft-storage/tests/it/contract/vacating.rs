//! Groups that are vacated, and return.

use raft_core::{GroupId, HardState, LogId, LogIndex, Membership, NodeId, SnapshotMeta, Term, Write};
use raft_storage::{Engine, MemoryStorage, RecoveredLog, Storage, StorageError, StorageReader, Store, StoreOptions};

use crate::support::{GROUP, append, me};

const OTHER: GroupId = GroupId(2);

fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

fn voted(term: u64) -> HardState {
    HardState { current_term: Term(term), voted_for: Some(NodeId(3)) }
}

fn payloads(storage: &impl Storage) -> Vec<Vec<u8>> {
    let entries = storage.reader().entries(GROUP, LogIndex(1), LogIndex::MAX, usize::MAX).unwrap();
    entries.iter().map(|entry| entry.payload.to_vec()).collect()
}

/// Three lives of a group, with a `restart` after each step. Each log has the indices of the one before it.
fn lives<S: Storage>(mut storage: S, restart: impl Fn(S) -> S) {
    assert!(!storage.vacate(GROUP).unwrap() && !storage.readmit(GROUP).unwrap(), "there is nothing yet");
    storage.pin_founders(GROUP, &[NodeId(1), NodeId(3)]).unwrap();
    for index in 1..=5 {
        storage.write(&[append(index, 2, &[b"first"])]).unwrap();
    }
    let log_start = Some(SnapshotMeta { last: id(2, 3), membership: Membership::of_voters([NodeId(1)]) });
    storage.write(&[(GROUP, Write { log_start, hard_state: Some(voted(2)), ..append(6, 2, &[]).1 })]).unwrap();
    assert!(!storage.readmit(GROUP).unwrap(), "it has not left");

    // The second life ends before it has caught up.
    let mut other_last = 0;
    for (term, former, payload) in [(2, id(2, 5), &b"second"[..]), (2, id(2, 5), b"third"), (4, id(4, 2), b"fourth")] {
        if term == 4 {
            storage.write(&[(GROUP, Write { hard_state: Some(voted(4)), ..append(2, 4, &[b"x"]).1 })]).unwrap();
        }
        assert!(storage.vacate(GROUP).unwrap());
        // Enough to begin new segments of a journal.
        for _ in 0..4 {
            other_last += 1;
            storage.write(&[(OTHER, append(other_last, 1, &[&[7; 3000]]).1)]).unwrap();
        }
        storage = restart(storage);
        assert!(storage.vacate(GROUP).unwrap(), "it is done");
        assert!(matches!(storage.recover(GROUP), Err(StorageError::Deleted { .. })));
        assert_eq!((storage.groups(), storage.founders(GROUP).unwrap()), (vec![OTHER], None));

        assert!(storage.readmit(GROUP).unwrap());
        storage = restart(storage);
        let empty = RecoveredLog { hard_state: voted(term), ..RecoveredLog::default() };
        assert_eq!((storage.recover(GROUP).unwrap(), storage.former_last(GROUP).unwrap()), (empty, former));
        assert_eq!((storage.groups(), storage.founders(GROUP).unwrap()), (vec![GROUP, OTHER], Some(Vec::new())));
        assert!(matches!(storage.pin_founders(GROUP, &[NodeId(1)]), Err(StorageError::WrongFounders { .. })));
        storage.write(&[(GROUP, Write { hard_state: None, ..append(1, 2, &[payload]).1 })]).unwrap();
        storage = restart(storage);
        assert_eq!(payloads(&storage), [payload]);
    }

    assert!(storage.vacate(GROUP).unwrap() && storage.delete(GROUP).unwrap() && storage.vacate(GROUP).unwrap());
    storage = restart(storage);
    assert!(!storage.readmit(GROUP).unwrap(), "a deletion is final");
    assert_eq!(storage.recover(OTHER).unwrap().last_index, LogIndex(other_last));
}

#[test]
fn a_group_returns_with_its_promises_and_without_its_log() {
    lives(MemoryStorage::new(), |mut storage| {
        storage.crash(0);
        storage
    });
    for (engine, restarts) in [Engine::RocksDb, Engine::Journal].into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let dir = tempfile::tempdir().unwrap();
        let mut options = StoreOptions::default();
        options.engine = Some(engine);
        options.journal.segment_bytes = 8192;
        let open = || Store::open(dir.path(), &me(), &options).unwrap();
        lives(open(), |storage| {
            if !restarts {
                return storage;
            }
            drop(storage);
            open()
        });
    }
}
