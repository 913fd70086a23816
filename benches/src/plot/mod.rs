//! Plots of what was measured.

mod chart;

use std::path::{Path, PathBuf};

use anyhow::Result;

pub(crate) use self::chart::{Axis, Chart, Series, draw};
use crate::files;

/// The end of a file's name, and the text of an SVG.
pub(crate) type Picture = (String, String);

/// Writes pictures into `dir`, as `<stem>-<name>.svg`, and returns their paths.
pub(crate) fn save(dir: &Path, stem: &str, pictures: &[Picture]) -> Result<Vec<PathBuf>> {
    let write = |(name, svg): &Picture| {
        let path = dir.join(format!("{stem}-{name}.svg"));
        files::write(&path, svg).map(|()| path)
    };
    pictures.iter().map(write).collect()
}
