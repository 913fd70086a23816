//! The power is cut right after a command of the program has reported its files as written.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::disk::Disk;
use super::tools::{self, FileSystem};

/// They run in this order, and all write below [`OUT`].
const COMMANDS: [&str; 3] = [
    "cert ca --cluster power --out out/authority",
    "cert node --ca out/authority --id 1 --out out/node",
    "init --cluster power --node 1=a:7401,2=b:7401 --etcd --out out/cluster",
];
const OUT: &str = "out";

/// Runs the commands on a new disk in `dir`, and describes the files that they have lost.
pub(super) fn lost_files(dir: &Path, program: &Path, file_system: FileSystem) -> Result<Vec<String>> {
    let mut disk = Disk::create(dir, "commands", file_system)?;
    for line in COMMANDS {
        tools::run(tools::command(program).args(line.split(' ')).current_dir(disk.dir()))?;
        let written = files_below(&disk.dir().join(OUT))?;
        disk.power_off()?;
        disk.power_on()?;
        let lost = written.iter().filter(|(path, bytes)| fs::read(path).ok().as_ref() != Some(bytes));
        let lost: Vec<_> = lost.map(|(path, _)| format!("`{line}` has not synced {}", path.display())).collect();
        // The next command may need these files.
        if !lost.is_empty() {
            return Ok(lost);
        }
    }
    Ok(Vec::new())
}

fn files_below(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.append(&mut files_below(&path)?);
        } else {
            files.insert(path.clone(), fs::read(path)?);
        }
    }
    Ok(files)
}
