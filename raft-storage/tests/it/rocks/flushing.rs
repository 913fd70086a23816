//! When the write buffer is flushed.

use raft_core::NodeId;
use raft_storage::{Identity, Options, RocksStorage, Storage};

use crate::support::{append, newest_wal};

#[test]
fn nodes_take_turns_flushing() {
    let mut options = Options::default();
    options.write_buffer_bytes = 1 << 20;
    let payload = vec![7; 16 << 10];
    // Share of the period, in percent, after which a node flushes its first two buffers.
    let flushes = |node| {
        let dir = tempfile::tempdir().unwrap();
        let mut storage = RocksStorage::open(dir.path(), &Identity::new("test", NodeId(node)), &options).unwrap();
        let (mut newest, mut flushes) = (newest_wal(dir.path()), Vec::new());
        for index in 1..=200 {
            storage.write(&[append(index, 1, &[&payload])]).unwrap();
            let now = newest_wal(dir.path());
            if now != newest {
                newest = now;
                flushes.push(index * 100 / 64);
            }
        }
        [flushes[0], flushes[1]]
    };
    for (node, at) in [(1, 38), (2, 76), (3, 14)] {
        let [first, second] = flushes(node);
        assert!(first.abs_diff(at) <= 3, "node {node} first flushes at {first} %");
        // Later ones come a whole buffer later.
        assert!((85..115).contains(&(second - first)), "node {node} flushes at {first} and {second} %");
    }
}
