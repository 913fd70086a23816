//! The container image, as an OCI archive. It is laid out like etcd's, and has no shell.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use xtask_cluster::etcd;

use super::{DOC, copy, files, processor, rename, write};
use crate::cross::Cross;
use crate::report::Task;
use crate::{prerequisites, workspace};

const BIN: &str = "usr/local/bin";
/// Debian's packages of the shared libraries.
const LIBRARIES: [&str; 3] = ["libc6", "libgcc-s1", "libstdc++6"];

/// Makes the image of the files in `source/usr`, and returns its path.
pub(super) fn archive(source: &Path, version: &str, out: &Path, cross: Option<&Cross>) -> Result<PathBuf> {
    for tool in ["umoci", "skopeo"] {
        prerequisites::ensure_programs(&[tool], tool, "")?;
    }
    let task = Task::spinner("dist: the container image");
    fill(&source.join("usr"), &source.join("rootfs"), cross)?;
    let run = |line: &str| {
        let mut words = line.split_whitespace();
        workspace::read(Command::new(words.next().unwrap_or_default()).args(words).current_dir(source))
    };
    run("tar --create --file=layer.tar --sort=name --owner=0 --group=0 --numeric-owner --mode=a+rX -C rootfs .")?;
    run("umoci init --layout oci")?;
    run("umoci new --image oci:new")?;
    run("umoci raw add-layer --image oci:new layer.tar")?;
    run(&format!(
        "umoci config --image oci:new --config.cmd /{BIN}/etcd --config.env PATH=/{BIN} --config.workingdir /var/lib/etcd \
         --config.exposedports 2379/tcp --config.exposedports 2380/tcp --config.exposedports 2380/udp \
         --config.label org.opencontainers.image.version={version}"
    ))?;
    if let Some(cross) = cross {
        run(&format!("umoci config --image oci:new --architecture {}", cross.architecture))?;
    }
    // A tag cannot have a plus.
    run(&format!(
        "skopeo --insecure-policy copy oci:oci:new oci-archive:image.tar:raft-node:{}",
        version.replace('+', "_")
    ))?;
    let finished = out.join(format!("raft-node-{version}-{}-linux.oci.tar", processor(cross)));
    rename(&source.join("image.tar"), &finished)?;
    task.finish("done");
    Ok(finished)
}

fn fill(usr: &Path, root: &Path, cross: Option<&Cross>) -> Result<()> {
    let tools = cross.map_or_else(etcd::install, |cross| etcd::install_for(cross.architecture))?;
    for program in [usr.join("bin/raft-node"), tools.join("etcdctl"), tools.join("etcdutl")] {
        copy(&program, &root.join(BIN).join(program.file_name().unwrap_or_default()))?;
        copy_libraries(&program, root, cross)?;
    }
    symlink("raft-node", root.join(BIN).join("etcd"))?;
    write(&root.join("etc/passwd"), "root:x:0:0::/:\nnobody:x:65534:65534::/:\n")?;
    write(&root.join("etc/group"), "root:x:0:\nnogroup:x:65534:\n")?;
    write(&root.join("etc/nsswitch.conf"), "hosts: files dns\n")?;
    // For whichever user the container runs as.
    for dir in ["tmp", "var/lib/etcd"].map(|dir| root.join(dir)) {
        fs::create_dir_all(&dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o1777))?;
    }
    copy_licences(usr, &tools, &root.join("usr/share"), cross)
}

/// Copies the shared libraries of a program, and their loader.
fn copy_libraries(program: &Path, root: &Path, cross: Option<&Cross>) -> Result<()> {
    let system = PathBuf::from(cross.map_or_else(|| "/".to_owned(), Cross::root));
    let listing = match cross {
        // This is how `ldd` asks the loader.
        Some(cross) => {
            let mut list = cross.emulate(&system.join(cross.loader));
            workspace::read(list.args(["--inhibit-cache", "--library-path", "/lib", "--list"]).arg(program))?
        }
        None => workspace::read(Command::new("ldd").arg(program))?,
    };
    // A loader that is started by its path lists that path, too.
    for library in libraries(&listing).filter(|library| system.join(library).exists()) {
        copy(&system.join(library), &root.join(library))?;
    }
    Ok(())
}

/// Those of the system's packages are where Debian has them.
fn copy_licences(usr: &Path, tools: &Path, share: &Path, cross: Option<&Cross>) -> Result<()> {
    for name in ["LICENSE-APACHE", "LICENSE-MIT", "THIRD-PARTY"] {
        copy(&usr.join(DOC).join(name), &share.join("doc/raft-node").join(name))?;
    }
    let system = Path::new("/usr/share");
    let ending = cross.map_or_default(|cross| format!("-{}-cross", cross.architecture));
    let folders = LIBRARIES.map(|package| (package, system.join(format!("doc/{package}{ending}"))));
    for (package, folder) in folders.into_iter().chain([("etcd-client", tools.to_owned())]) {
        if folder.join("copyright").exists() {
            copy(&folder.join("copyright"), &share.join("doc").join(package).join("copyright"))?;
        }
    }
    for text in files(&system.join("common-licenses")).unwrap_or_default() {
        copy(&text, &share.join(text.strip_prefix(system)?))?;
    }
    Ok(())
}

/// The paths in what `ldd` prints, without their first slash.
fn libraries(listing: &str) -> impl Iterator<Item = &str> {
    listing.split_whitespace().filter_map(|word| word.strip_prefix('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_libraries_and_their_loader_are_found() {
        let listing = "\tlinux-vdso.so.1 (0x7f)\n\tlibc.so.6 => /lib/libc.so.6 (0x7e)\n\t/lib64/ld.so.2 (0x7d)\n";
        assert_eq!(libraries(listing).collect::<Vec<_>>(), ["lib/libc.so.6", "lib64/ld.so.2"]);
    }
}
