//! The only place that shuts a file system down.
//!
//! A shutdown hits whichever file system holds the path that it is given. If a mount had failed or had gone, that would be
//! the machine's own file system. So the target is opened first, the open folder is checked, and the shutdown goes to that
//! same descriptor instead of a path.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use super::tools;

/// The kernel describes each block device in a folder `MAJOR:MINOR` here.
const BLOCK_DEVICES: &str = "/sys/dev/block";

/// An open folder on a loop device that is backed by an image of this run. While the folder is open, the loop device
/// cannot be given to another image.
pub(super) struct OwnMount(File);

impl OwnMount {
    /// Fails unless `dir` is on a loop device whose backing file is `image`, which must be a canonical path.
    pub(super) fn open(dir: &Path, image: &Path) -> Result<OwnMount> {
        let folder = File::open(dir).with_context(|| format!("cannot open {}", dir.display()))?;
        check_device(Path::new(BLOCK_DEVICES), folder.metadata()?.dev(), image)
            .with_context(|| format!("{} is not a mount of this run, and is left alone", dir.display()))?;
        Ok(OwnMount(folder))
    }

    /// Stops the file system at once. Neither its data nor its journal is flushed, and all further calls fail.
    pub(super) fn shut_down(self) -> Result<()> {
        // ext4 understands the same ioctl as XFS. `shutdown` flushes nothing unless it gets the flag `-f`.
        tools::run(tools::command("xfs_io").args(["-x", "-c", "shutdown", "/proc/self/fd/0"]).stdin(self.0))
    }
}

fn check_device(block_devices: &Path, device: u64, image: &Path) -> Result<()> {
    let number = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let backing = fs::read_to_string(block_devices.join(&number).join("loop/backing_file"));
    let backing = backing.with_context(|| format!("its device {number} is no loop device"))?;
    let backing = Path::new(backing.strip_suffix('\n').unwrap_or(&backing));
    ensure!(backing == image, "its loop device is backed by {}, not by {}", backing.display(), image.display());
    Ok(())
}

/// These tests only check. None may call `shut_down`, which would stop a real file system if a check were broken.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loop_device_of_the_own_image_may_be_shut_down() {
        let devices = tempfile::tempdir().unwrap();
        let image = Path::new("/run/node-1.image");
        fs::create_dir(devices.path().join("254:0")).unwrap();
        for (minor, backing) in ["/run/node-1.image", "/run/node-1.image (deleted)", "/other.image"].iter().enumerate()
        {
            let folder = devices.path().join(format!("7:{minor}/loop"));
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("backing_file"), format!("{backing}\n")).unwrap();
        }
        let is_own = |major, minor| check_device(devices.path(), rustix::fs::makedev(major, minor), image).is_ok();
        assert!(is_own(7, 0));
        assert!(!is_own(7, 1), "an earlier image of that name");
        assert!(!is_own(7, 2), "another image");
        assert!(!is_own(254, 0), "a real disk");
        assert!(!is_own(0, 30), "a file system without a device");
    }

    #[test]
    fn a_folder_in_which_nothing_is_mounted_may_not_be_shut_down() {
        let dir = tempfile::tempdir().unwrap();
        let refusal = OwnMount::open(dir.path(), &dir.path().join("image")).err().unwrap();
        assert!(refusal.to_string().contains("is not a mount of this run"), "{refusal}");
    }
}
