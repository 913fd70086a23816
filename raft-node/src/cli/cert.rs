//! `raft-node cert`: a private certificate authority in a folder.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use raft_core::NodeId;
use raft_net::pki::{CertificateAuthority, Credentials};
use raft_net::{TlsIdentity, durable};
use raft_node::config::flags::read_text;

use super::{AuthorityArgs, CertCommand, Done, OutArgs, output};

/// Holds the name of the cluster beside the authority's certificate, so that it need not be given again.
pub(super) const CLUSTER_FILE: &str = "ca.cluster";

pub(super) fn run(command: CertCommand) -> Result<Done> {
    output::text(&make(command)?)?;
    Ok(Done::Ok)
}

/// Makes a certificate and its key. Returns the names of the files, each on a line.
pub(super) fn make(command: CertCommand) -> Result<String> {
    match command {
        CertCommand::Ca { cluster, out } => {
            // Fails on a name that no certificate could carry, before anything is written.
            raft_net::CertifiedName::node(cluster.as_str(), NodeId(1)).dns_name()?;
            let authority = CertificateAuthority::generate(out.validity())?;
            let written = write(&out, "ca", authority.credentials())?;
            let file = out.dir.join(CLUSTER_FILE);
            durable::write(&file, format!("{cluster}\n"), durable::ORDINARY)
                .with_context(|| format!("cannot write {}", file.display()))?;
            Ok(written)
        }
        CertCommand::Node { authority, id, out } => {
            let (authority, cluster) = load(&authority)?;
            let credentials = authority.issue_node(&cluster, NodeId(id), out.validity())?;
            check(&authority, &credentials)?;
            write(&out, &format!("node-{id}"), &credentials)
        }
        CertCommand::Client { authority, name, out } => {
            let (authority, cluster) = load(&authority)?;
            let credentials = authority.issue_client(&cluster, &name, out.validity())?;
            check(&authority, &credentials)?;
            write(&out, &format!("client-{name}"), &credentials)
        }
        CertCommand::Etcd { authority, hosts, out } => {
            let (authority, _) = load(&authority)?;
            write(&out, "etcd", &authority.issue_server(&hosts, out.validity())?)
        }
    }
}

impl OutArgs {
    fn validity(&self) -> Duration {
        Duration::from_secs(u64::from(self.days) * 24 * 3600)
    }
}

fn load(args: &AuthorityArgs) -> Result<(CertificateAuthority, String)> {
    if args.dir.is_file() {
        bail!("{} is a file: --ca takes the folder with ca.pem, ca.key and {CLUSTER_FILE}", args.dir.display());
    }
    let authority = CertificateAuthority::load(&args.dir.join("ca.pem"), &args.dir.join("ca.key"))
        .context("cannot use the certificate authority (`raft-node cert ca` makes one)")?;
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
        .context("the authority in ca.pem cannot issue this certificate")?;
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
