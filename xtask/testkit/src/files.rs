//! Finding, copying and corrupting the files of a node.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rand::Rng as _;

/// Random bytes, which cannot be compressed.
pub fn noise(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rand::rng().fill_bytes(&mut bytes);
    bytes
}

/// The entries of `dir` with this part in their name.
pub fn named(dir: &Path, part: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry"));
    entries.filter(|entry| entry.file_name().to_string_lossy().contains(part)).map(|entry| entry.path()).collect()
}

/// The largest file in `dir` with this part in its name.
pub fn largest(dir: &Path, part: &str) -> PathBuf {
    named(dir, part).into_iter().max_by_key(|path| fs::metadata(path).expect("a file").len()).expect("there is one")
}

/// All files below `dir`, with their contents.
pub fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in named(dir, "") {
        if path.is_dir() {
            files.extend(contents(&path));
        } else {
            files.insert(path.clone(), fs::read(path).expect("readable"));
        }
    }
    files
}

/// Flips a bit of a file. `at` gets the file's length, and returns the offset.
pub fn flip_a_bit(file: &Path, at: impl FnOnce(usize) -> usize) {
    let mut bytes = fs::read(file).expect("readable");
    let at = at(bytes.len());
    bytes[at] ^= 4;
    fs::write(file, bytes).expect("writable");
}

/// Flips a bit within `value`, in place, in the file of `dir` with this `part` in its name that has it.
pub fn flip_within(dir: &Path, part: &str, value: &[u8]) {
    let find = |path: PathBuf| Some((fs::read(&path).ok()?.windows(16).position(|it| it == &value[..16])?, path));
    let (at, path) = named(dir, part).into_iter().find_map(find).expect("a file has it");
    File::options()
        .write(true)
        .open(path)
        .and_then(|file| file.write_all_at(&[value[0] ^ 4], at as u64))
        .expect("writable");
}

/// Copies a file or a directory, with its times and permissions.
pub fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status().expect("cp starts").success());
}

/// Removes the directory `dir`, and moves `other` to its place.
pub fn replace(dir: &Path, other: &Path) {
    fs::remove_dir_all(dir).and_then(|()| fs::rename(other, dir)).expect("it can be replaced");
}
