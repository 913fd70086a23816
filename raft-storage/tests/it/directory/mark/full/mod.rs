//! The loss of each file, and kills at many moments.

use super::*;

/// With small buffers, so that there are several files of each kind.
#[test]
fn whichever_file_is_deleted_or_cut_the_log_is_whole_or_damaged() {
    for (engine, folder) in [(Engine::RocksDb, ""), (Engine::Journal, ""), (Engine::Journal, "meta")] {
        let data = Data::with(engine, 20);
        fill(&mut data.open().unwrap(), 400);
        let mut refused = 0;
        for name in list(&data.log().join(folder)) {
            for halves in [None, Some(0), Some(1)] {
                let copy = data.copy();
                let path = copy.log().join(folder).join(&name);
                match halves {
                    _ if path.is_dir() => fs::remove_dir_all(path).unwrap(),
                    None => fs::remove_file(path).unwrap(),
                    Some(halves) => change(&path, |bytes| bytes.truncate(bytes.len() / 2 * halves)),
                }
                match copy.open() {
                    Ok(mut store) => assert_eq!(store.recover(GROUP).unwrap().last_index, LogIndex(400), "{name:?}"),
                    Err(error) => {
                        assert!(error.is_damage(), "{name:?}: {error}");
                        refused += 1;
                    }
                }
            }
        }
        assert!(refused >= 9, "{refused}");
    }
}

/// Buffers are flushed, segments reused, and files deleted until none has the last write.
#[test]
fn no_kill_and_no_close_leaves_the_mark_ahead() {
    for engine in ENGINES {
        let data = Data::new(engine);
        for last in (1..=6).map(|round| round * 250) {
            let mut store = data.open().unwrap();
            fill(&mut store, last);
            assert_eq!(data.copy().last(), last);
            let membership = Membership::of_voters([NodeId(1)]);
            let log_start = Some(SnapshotMeta { last: LogId::new(Term(1), LogIndex(last)), membership });
            store.write(&[(GROUP, Write { log_start, ..append(last + 1, 1, &[]).1 })]).unwrap();
            assert!(matches!(data.open(), Err(StorageError::InUse { .. })));
            assert_eq!(data.copy().last(), last);
            drop(store);
            assert_eq!([data.last(), data.last()], [last; 2]);
        }
    }
}
