//! What the unit tests of the database share with those of the store.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::buffer::LARGE_VALUE_BYTES;

/// The length of a [`value`].
pub(crate) const VALUE: u64 = 4 * LARGE_VALUE_BYTES as u64;

/// It cannot be compressed.
pub(crate) fn value(key: u64, version: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE as usize];
    SmallRng::seed_from_u64(key << 16 | version).fill_bytes(&mut value);
    value
}

pub(crate) fn blob_files(dir: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|ext| ext == "blob")).collect()
}
