//! The programs of the system that make, mount and shut down file systems.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use xtask_cluster::leashed;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum FileSystem {
    Ext4,
    Xfs,
}

impl FileSystem {
    /// As `mount -t` takes it.
    pub(super) fn name(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "ext4",
            FileSystem::Xfs => "xfs",
        }
    }

    /// The program that makes such a file system.
    pub(super) fn mkfs(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "mkfs.ext4",
            FileSystem::Xfs => "mkfs.xfs",
        }
    }

    /// The Debian package that has [`mkfs`](Self::mkfs).
    fn package(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "e2fsprogs",
            FileSystem::Xfs => "xfsprogs",
        }
    }
}

/// Says what this machine or this user lacks for power cuts on these file systems.
pub(super) fn check_machine(file_systems: &[FileSystem]) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "power cuts need root, to mount file systems on loop devices");
    ensure!(Path::new("/dev/loop-control").exists(), "power cuts need loop devices, but there is no /dev/loop-control");
    let mkfs = file_systems.iter().map(|file_system| (file_system.mkfs(), file_system.package()));
    for (program, package) in [("mount", "mount"), ("xfs_io", "xfsprogs"), ("strace", "strace")].into_iter().chain(mkfs)
    {
        let started = Command::new(program).arg("-V").output();
        started.with_context(|| format!("power cuts need `{program}` on the PATH; Debian has it in `{package}`"))?;
    }
    Ok(())
}

/// A command that Ctrl-C does not reach. So a mount is never left half made, and the unmounting runs to its end.
pub(super) fn command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = leashed(program);
    command.stdin(Stdio::null());
    command
}

pub(super) fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
