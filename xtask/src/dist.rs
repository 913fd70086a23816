//! `cargo xtask dist`: a tarball, a Debian package and a container image of the program.
//!
//! All are made of one folder, which is laid out like `/usr`. The unit and the files for debhelper are in `xtask/dist`.

mod debian;
mod image;
mod licences;
mod manual;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cross::Cross;
use crate::report::Task;
use crate::{bench, pgo, prerequisites, rocksdb, setup, signals, workspace};

const DOC: &str = "share/doc/raft-node";

/// Each shell, and where it looks for completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/raft-node"),
    ("zsh", "share/zsh/vendor-completions/_raft-node"),
    ("fish", "share/fish/vendor_completions.d/raft-node.fish"),
];

/// The files for systemd, and their places in the tarball. In the Debian package, debhelper places them.
const SYSTEMD: [(&str, &str); 3] = [
    ("raft-node.service", "lib/systemd/system/raft-node.service"),
    ("raft-node.sysusers", "lib/sysusers.d/raft-node.conf"),
    ("raft-node.tmpfiles", "lib/tmpfiles.d/raft-node.conf"),
];

/// Packages raft-node as a tarball, a .deb and a container image, in target/dist.
///
/// The first two have the stripped program, a systemd unit, man pages, completions, alert rules, a dashboard, manifests
/// for Kubernetes and Compose, the manual and the licences. The maintainer of the .deb is taken from the variables
/// DEBFULLNAME and DEBEMAIL, or else from git's configuration. The image is an OCI archive for those manifests, and can
/// replace etcd's image. debhelper, umoci and skopeo are installed if they are missing.
///
/// For this machine's platform the program is that of `cargo xtask pgo`, which takes about half an hour on two cores.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Package this build of raft-node, such as target/release/raft-node, instead of compiling one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Make the packages for this platform, by cross-compiling: aarch64-unknown-linux-gnu
    #[arg(long, value_name = "TRIPLE")]
    target: Option<String>,
}

/// Entry point of the subcommand.
pub(crate) fn run(args: &Args) -> Result<()> {
    ensure!(cfg!(target_os = "linux"), "the packages can be made on Linux only");
    let cross = match &args.target {
        Some(triple) => Cross::to(triple, &workspace::rustc_says("host")?)?,
        None => None,
    };
    if let Some(cross) = cross {
        cross.require_tools(args.program.is_none())?;
    }
    let program = match &args.program {
        Some(path) => path.canonicalize().with_context(|| format!("no program {}", path.display()))?,
        None => build(cross)?,
    };
    let wrong = || format!("{} is no build of raft-node for {}", program.display(), processor(cross));
    let said = workspace::read(command(&program, cross).arg("--version")).with_context(wrong)?;
    let version = version(&said).with_context(wrong)?;
    prerequisites::ensure_programs(&["strip"], "binutils", "")?;

    let (target, task) = (workspace::target_dir(), Task::spinner("dist: collecting the files"));
    let (out, work) = (target.join("dist"), target.join("dist-work"));
    let _lock = workspace::lock(&work, "dist: waiting for another run")?;
    let source = work.join("raft-node");
    if source.exists() {
        fs::remove_dir_all(&source).with_context(|| format!("cannot remove {}", source.display()))?;
    }
    fs::create_dir_all(&out).with_context(|| format!("cannot create {}", out.display()))?;
    collect(&program, &source.join("usr"), cross)?;
    task.finish("done");

    println!("{}", workspace::shorten(&tarball(&source, version, &out, cross)?));
    println!("{}", workspace::shorten(&debian::package(&source, version, &out, cross)?));
    println!("{}", workspace::shorten(&image::archive(&source, version, &out, cross)?));
    Ok(())
}

/// The processor that the packages are for, as their names have it.
fn processor(cross: Option<&Cross>) -> &'static str {
    cross.map_or(std::env::consts::ARCH, |cross| cross.processor)
}

/// Runs a program that goes into the packages.
fn command(program: &Path, cross: Option<&Cross>) -> Command {
    cross.map_or_else(|| Command::new(program), |cross| cross.emulate(program))
}

/// The profile-guided program, or else the release build. The training cannot run a program for another platform.
fn build(cross: Option<&Cross>) -> Result<PathBuf> {
    let mut cargo = workspace::cargo();
    cargo.args(["build", "--release", "--locked", "-p", "raft-node", "--bin", "raft-node"]);
    if let Some(cross) = cross {
        prerequisites::ensure()?;
        cross.select(&mut cargo);
        let compiled = if setup::is_cache_refused() { None } else { rocksdb::compiled(Some(cross))? };
        // Either variable outranks .cargo/rocksdb.toml, which names the library for this machine.
        match compiled {
            Some(dir) => cargo.env("ROCKSDB_LIB_DIR", dir).env("ROCKSDB_STATIC", "1"),
            None => cargo.env("ROCKSDB_COMPILE", "1"),
        };
    } else {
        setup::run(false)?;
        match pgo::build(bench::build) {
            Ok(()) => return Ok(pgo::program()),
            Err(error) if signals::stop_requested() => return Err(error),
            Err(error) => {
                eprintln!("warning: packaging the release build, as no profile-guided one can be made: {error:#}");
            }
        }
    }
    let messages = workspace::messages(&mut cargo)?;
    let program = messages.iter().find_map(|message| message["executable"].as_str());
    program.map(PathBuf::from).context("cargo names no program")
}

/// The version in what `raft-node --version` prints. It becomes a part of file names.
fn version(said: &str) -> Option<&str> {
    let version = said.strip_prefix("raft-node ")?.split_whitespace().next()?;
    version.chars().all(|c| c.is_ascii_alphanumeric() || ".-+".contains(c)).then_some(version)
}

/// Fills `usr` with what the packages have in common.
fn collect(program: &Path, usr: &Path, cross: Option<&Cross>) -> Result<()> {
    let (root, stripped) = (workspace::root(), usr.join("bin/raft-node"));
    create_parent(&stripped)?;
    let strip = cross.map_or_else(|| "strip".to_owned(), |cross| cross.tool("strip"));
    workspace::read(Command::new(strip).arg("--remove-section=.comment").arg("-o").args([&stripped, program]))?;
    workspace::read(command(&stripped, cross).args(["man", "--out"]).arg(usr.join("share/man/man1")))?;
    for (shell, path) in COMPLETIONS {
        write(&usr.join(path), &workspace::read(command(&stripped, cross).args(["completions", shell]))?)?;
    }
    for name in ["alerts.yml", "dashboard.json"] {
        copy(&template("monitoring").join(name), &usr.join("share/raft-node").join(name))?;
    }
    for name in ["kubernetes", "compose"] {
        for file in files_below(&template(name))? {
            copy(&file, &usr.join("share/raft-node").join(name).join(file.strip_prefix(template(name))?))?;
        }
    }
    manual::package(&root, &usr.join(DOC))?;
    write(&usr.join(DOC).join("THIRD-PARTY"), &licences::of_libraries(cross)?)
}

/// Writes a tarball that can be unpacked into `/usr/local`, and returns its path.
fn tarball(source: &Path, version: &str, out: &Path, cross: Option<&Cross>) -> Result<PathBuf> {
    let task = Task::spinner("dist: the tarball");
    for (name, path) in SYSTEMD {
        write(&source.join("local").join(path), &read(&template(name))?.replace("/usr/", "/usr/local/"))?;
    }

    let name = format!("raft-node-{version}-{}-linux", processor(cross));
    let (unfinished, finished) = (source.join("tarball"), out.join(format!("{name}.tar.gz")));
    let mut tar = Command::new("tar");
    tar.current_dir(source).args(["--create", "--gzip", "--file=tarball", "--sort=name"]);
    tar.args(["--owner=0", "--group=0", "--numeric-owner", "--mode=u=rwX,go=rX,a-s"]);
    tar.arg(format!("--transform=s,^[a-z]*,{name},")).arg("--transform=s,/vendor-completions,/site-functions,");
    workspace::read(tar.args(["usr", "local/lib"]))?;
    rename(&unfinished, &finished)?;
    task.finish("done");
    Ok(finished)
}

fn template(name: &str) -> PathBuf {
    workspace::root().join("xtask/dist").join(name)
}

/// The files directly in `dir`, sorted.
fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = entries(dir)?;
    paths.retain(|path| path.is_file());
    Ok(paths)
}

/// The files in `dir` and in all directories below it, sorted.
fn files_below(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for path in entries(dir)? {
        if path.is_dir() {
            paths.extend(files_below(&path)?);
        } else {
            paths.push(path);
        }
    }
    Ok(paths)
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = paths.with_context(|| format!("cannot read {}", dir.display()))?;
    paths.sort();
    Ok(paths)
}

fn read(path: &Path) -> Result<String> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn write(path: &Path, text: &str) -> Result<()> {
    create_parent(path)?;
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    create_parent(to)?;
    fs::copy(from, to).map(drop).with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).with_context(|| format!("cannot move {} to {}", from.display(), to.display()))
}

fn create_parent(path: &Path) -> Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_raft_node_has_a_version() {
        assert_eq!(version("raft-node 0.2.0-rc.1 (protocols raft/8 and raft-client/2)\n"), Some("0.2.0-rc.1"));
        for other in ["", "raft-node ", "ls (GNU coreutils) 9.1", "raft-node ../1"] {
            assert_eq!(version(other), None, "{other}");
        }
    }
}
