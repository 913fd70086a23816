//! Paths in files and flags.
//!
//! A path is taken literally. One that was probably meant otherwise (`~/data`, `$DIR`, `C:\data`) is refused, unless
//! it exists as it is written: data that lies there must be found again.

use std::path::{Path, PathBuf};

use raft_node_runtime::cluster::address::{PLACEHOLDER, has_placeholder};
use raft_node_runtime::layout;

use super::text::is_key_material;
use super::{ConfigError, Source};

/// Checks the part of a path that does not exist.
///
/// # Errors
/// The rest of the sentence "it is so and so, but ...".
pub fn check_path(path: &Path) -> Result<(), String> {
    check_beside(Path::new(""), path)
}

fn check_beside(folder: &Path, path: &Path) -> Result<(), String> {
    let existing = path.ancestors().find(|start| folder.join(start).symlink_metadata().is_ok());
    let new = existing.and_then(|start| path.strip_prefix(start).ok()).unwrap_or(path);
    let is_all_new = new.components().count() == path.components().count();
    let text = new.to_string_lossy();
    let is_drive = matches!(text.as_bytes(), [letter, b':', b'/' | b'\\', ..] if letter.is_ascii_alphabetic());
    let is_specifier = |name: &str| matches!(name.as_bytes(), [b'%', letter] if letter.is_ascii_alphabetic());
    let cause = if is_key_material(&text) {
        "it is a key or a certificate itself: give the path of a file"
    } else if has_placeholder(&text) || text.split('/').any(is_specifier) {
        PLACEHOLDER
    } else if is_all_new && text.starts_with('~') {
        "only a shell expands `~`: write the full path"
    } else if is_all_new && text == "-" {
        "`-` does not stand for standard input or output here: name a regular file or a directory"
    } else if text.contains("://") {
        "it is a URL: write a path on this machine"
    } else if is_drive || text.contains('\\') {
        "it looks like a path of Windows: write it with `/`, and without a drive"
    } else if text.contains(char::is_control) {
        "it has a control character, from a line end or from a backslash in place of `/`"
    } else if text.split('/').any(|name| name.trim() != name) {
        "a name in it begins or ends with a blank: remove that"
    } else if text.starts_with(['"', '\'']) {
        "its quotes would be part of the name: remove them"
    } else {
        return Ok(());
    };
    Err(format!("{cause} (a path that exists is taken as it is written)"))
}

/// Whether `path` names a descriptor that the process has inherited, like `/dev/stdin` or a shell's `<(...)`.
pub fn is_descriptor(path: &Path) -> bool {
    let folder = path.parent().unwrap_or(path);
    path == Path::new("/dev/stdin")
        || folder == Path::new("/dev/fd")
        || folder.starts_with("/proc") && folder.ends_with("fd")
}

/// Whether `path` leads to a pipe, a socket or a device.
pub fn is_stream(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir())
}

impl Source<'_> {
    /// The folder to which the path in `key` is relative. For a variable, that is the current one.
    fn folder(&self, key: &str) -> &Path {
        self.file_with(key).and_then(Path::parent).unwrap_or(Path::new(""))
    }

    /// The file, unless a variable sets `key`.
    fn file_with(&self, key: &str) -> Option<&Path> {
        self.file.filter(|_| self.variables.setting(key).is_none())
    }

    fn resolve(&self, key: &str, folder: &Path, path: &Path) -> Result<PathBuf, ConfigError> {
        check_beside(folder, path)
            .map_err(|cause| self.invalid(key, format!("is `{}`, but {cause}", path.display())))?;
        // `join` keeps an absolute path as it is.
        Ok(folder.join(path))
    }

    /// The path of a file to be read: relative to the configuration, or to the current folder if that comes from a pipe.
    pub(super) fn file(&self, key: &str, path: &Path) -> Result<PathBuf, ConfigError> {
        if path.as_os_str().is_empty() {
            return Err(self.invalid(key, "is empty, perhaps from a variable that was not set, but must name a file"));
        }
        let has_folder = !self.file_with(key).is_some_and(is_descriptor) || self.folder(key).join(path).exists();
        let file = self.resolve(key, if has_folder { self.folder(key) } else { Path::new("") }, path)?;
        // Whoever opens the file later could not name the variable.
        if self.variables.setting(key).is_some() && file.try_exists().is_ok_and(|exists| !exists) {
            return Err(self.invalid(key, format!("is `{}`, but there is no such file", path.display())));
        }
        Ok(file)
    }

    /// The path of the data directory. Where a guess could begin with an empty one, none is made.
    pub(super) fn data_dir(&self, path: &Path) -> Result<PathBuf, ConfigError> {
        const KEY: &str = "node.data_dir";
        let dir = self.resolve(KEY, self.folder(KEY), path)?;
        let problem = if path.as_os_str().is_empty() {
            "is empty, perhaps from a variable that was not set, but must name a directory"
        } else if path.is_relative() && self.file_with(KEY).is_some_and(is_descriptor) {
            "is relative to the file, but that is a stream and has no directory: write the full path, or give \
             --data-dir"
        } else {
            return Ok(dir);
        };
        let has_data = [layout::KV, layout::LOG].iter().any(|part| dir.join(part).is_dir());
        if has_data { Ok(dir) } else { Err(self.invalid(KEY, problem)) }
    }
}
