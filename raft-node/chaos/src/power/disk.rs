//! A disk whose power can be cut.
//!
//! A power cut empties two caches: the kernel's, and the disk's own. Shutting a file system down empties only the first.
//! What has reached a loop device stays in its image, flushed or not, and the journal engine writes past the kernel's cache.
//! So there are two file systems, one within the other:
//!
//! ```text
//! NAME.disk     the node's file system, on a loop device whose image is NAME.medium/image
//! NAME.medium   a file system on a loop device whose image is NAME.image
//! ```
//!
//! The page cache of `NAME.medium/image` plays the cache of the disk: a flush of the node's loop device syncs that file,
//! and a shutdown of `NAME.medium` loses whatever was not flushed.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use raft_net::durable;

use super::own_mount::OwnMount;
use super::tools::{self, FileSystem};

/// The size of a disk. Images are sparse, and take only the space that is used.
const DISK_BYTES: u64 = 2 << 30;
/// The kernel releases the image of a loop device a moment after the unmount.
const UNMOUNT_WITHIN: Duration = Duration::from_secs(20);
/// The contents of the files that show whether a cut loses anything.
const UNSYNCED: &[u8] = b"written without a sync";

/// Dropping it unmounts both file systems, in the order of the fields, which also frees their loop devices.
pub(super) struct Disk {
    inner: Volume,
    medium: Volume,
    cuts: u64,
}

impl Disk {
    /// Makes and mounts an empty disk. `dir` must be a canonical path.
    pub(super) fn create(dir: &Path, name: &str, file_system: FileSystem) -> Result<Disk> {
        let [image, medium, inner] = ["image", "medium", "disk"].map(|kind| dir.join(format!("{name}.{kind}")));
        let medium = Volume::create(image, 2 * DISK_BYTES, medium, file_system)?;
        let inner = Volume::create(medium.dir.join("image"), DISK_BYTES, inner, file_system)?;
        Ok(Disk { inner, medium, cuts: 0 })
    }

    /// Where the disk is mounted.
    pub(super) fn dir(&self) -> &Path {
        &self.inner.dir
    }

    /// Loses everything that was not synced. The disk is unusable until [`power_on`](Self::power_on).
    pub(super) fn power_off(&mut self) -> Result<()> {
        self.cuts += 1;
        let (inner, medium) = (self.inner.open()?, self.medium.open()?);
        self.unsynced_files().iter().try_for_each(|file| fs::write(file, UNSYNCED))?;
        // The medium goes first, because ext4 flushes its device when it records its own shutdown.
        medium.shut_down()?;
        // The inner file system may have met the dead medium already, and shut itself down. Either way nothing that it
        // writes from now on is kept.
        let _ = inner.shut_down();
        Ok(())
    }

    /// Mounts the disk again, once no process has files open on it. Returns whether the cut has emptied both caches. The
    /// kernel may have written a cache back by chance just before.
    pub(super) fn power_on(&mut self) -> Result<bool> {
        self.inner.unmount()?;
        self.medium.unmount()?;
        self.medium.mount()?;
        self.inner.mount()?;
        Ok(self.unsynced_files().iter().all(|file| !fs::read(file).is_ok_and(|found| found == UNSYNCED)))
    }

    /// Each cut has new names, since ext4 begins to write back a file that was overwritten.
    fn unsynced_files(&self) -> [PathBuf; 2] {
        [&self.inner, &self.medium].map(|volume| volume.dir.join(format!("unsynced-{}", self.cuts)))
    }
}

/// A file system in an image.
struct Volume {
    image: PathBuf,
    dir: PathBuf,
    file_system: FileSystem,
    is_mounted: bool,
}

impl Volume {
    fn create(image: PathBuf, bytes: u64, dir: PathBuf, file_system: FileSystem) -> Result<Volume> {
        let created = File::create_new(&image).and_then(|file| file.set_len(bytes));
        created.with_context(|| format!("cannot create {}", image.display()))?;
        tools::run(tools::command(file_system.mkfs()).arg("-q").arg(&image))?;
        durable::sync(&image)?;
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let mut volume = Volume { image, dir, file_system, is_mounted: false };
        volume.mount().with_context(|| {
            format!("power cuts need the right to mount on loop devices, and a kernel with {}", file_system.name())
        })?;
        Ok(volume)
    }

    fn mount(&mut self) -> Result<()> {
        // With `loop`, the kernel frees the loop device at the unmount, also if this program is killed. ext4 can be set up
        // to halt the machine at an error of its device, which `errors` rules out.
        let options = match self.file_system {
            FileSystem::Ext4 => "loop,errors=remount-ro",
            FileSystem::Xfs => "loop",
        };
        let mut mount = tools::command("mount");
        tools::run(mount.args(["-t", self.file_system.name(), "-o", options]).arg(&self.image).arg(&self.dir))?;
        self.is_mounted = true;
        Ok(())
    }

    fn open(&self) -> Result<OwnMount> {
        OwnMount::open(&self.dir, &self.image)
    }

    fn unmount(&mut self) -> Result<()> {
        let begin = Instant::now();
        while let Err(error) = tools::run(&mut self.umount()) {
            if begin.elapsed() > UNMOUNT_WITHIN {
                return Err(error);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        self.is_mounted = false;
        Ok(())
    }

    /// A file system that is shut down cannot answer the calls with which `umount` would resolve the path.
    fn umount(&self) -> std::process::Command {
        let mut umount = tools::command("umount");
        umount.arg("--no-canonicalize").arg(&self.dir);
        umount
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Lazily, so that it works even if a file is still open.
        if self.is_mounted
            && let Err(error) = tools::run(self.umount().arg("--lazy"))
        {
            eprintln!("warning: {error:#}");
        }
    }
}
