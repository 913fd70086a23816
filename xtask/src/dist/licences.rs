//! The licences of the libraries in the program, which must go with every copy of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{files, read};
use crate::cross::Cross;
use crate::workspace;

/// The licences of C and C++ code in subfolders of crates. Those folders also hold code that is not compiled.
const BUNDLED: [(&str, &str); 3] = [
    ("librocksdb-sys", "rocksdb/LICENSE.Apache"),
    ("librocksdb-sys", "rocksdb/LICENSE.leveldb"),
    ("lz4-sys", "liblz4/lib/LICENSE"),
];

/// Lists the libraries, and then each distinct text of a licence with the libraries that have it.
pub(super) fn of_libraries(cross: Option<&Cross>) -> Result<String> {
    let triple = cross.map_or_else(|| workspace::rustc_says("host"), |cross| Ok(cross.triple.to_owned()))?;
    let tree = ["tree", "--locked", "-p", "raft-node", "--edges=normal,no-proc-macro", "--prefix=none"];
    let tree = workspace::read(workspace::cargo().args(tree).args(["--target", &triple]))?;
    let linked: BTreeSet<&str> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    let metadata = ["metadata", "--locked", "--format-version=1", "--filter-platform", &triple];
    let metadata: serde_json::Value = serde_json::from_str(&workspace::read(workspace::cargo().args(metadata))?)?;

    let mut notice = String::from("raft-node includes Rust's standard library (MIT OR Apache-2.0) and these:\n\n");
    let mut texts = BTreeMap::<String, Vec<String>>::new();
    for package in metadata["packages"].as_array().context("cargo names no packages")? {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let library = format!("{} v{}", field("name"), field("version"));
        // Our own crates do not match, because the tree has their paths, too.
        if linked.contains(library.as_str()) {
            writeln!(notice, "{library}: {}", field("license"))?;
            let dir = Path::new(field("manifest_path")).parent().context("a manifest without a folder")?;
            for file in licence_files(field("name"), dir)? {
                let origin = format!("{library}, {}", file.strip_prefix(dir)?.display());
                texts.entry(read(&file)?.trim_end().to_owned()).or_default().push(origin);
            }
        }
    }
    for (text, origins) in texts {
        writeln!(notice, "\n{}\n{}\n\n{text}", "=".repeat(80), origins.join("\n"))?;
    }
    Ok(notice)
}

fn licence_files(name: &str, dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = files(dir)?;
    found.retain(|file| {
        let name = file.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
        ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|start| name.starts_with(start))
    });
    found.extend(BUNDLED.iter().filter(|(owner, _)| *owner == name).map(|(_, path)| dir.join(path)));
    Ok(found)
}
