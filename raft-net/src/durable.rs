//! Small files and folders that survive a power failure, such as certificates and configuration files.
//!
//! A file needs two syncs: one of the file for its contents, and one of its folder for its name. The name of a new folder
//! needs a sync of the folder above.

#![allow(clippy::missing_errors_doc, reason = "hidden; all errors are those of the file system")]

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

/// The mode of a file that holds no secret. The process's umask narrows it.
pub const ORDINARY: u32 = 0o666;

/// Writes `bytes` to `path` so that a crash leaves the old content or the new one, with the given permissions from the
/// start.
pub fn write(path: &Path, bytes: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    let temporary = path.with_added_extension("tmp");
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut options = File::options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    #[cfg(not(unix))]
    let _ = mode;
    let mut file = options.open(&temporary)?;
    file.write_all(bytes.as_ref())?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    sync_name(path)
}

/// Creates a folder and its missing parents with the given permissions, unless the folder exists.
pub fn create_dir_all(dir: &Path, mode: u32) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).collect();
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, mode);
    #[cfg(not(unix))]
    let _ = mode;
    builder.recursive(true).create(dir)?;
    if !missing.is_empty() {
        return missing.into_iter().try_for_each(sync_name);
    }
    // Whoever has made the folder may not have synced its name. But the parent of a folder that was provided may be
    // closed to this user, or lie on a file system that cannot sync.
    match sync_name(dir) {
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) => Ok(()),
        synced => synced,
    }
}

/// Syncs a file or folder that was made in another way, together with its name.
pub fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()?;
    sync_name(path)
}

/// Syncs the folder that holds `path`, which makes the creation, renaming or deletion of `path` durable.
pub fn sync_name(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
