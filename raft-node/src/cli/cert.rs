//! `raft-node cert`: a private certificate authority in a folder.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail};
use raft_core::NodeId;
use raft_net::pki::{CertificateAuthority, Credentials, RevocationList};
use raft_net::{TlsIdentity, durable};
use raft_node::config::flags::read_text;

use super::{AuthorityArgs, CertCommand, Done, OutArgs, output, revoke};

/// Holds the name of the cluster beside the authority's certificate, so that it need not be given again.
pub(super) const CLUSTER_FILE: &str = "ca.cluster";

const REPLACE: &str = "make a new CA with `raft-node cert ca`, and install it on all machines";

pub(super) fn run(command: CertCommand) -> Result<Done> {
    output::text(&make(command)?)?;
    Ok(Done::Ok)
}

/// Makes a certificate and its key. Returns the names of the files, each on a line; or what a revocation has done.
pub(super) fn make(command: CertCommand) -> Result<String> {
    match command {
        CertCommand::Ca { cluster, out } => {
            // Fails on a name that no certificate could carry, before anything is written.
            raft_net::CertifiedName::node(cluster.as_str(), NodeId(1)).dns_name()?;
            let authority = CertificateAuthority::generate(out.validity())?;
            let written = write(&out, "ca", authority.credentials())?;
            let list = out.dir.join(revoke::LIST_FILE);
            if !list.exists() {
                revoke::write_list(&authority, &RevocationList::default(), &list)?;
            }
            let file = out.dir.join(CLUSTER_FILE);
            durable::write(&file, format!("{cluster}\n"), durable::ORDINARY)
                .with_context(|| format!("cannot write {}", file.display()))?;
            Ok(written)
        }
        CertCommand::Node { authority: from, id, out } => {
            let (authority, cluster) = load(&from)?;
            let credentials = authority.issue_node(&cluster, NodeId(id), out.validity())?;
            check(&authority, &credentials)?;
            warn_if_outlived(&authority, &out);
            let name = format!("node-{id}");
            hand_out(&from, &out, &name, &name, &credentials)
        }
        CertCommand::Client { authority: from, name, out } => {
            let (authority, cluster) = load(&from)?;
            let credentials = authority.issue_client(&cluster, &name, out.validity())?;
            check(&authority, &credentials)?;
            warn_if_outlived(&authority, &out);
            let name = format!("client-{name}");
            hand_out(&from, &out, &name, &name, &credentials)
        }
        CertCommand::Etcd { authority: from, hosts, out } => {
            let authority = load_authority(&from)?;
            if authority.valid_until() < SystemTime::now() {
                bail!("the CA has expired, so etcd's clients would refuse this certificate\n{REPLACE}");
            }
            warn_if_outlived(&authority, &out);
            let hosts = if authority.has_name_constraints() { hosts } else { with_loopback(hosts) };
            hand_out(&from, &out, "etcd", &server_holder(&hosts), &authority.issue_server(&hosts, out.validity())?)
        }
        CertCommand::Revoke { authority: from, revoked } => revoke::run(&load_authority(&from)?, &from.dir, &revoked),
    }
}

/// Adds the names under which tools on the node's own machine reach its port.
fn with_loopback(mut hosts: Vec<String>) -> Vec<String> {
    for name in ["localhost", "127.0.0.1", "::1"].map(str::to_owned) {
        if !hosts.contains(&name) {
            hosts.push(name);
        }
    }
    hosts
}

/// The holder of a certificate for etcd's port, as a part of a file's name: `etcd-` and the first host.
fn server_holder(hosts: &[String]) -> String {
    let host = hosts.first().map_or("server", String::as_str);
    let safe =
        host.chars().take(100).map(|c| if c.is_ascii_alphanumeric() || matches!(c, '.' | '-') { c } else { '_' });
    format!("etcd-{}", safe.collect::<String>())
}

/// Like [`write`], and leaves a copy of the certificate with its authority, named for the `holder`.
fn hand_out(
    authority: &AuthorityArgs,
    out: &OutArgs,
    name: &str,
    holder: &str,
    credentials: &Credentials,
) -> Result<String> {
    let written = write(out, name, credentials)?;
    // The authority's folder may be read-only.
    if let Err(error) = revoke::keep_copy(&authority.dir, holder, credentials) {
        output::hint(&output::labelled("warning", &format!("{error:#}. To revoke the certificate, keep a copy of it")));
    }
    Ok(written)
}

/// Warns if the authority expires well before the new certificate. With equal lifetimes it always expires a little sooner.
fn warn_if_outlived(authority: &CertificateAuthority, out: &OutArgs) {
    let what = match authority.valid_until().duration_since(SystemTime::now()) {
        Ok(left) if left >= out.validity() / 10 * 9 => return,
        Ok(left) => format!("expires in {} days, before this certificate", left.as_secs() / (24 * 3600)),
        Err(_) => "has expired".to_owned(),
    };
    let text = format!("the CA {what}, and etcd's clients refuse an expired CA\n{REPLACE}");
    output::hint(&output::labelled("warning", &text));
}

impl OutArgs {
    fn validity(&self) -> Duration {
        Duration::from_secs(u64::from(self.days) * 24 * 3600)
    }
}

fn load_authority(args: &AuthorityArgs) -> Result<CertificateAuthority> {
    if args.dir.is_file() {
        bail!("{} is a file\n--ca takes the directory with ca.pem, ca.key and {CLUSTER_FILE}", args.dir.display());
    }
    CertificateAuthority::load(&args.dir.join("ca.pem"), &args.dir.join("ca.key"))
        .context("cannot use the CA\n`raft-node cert ca` makes one")
}

/// Loads the authority, and the name of its cluster.
pub(super) fn load(args: &AuthorityArgs) -> Result<(CertificateAuthority, String)> {
    let authority = load_authority(args)?;
    let file = args.dir.join(CLUSTER_FILE);
    let cluster = read_text(&file)
        .with_context(|| format!("cannot read {}, which holds the name of the cluster", file.display()))?;
    let cluster = cluster.trim().to_owned();
    // The contents are not quoted: they may be a key.
    if raft_net::CertifiedName::node(cluster.as_str(), NodeId(1)).dns_name().is_err() {
        bail!(
            "{} must hold only the cluster's name, in UTF-8: lower-case letters, digits and inner hyphens",
            file.display()
        );
    }
    Ok((authority, cluster))
}

/// An authority that another tool has made may be restricted, so that what it signs here is of no use.
fn check(authority: &CertificateAuthority, issued: &Credentials) -> Result<()> {
    TlsIdentity::from_pem(&authority.credentials().cert_pem, &issued.cert_pem, &issued.key_pem)
        .context("the CA in ca.pem cannot issue this certificate")?;
    Ok(())
}

/// Writes a certificate and its key. Returns the names of the files, each on a line.
fn write(out: &OutArgs, name: &str, credentials: &Credentials) -> Result<String> {
    durable::create_dir_all(&out.dir, 0o700).with_context(|| format!("cannot create {}", out.dir.display()))?;
    let [cert, key] = ["pem", "key"].map(|extension| out.dir.join(format!("{name}.{extension}")));
    if !out.force {
        refuse_overwriting(&[&cert, &key])?;
    }
    credentials.write(&cert, &key)?;
    Ok(format!("{}\n{}", cert.display(), key.display()))
}

fn refuse_overwriting(files: &[&PathBuf]) -> Result<()> {
    for file in files {
        if Path::exists(file) {
            bail!("{} exists; --force overwrites it", file.display());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_of_a_server_certificate_is_named_for_its_first_host() {
        for (host, name) in [("db-1.example", "etcd-db-1.example"), ("::1", "etcd-__1"), ("*/../a", "etcd-__.._a")] {
            assert_eq!(server_holder(&[host.to_owned(), "localhost".to_owned()]), name);
        }
    }
}
