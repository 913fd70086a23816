//! The files of a local cluster: `client.toml`, `certs/`, `cluster.json`, and for each node `node-N.toml`,
//! `node-N.data` and `node-N.log`.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use raft_net::durable;
use raft_node_runtime::server::Bootstrap;
use serde_json::{Value, json};

use crate::cli::templates::{CLIENT, Templates};
use crate::cli::{AuthorityArgs, CertCommand, OutArgs, cert, values};

const CLUSTER: &str = "demo";
/// Describes the cluster to other programs. It is written first, and shows that the other files may be replaced.
const DESCRIPTION: &str = "cluster.json";

/// Where the nodes listen, by their ids.
pub(super) type Addresses = BTreeMap<u64, SocketAddr>;

/// A folder that no other cluster runs in.
pub(super) struct Folder {
    /// Absolute, and in UTF-8.
    pub(super) dir: PathBuf,
    /// How many nodes the cluster has that was here before.
    pub(super) nodes: Option<usize>,
    _lock: File,
}

impl Folder {
    pub(super) fn open(dir: &Path) -> Result<Folder> {
        let shown = dir.display();
        let made = durable::create_dir_all(dir, 0o700).and_then(|()| dir.canonicalize());
        let dir = made.with_context(|| format!("cannot use {shown} as a directory"))?;
        ensure!(dir.to_str().is_some(), "the path of {shown} is not in UTF-8: take another --dir");
        let is_taken = |name: &String| name.starts_with("node-") || ["client.toml", "certs"].contains(&&**name);
        let mut names = fs::read_dir(&dir)?.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
        if let Some(name) = names.find(is_taken).filter(|_| !dir.join(DESCRIPTION).exists()) {
            bail!("{shown} holds `{name}`, which `raft-node dev` did not write\nchoose another --dir");
        }
        let lock = File::options().create(true).append(true).open(dir.join("lock"));
        let lock = lock.with_context(|| format!("cannot write to {shown}"))?;
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            bail!("a cluster is running in {shown}; another needs its own --dir");
        }
        let nodes = match fs::read(dir.join(DESCRIPTION)) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            text => {
                let text = text.with_context(|| format!("cannot read {shown}/{DESCRIPTION}"))?;
                let earlier: Value = serde_json::from_slice(&text).unwrap_or_default();
                let count = earlier["nodes"].as_array().map(Vec::len);
                let count = count
                    .filter(|count| earlier["cluster"] == CLUSTER && (1..=super::MAX_NODES.into()).contains(count));
                Some(count.with_context(|| format!("{shown}/{DESCRIPTION} is corrupt, or not from `raft-node dev`"))?)
            }
        };
        Ok(Folder { dir, nodes, _lock: lock })
    }

    /// A file of a node, such as `node-1.log`.
    pub(super) fn file(&self, id: u64, extension: &str) -> PathBuf {
        self.dir.join(format!("node-{id}.{extension}"))
    }

    pub(super) fn client_file(&self) -> PathBuf {
        self.dir.join("client.toml")
    }

    /// Makes the certificates that are missing, and writes all configuration files anew.
    pub(super) fn configure(&self, addresses: &Addresses, log_level: &str, etcd: bool) -> Result<()> {
        let certs = self.dir.join("certs");
        let out = || OutArgs { dir: certs.clone(), days: values::DAYS, force: true };
        let authority = || AuthorityArgs { dir: certs.clone() };
        // Each time, the file that is written last.
        let is_new = !certs.join(cert::CLUSTER_FILE).exists();
        let lacks = |owner: String| is_new || !certs.join(owner + ".pem").exists();
        if is_new {
            cert::make(CertCommand::Ca { cluster: CLUSTER.to_owned(), out: out() })?;
        }
        if lacks(format!("client-{CLIENT}")) {
            cert::make(CertCommand::Client { authority: authority(), name: CLIENT.to_owned(), out: out() })?;
        }
        let nodes = addresses.iter().map(|(id, address)| (*id, address.to_string())).collect();
        let templates = Templates { cluster: CLUSTER, nodes: &nodes, certificates: "certs/" };
        let more = format!("join = false\n\n[log]\nlevel = {}\n", toml::Value::from(log_level));
        for (&id, &listen) in addresses {
            if lacks(format!("node-{id}")) {
                cert::make(CertCommand::Node { authority: authority(), id, out: out() })?;
            }
            let etcd = if etcd { Templates::etcd(listen, "insecure = true\n") } else { String::new() };
            write(&self.file(id, "toml"), &(templates.node(id, &format!("node-{id}.data"), listen, &more) + &etcd))?;
            let data_dir = self.file(id, "data");
            if self.nodes.is_none() && !data_dir.exists() {
                durable::create_dir_all(&data_dir, 0o700)
                    .with_context(|| format!("cannot make {}", data_dir.display()))?;
                Bootstrap::write_request(&data_dir)?;
            }
        }
        write(&self.client_file(), &templates.client())
    }

    /// Writes `cluster.json`. `pid` tells the process of a node that runs.
    pub(super) fn describe(
        &self,
        program: &Path,
        addresses: &Addresses,
        pid: impl Fn(u64) -> Option<u32>,
    ) -> Result<()> {
        let node = |(&id, listen): (&u64, &SocketAddr)| {
            let [config, data_dir, log] = ["toml", "data", "log"].map(|extension| self.file(id, extension));
            json!({ "id": id, "listen": listen, "config": config, "data_dir": data_dir, "log": log, "pid": pid(id) })
        };
        let [ca, cert, key] = ["ca.pem".into(), format!("client-{CLIENT}.pem"), format!("client-{CLIENT}.key")]
            .map(|name| self.dir.join("certs").join(name));
        let description = json!({
            "cluster": CLUSTER, "program": program.to_str(), "nodes": addresses.iter().map(node).collect::<Vec<_>>(),
            "client": { "config": self.client_file(), "ca": ca, "cert": cert, "key": key }
        });
        write(&self.dir.join(DESCRIPTION), &format!("{description:#}\n"))
    }
}

/// Replaces a file, whole or not at all.
fn write(path: &Path, text: &str) -> Result<()> {
    durable::write(path, text, durable::ORDINARY).with_context(|| format!("cannot write {}", path.display()))
}
