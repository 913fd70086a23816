//! The Debian package, made by debhelper.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{SYSTEMD, copy, files, read, rename, template, write};
use crate::cross::Cross;
use crate::report::Task;
use crate::{prerequisites, workspace};

/// Debian requires a maintainer with an address. This domain is reserved for placeholders.
const UNKNOWN: &str = "Unknown maintainer <unknown@example.org>";

/// Packages the folder `usr` in `source`, and returns the path of the package in `out`.
pub(super) fn package(source: &Path, version: &str, out: &Path, cross: Option<&Cross>) -> Result<PathBuf> {
    prerequisites::ensure_programs(&["dh", "dpkg-buildpackage"], "debhelper", " (only the .deb needs it)")?;
    let maintainer = maintainer(setting).unwrap_or_else(|| {
        eprintln!("note: the package names no maintainer: set DEBFULLNAME, and DEBEMAIL to a public address");
        UNKNOWN.to_owned()
    });
    let task = Task::spinner("dist: the Debian package");
    // Debian sorts a version with a tilde before the release.
    let version = version.replace('-', "~");
    let date = workspace::read(Command::new("date").arg("-R"))?;
    let debian = source.join("debian");
    for file in files(&template("debian"))? {
        let text = read(&file)?.replace("@VERSION@", &version).replace("@DATE@", date.trim());
        let path = debian.join(file.strip_prefix(template("debian"))?);
        // The copy has the permissions.
        copy(&file, &path)?;
        write(&path, &text.replace("@MAINTAINER@", &maintainer))?;
    }
    for (name, _) in SYSTEMD {
        copy(&template(name), &debian.join(name))?;
    }

    let mut build = Command::new("dpkg-buildpackage");
    // The check would ask for compilers.
    build.args(["--build=binary", "--no-sign", "--no-check-builddeps"]).current_dir(source);
    if let Some(cross) = cross {
        build.args(["--host-arch", cross.architecture]).env("CC", cross.tool("gcc"));
        build.env("DEB_BUILD_OPTIONS", "nocheck");
    }
    workspace::read(&mut build)?;
    let made = read(&debian.join("files"))?;
    let name = made.split_whitespace().find(|word| Path::new(word).extension().is_some_and(|it| it == "deb"));
    let name = name.context("dpkg-buildpackage has made no package")?;
    rename(&source.with_file_name(name), &out.join(name))?;
    task.finish("done");
    Ok(out.join(name))
}

/// The value of a variable of the environment, or else of a key in git's configuration.
fn setting(variable: &str, key: &str) -> Option<String> {
    let of_git = || workspace::read(Command::new("git").args(["config", key]).current_dir(workspace::root())).ok();
    std::env::var(variable).ok().filter(|value| !value.trim().is_empty()).or_else(of_git)
}

/// The field `Maintainer`, if the settings have a name and an address that Debian accepts.
fn maintainer(setting: impl Fn(&str, &str) -> Option<String>) -> Option<String> {
    let email = setting("DEBEMAIL", "user.email")?;
    // Debian's tools also take `Name <address>` there.
    let (name, address) = match email.trim().strip_suffix('>').and_then(|both| both.split_once('<')) {
        Some((name, address)) if !name.is_empty() => (name.to_owned(), address),
        _ => (setting("DEBFULLNAME", "user.name")?, email.trim()),
    };
    let name = name.trim();
    let (user, host) = address.split_once('@')?;
    let is_plain = |text: &str| !text.is_empty() && !text.contains(|c: char| c.is_control() || "<>@,\"".contains(c));
    let is_private = |ending| ["example", "internal", "invalid", "local", "localdomain", "test"].contains(&ending);
    let is_public = host.rsplit_once('.').is_some_and(|(_, ending)| !is_private(ending));
    let is_valid = [name, user, host].into_iter().all(is_plain) && !address.contains(' ');
    (is_valid && is_public && name != "root" && user != "root").then(|| format!("{name} <{address}>"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_maintainer_needs_a_name_and_a_public_address() {
        let of = |name: &str, email: &str| {
            maintainer(|variable, _| Some(if variable == "DEBEMAIL" { email } else { name }.to_owned()))
        };
        assert_eq!(of("Packagers\n", "all@example.org\n").as_deref(), Some("Packagers <all@example.org>"));
        assert_eq!(of("", "Packagers <all@example.org>").as_deref(), Some("Packagers <all@example.org>"));
        for email in ["", "all", "all@localhost", "all@build.local", "root@example.org", "a b@example.org"] {
            assert_eq!(of("Packagers", email), None, "{email}");
        }
        for name in ["", "Packagers\nDepends: more"] {
            assert_eq!(of(name, "all@example.org"), None, "{name}");
        }
        assert_eq!(maintainer(|_, _| None), None);
    }
}
