//! `raft-node cert revoke`: adds certificates to the revocation list in the authority's folder.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use raft_net::durable;
use raft_net::pki::{CertificateAuthority, Credentials, RevocationList, Serial};

/// The revocation list, in the folder of the authority and in that of a node.
pub(super) const LIST_FILE: &str = "crl.pem";
/// The folder, in that of the authority, with a copy of each certificate. The holder's own may be lost with its machine.
const ISSUED: &str = "issued";

#[derive(Debug, Args)]
pub(super) struct Revoked {
    /// A certificate. The CA's directory `issued` has a copy of each
    #[arg(value_name = "FILE", required_unless_present = "serials")]
    files: Vec<PathBuf>,
    /// The serial number of a certificate whose file is lost, in hexadecimal digits
    #[arg(long = "serial", value_name = "NUMBER")]
    serials: Vec<Serial>,
    /// Revoke a --serial although the directory `issued` has no certificate with that number
    #[arg(long)]
    force: bool,
}

/// Writes the list of the `authority` in `dir` anew. Returns what was done, and what is left to do.
pub(super) fn run(authority: &CertificateAuthority, dir: &Path, revoked: &Revoked) -> Result<String> {
    let mut serials = revoked.serials.clone();
    for file in &revoked.files {
        serials.extend(authority.serials_in(file).context("nothing was revoked")?);
    }
    // Of two commands at a time, the second must not write a list that lacks the entries of the first.
    let lock = File::open(dir).and_then(|dir| dir.lock().map(|()| dir));
    let _lock = lock.with_context(|| format!("cannot lock {}", dir.display()))?;
    let path = dir.join(LIST_FILE);
    let has_list = path.symlink_metadata().is_ok();
    let mut list =
        if has_list { RevocationList::load(&path).context("nothing was revoked")? } else { RevocationList::default() };
    for serial in &revoked.serials {
        // A mistyped number would revoke nothing, and look like a success.
        ensure!(
            revoked.force || list.contains(serial) || has_issued(authority, dir, serial),
            "nothing was revoked: {} has no certificate with the serial number {serial}\n\
             check the number; if it is right, --force revokes it",
            dir.join(ISSUED).display()
        );
    }
    let mut lines = Vec::new();
    for serial in serials {
        let what = if list.add(serial.clone()) { "is revoked" } else { "was revoked already" };
        lines.push(format!("the certificate with the serial number {serial} {what}"));
    }
    write_list(authority, &list, &path)?;
    let which = if has_list { "" } else { ", a new CRL," };
    lines.push(format!("Copy {}{which} to every node, over the file that `crl` in [tls] names.", path.display()));
    let number = RevocationList::load(&path)?.version().number;
    lines.push(format!("`raft-node status` then shows {number} in the column CRL for each node."));
    Ok(lines.join("\n"))
}

/// Whether the authority's folder `dir` has a copy of the certificate with this number.
fn has_issued(authority: &CertificateAuthority, dir: &Path, serial: &Serial) -> bool {
    let copies = fs::read_dir(dir.join(ISSUED)).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut copies = copies.filter(|path| path.is_file());
    copies.any(|path| authority.serials_in(&path).is_ok_and(|serials| serials.contains(serial)))
}

pub(super) fn write_list(authority: &CertificateAuthority, list: &RevocationList, path: &Path) -> Result<()> {
    durable::write(path, authority.sign_list(list)?, 0o644).with_context(|| format!("cannot write {}", path.display()))
}

/// Keeps a copy of a certificate, without its key, in the authority's folder `dir`.
pub(super) fn keep_copy(dir: &Path, name: &str, issued: &Credentials) -> Result<()> {
    let folder = dir.join(ISSUED);
    let path = folder.join(format!("{name}-{}.pem", issued.serial()?));
    let written = durable::create_dir_all(&folder, 0o700).and_then(|()| durable::write(&path, &issued.cert_pem, 0o644));
    written.with_context(|| format!("cannot write {}", path.display()))
}
