//! Older copies from many moments.

use super::*;

#[test]
fn an_older_copy_over_newer_files_opens_or_is_refused_unchanged() {
    for engine in ENGINES {
        let mut refused = 0;
        // The last entry of each later life of the store.
        for lives in [&[][..], &[25], &[600], &[25, 30], &[300, 600], &[600, 600]] {
            for is_restarted in [false, true] {
                let data = Data::with(engine, 10);
                let mut store = data.open().unwrap();
                fill(&mut store, 20);
                let older = data.copy();
                for (life, last) in lives.iter().enumerate() {
                    if is_restarted || life > 0 {
                        drop(store);
                        store = data.open().unwrap();
                    }
                    fill(&mut store, *last);
                }
                drop(store);
                copy_dir(older.dir.path(), data.dir.path());
                let before = tree(data.dir.path());
                let checked = Store::check_unmixed(&data.log(), &data.mark());
                match data.open() {
                    Ok(mut store) => {
                        let last = store.recover(GROUP).unwrap().last_index;
                        assert!(checked.is_ok() && last >= LogIndex(20), "{engine} {lives:?} {is_restarted}");
                    }
                    Err(error) => {
                        for error in [error, checked.unwrap_err(), open_copy(&data).unwrap_err()] {
                            assert!(matches!(error, StorageError::Mixed { .. }), "{lives:?} {is_restarted}: {error}");
                        }
                        assert!(tree(data.dir.path()) == before, "a file has changed");
                        refused += 1;
                    }
                }
            }
        }
        assert!(refused >= 9, "{engine}: {refused}");
    }
}
