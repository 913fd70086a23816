//! Reads and writes the files with results.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;

/// Reads a JSON file with results.
pub(crate) fn load<T: DeserializeOwned>(path: &Path) -> Result<T> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_str(&text).with_context(|| format!("{} has no results of this kind", path.display()))
}

/// Writes a file whole or not at all. Creates its folder.
pub(crate) fn write(path: &Path, text: &str) -> Result<()> {
    let temporary = path.with_added_extension("tmp");
    let write = || {
        path.parent().into_iter().try_for_each(fs::create_dir_all)?;
        fs::write(&temporary, text)?;
        fs::rename(&temporary, path)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}
