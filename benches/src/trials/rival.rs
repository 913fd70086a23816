//! The value of `--against`.

use std::path::PathBuf;

use crate::report::{ETCD, OURS};

/// Another cluster to compare with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Rival {
    Etcd,
    Build { name: String, program: PathBuf },
}

impl Rival {
    pub(super) fn parse(text: &str) -> Result<Rival, String> {
        match text.split_once('=') {
            None if text == ETCD => Ok(Rival::Etcd),
            Some((name, file)) if !["", OURS].contains(&name) && !file.is_empty() => {
                Ok(Rival::Build { name: name.to_owned(), program: file.into() })
            }
            _ => Err("must be etcd, or NAME=FILE".to_owned()),
        }
    }
}
