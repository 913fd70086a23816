//! The fuzz target for the file `member`, the record of a repair. `raft_node::fuzzing` lists it.

use std::path::{Component, Path};

use super::record::{Phase, RepairRecord};

/// The bytes get the right checksum. A record that is read must be written so that it is read again, must be refused with any
/// other checksum, and must not send the node's files out of its directory.
pub fn member(data: &[u8]) -> bool {
    let file = |checksum: u32| [data, &checksum.to_le_bytes()].concat();
    let checksum = crc32c::crc32c(data);
    assert_eq!(RepairRecord::decode(&file(!checksum)), None);
    let Some(record) = RepairRecord::decode(&file(checksum)) else { return false };
    assert_eq!(RepairRecord::decode(&record.encode()).as_ref(), Some(&record));
    if let Phase::Moving(folder, _) = &record.phase {
        let parts: Vec<_> = Path::new(folder).components().collect();
        assert!(matches!(parts[..], [Component::Normal(_)]), "files would go to {folder:?}");
    }
    true
}
