//! Tells what a data directory holds. It changes nothing.

use std::path::Path;

use anyhow::Result;
use raft_node_etcd::files::FOLDER;
use raft_node_runtime::layout;

use super::identity::Identity;

/// What a start finds in its data directory.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DataDir {
    /// No data. That includes a founder that has stored none yet, so that its flags can still be corrected.
    Empty,
    /// An earlier start has decided which member this is. `lacks_record`: there are data, but the file `member` is gone.
    /// Somebody may have deleted it in order to begin anew, as one does with etcd's folder of that name.
    OfMember { identity: Identity, lacks_record: bool },
    /// etcd's data, which are yet to be converted.
    OfEtcd,
    /// `member` is a link whose target is missing.
    BrokenLink,
    /// The directory is itself etcd's folder `member`, and not the one that holds it.
    EtcdsFolder,
    /// Data of a node that was not started as etcd.
    WithoutIdentity,
    /// The files that a conversion has kept for etcd, but not the data that it has made of them.
    OnlyFormerFiles,
}

/// An interrupted conversion must have been [settled](super::convert::settle) before.
pub(super) fn classify(dir: &Path) -> Result<DataDir> {
    let has = |name| dir.join(name).exists();
    let folder = dir.join(FOLDER);
    if folder.is_symlink() && !folder.exists() {
        return Ok(DataDir::BrokenLink);
    }
    if has("snap/db") {
        return Ok(DataDir::EtcdsFolder);
    }
    if folder.is_dir() {
        return Ok(DataDir::OfEtcd);
    }
    let has_data = has(layout::LOG) || has(layout::KV);
    Ok(match Identity::read(dir)? {
        Some(identity) if has_data || !has(layout::NEW_CLUSTER) => {
            DataDir::OfMember { identity, lacks_record: has_data && !folder.exists() }
        }
        None if has_data => DataDir::WithoutIdentity,
        _ if has(layout::KEPT_FOR_ETCD) => DataDir::OnlyFormerFiles,
        _ => DataDir::Empty,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use layout::{IDENTITY, KEPT_FOR_ETCD, KV, LOG, NEW_CLUSTER};

    use super::*;

    #[test]
    fn each_kind_of_directory_is_recognised() {
        let identity = Identity::of_founder("a:1", &[], "token");
        let member = |lacks_record| DataDir::OfMember { identity: identity.clone(), lacks_record };
        let cases: [(&[&str], &[&str], DataDir); 10] = [
            (&[], &[], DataDir::Empty),
            (&[], &[IDENTITY, NEW_CLUSTER], DataDir::Empty),
            (&[], &[IDENTITY], member(false)),
            (&[LOG], &[IDENTITY, NEW_CLUSTER, FOLDER], member(false)),
            (&[KV, KEPT_FOR_ETCD], &[IDENTITY], member(true)),
            (&[FOLDER], &[], DataDir::OfEtcd),
            (&[FOLDER, LOG], &[IDENTITY], DataDir::OfEtcd),
            (&["snap"], &["snap/db"], DataDir::EtcdsFolder),
            (&[LOG], &[FOLDER], DataDir::WithoutIdentity),
            (&[KEPT_FOR_ETCD], &[FOLDER], DataDir::OnlyFormerFiles),
        ];
        for (folders, files, expected) in cases {
            let dir = tempfile::tempdir().unwrap();
            folders.iter().for_each(|name| fs::create_dir(dir.path().join(name)).unwrap());
            files.iter().for_each(|name| fs::write(dir.path().join(name), "").unwrap());
            if files.contains(&IDENTITY) {
                identity.write(dir.path()).unwrap();
            }
            assert_eq!(classify(dir.path()).unwrap(), expected, "{folders:?} {files:?}");
        }

        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("unmounted", dir.path().join(FOLDER)).unwrap();
        assert_eq!(classify(dir.path()).unwrap(), DataDir::BrokenLink);
    }
}
