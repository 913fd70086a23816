//! Why a data directory cannot be used, and what to do about it.

use std::path::Path;

use anyhow::anyhow;
use raft_node_etcd::files::{FOLDER, SNAP};

use super::convert;
use super::data_dir::{Unusable, files_in};

pub(super) fn of(why: &Unusable, dir: &Path) -> anyhow::Error {
    let folder = dir.join(FOLDER);
    match why {
        Unusable::OfBoth(own) => convert::both(&folder, own),
        Unusable::BrokenLink => anyhow!("{} is a link to nothing: is its disk mounted?", folder.display()),
        Unusable::EtcdsFolder => {
            anyhow!("{} is etcd's directory `{FOLDER}`\n--data-dir is the one above it", dir.display())
        }
        Unusable::WithoutIdentity => anyhow!(
            "{} has data, but lacks the file `identity`: is it a directory of `raft-node serve`?",
            files_in(dir).display()
        ),
        Unusable::OnlyFormerFiles(kept) => anyhow!(
            "{} has etcd's former files, and there are no other data\n\
             to use them, put that directory in place of {}; to start empty, move it out of the data directory",
            kept.display(),
            folder.display()
        ),
        Unusable::OnlyPlaceholder => anyhow!(
            "{} is a placeholder without data, and the member's other files are missing\n\
             restore a snapshot from `etcdctl snapshot save`, or delete that directory to start empty",
            folder.join(SNAP).display()
        ),
    }
}
