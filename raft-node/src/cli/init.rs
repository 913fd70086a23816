//! `raft-node init`: a folder for each node of a new cluster, and one for its client.

mod addresses;
mod further;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use raft_core::NodeId;
use raft_net::durable;
use raft_node::config::flags::is_same_address;

use self::addresses::{listen, parse_node};
use self::further::Further;
use super::revoke::LIST_FILE;
use super::templates::{CLIENT, Templates};
use super::{AuthorityArgs, CertCommand, Done, OutArgs, cert, output, parse_days, values};

/// The data directory in a node's folder.
const DATA_DIR: &str = "data";

/// Follows the next steps. It is left out for files with `[etcd]`, which only the key-value server takes.
const FOR_SERVICE: &str =
    "For a service built on the library, start your own program with that file in place of `raft-node serve`.";

const JOIN: &str = "\
# With an empty data directory the node waits for `raft-node new-cluster`, or to be added to a cluster.
join = true
";
const TCP: &str = "\
# Peers and clients whose UDP does not pass reach the node at the TCP port of the same number.
tcp = true
";
const CRL: &str = "\
# `raft-node cert revoke` writes a new CRL. Copy that over this file; no restart is needed.
crl = \"crl.pem\"
";
const RETENTION: &str = "
[storage]
# Older revisions are compacted. Without this key the history grows until somebody compacts it.
history_retention_ms = \"1h\"
";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct InitArgs {
    #[command(subcommand)]
    further: Option<Further>,
    #[command(flatten)]
    new: Option<ClusterArgs>,
}

#[derive(Debug, Args)]
struct ClusterArgs {
    /// Name of the cluster: lower-case letters, digits, hyphens
    #[arg(long, value_name = "NAME")]
    cluster: String,
    /// A node's id, and where the other nodes and the clients reach it. Give this for each node
    #[arg(long = "node", value_name = "ID=HOST:PORT", required = true, num_args = 1.., value_delimiter = ',', value_parser = parse_node)]
    nodes: Vec<(u64, String)>,
    /// Directory to write into, which must be new or empty
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// How many days the certificates are valid: 90, 90d or 1y. The CA is valid for ten years at least
    #[arg(long, default_value_t = values::DAYS, value_parser = parse_days)]
    days: u32,
    /// Serve etcd's v3 API too, with TLS, at this TCP port; further nodes on the same host take the ports after it.
    /// The history is kept for an hour
    #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "2379", value_parser = clap::value_parser!(u16).range(1..))]
    etcd: Option<u16>,
}

pub(super) fn run(args: &InitArgs) -> Result<Done> {
    match (&args.further, &args.new) {
        (Some(further), _) => further::run(further),
        (None, Some(new)) => begin(new),
        (None, None) => bail!("a new cluster needs --cluster, --node and --out"),
    }
}

fn begin(args: &ClusterArgs) -> Result<Done> {
    let nodes = distinct(&args.nodes)?;
    raft_net::CertifiedName::node(args.cluster.as_str(), NodeId(1)).dns_name().context("--cluster cannot be used")?;
    let etcd = args.etcd.map(|port| addresses::for_etcd(&nodes, port)).transpose()?.unwrap_or_default();
    let out = args.out.display();
    let made = durable::create_dir_all(&args.out, 0o700);
    let mut found =
        made.and_then(|()| fs::read_dir(&args.out)).with_context(|| format!("cannot use {out} as a directory"))?;
    if found.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == "lost+found")) {
        bail!("{out} exists and is not empty; nothing was written\ngive --out a new directory");
    }
    let mut made = Vec::new();
    if let Err(error) = write(args, &nodes, &etcd, &mut made) {
        // Half a cluster is of no use, and would stand in the way of the next attempt.
        made.iter().for_each(|folder| drop(fs::remove_dir_all(folder)));
        return Err(error.context(format!("cannot write into {out}")));
    }
    let path = |name: &str| args.out.join(name).display().to_string();
    let node = |(id, address)| [path(&format!("node-{id}")), format!("node {id}, at {address}")];
    let mut rows: Vec<_> = nodes.iter().map(node).collect();
    rows.push([path("client"), format!("the client `{CLIENT}`")]);
    rows.push([path("ca"), "the CA: keep it secret".to_owned()]);
    output::columns(&rows)?;
    output::text(&format!(
        "\nMove each node's directory to its machine, and run there: raft-node serve --config DIR/node.toml\n\
         Then, once: raft-node new-cluster --config {}",
        output::quoted(&args.out.join("client/client.toml"))
    ))?;
    if etcd.is_empty() {
        output::text(FOR_SERVICE)?;
    } else {
        let urls: Vec<_> = etcd.values().map(|address| format!("https://{address}")).collect();
        let [ca, cert, key] = ["ca.pem".to_owned(), format!("client-{CLIENT}.pem"), format!("client-{CLIENT}.key")]
            .map(|name| output::quoted(&args.out.join("client").join(name)));
        output::text(&format!(
            "After that: etcdctl --endpoints {} --cacert {ca} --cert {cert} --key {key} member list",
            urls.join(",")
        ))?;
    }
    Ok(Done::Ok)
}

fn distinct(given: &[(u64, String)]) -> Result<BTreeMap<u64, String>> {
    let mut nodes = BTreeMap::<u64, String>::new();
    for (id, address) in given {
        if nodes.contains_key(id) {
            bail!("--node names node {id} twice");
        }
        if let Some((other, _)) = nodes.iter().find(|(_, other)| is_same_address(other, address)) {
            bail!("--node gives nodes {other} and {id} the same address, {address}");
        }
        nodes.insert(*id, address.clone());
    }
    Ok(nodes)
}

/// Writes all folders, and notes in `made` those that it has created.
fn write(
    args: &ClusterArgs,
    nodes: &BTreeMap<u64, String>,
    etcd: &BTreeMap<u64, String>,
    made: &mut Vec<PathBuf>,
) -> Result<()> {
    // Fails on a folder that exists, so of two commands at a time only one writes.
    let mut folder = |name: &str| {
        let dir = args.out.join(name);
        DirBuilder::new().mode(0o700).create(&dir)?;
        made.push(dir.clone());
        durable::sync_name(&dir)?;
        io::Result::Ok(dir)
    };
    let out = |dir: &Path| OutArgs { dir: dir.to_owned(), days: args.days, force: false };
    let ca = folder("ca")?;
    // Short-lived certificates are renewed by the same authority.
    let lasting = OutArgs { days: args.days.max(values::DAYS), ..out(&ca) };
    cert::make(CertCommand::Ca { cluster: args.cluster.clone(), out: lasting })?;
    let authority = || AuthorityArgs { dir: ca.clone() };
    let copy = |name: &str, dir: &Path| durable::write(&dir.join(name), fs::read(ca.join(name))?, 0o644);
    let metrics = addresses::for_metrics(nodes, etcd)?;
    let templates = Templates { cluster: &args.cluster, nodes, certificates: "" };
    for (&id, address) in nodes {
        let dir = folder(&format!("node-{id}"))?;
        cert::make(CertCommand::Node { authority: authority(), id, out: out(&dir) })?;
        copy("ca.pem", &dir)?;
        copy(LIST_FILE, &dir)?;
        let more = if is_tcp_port_free(address, etcd) { [JOIN, TCP].concat() } else { JOIN.to_owned() };
        let mut text = templates.node(id, DATA_DIR, listen(address)?, &more);
        text += CRL;
        text += &Templates::metrics(metrics[&id]);
        if let Some(address) = etcd.get(&id) {
            let hosts = addresses::certified_hosts(address)?;
            cert::make(CertCommand::Etcd { authority: authority(), hosts, out: out(&dir) })?;
            let security = format!(
                "advertise = \"https://{address}\"\nca = \"ca.pem\"\ncert = \"etcd.pem\"\nkey = \"etcd.key\"\n"
            );
            text += RETENTION;
            text += &Templates::etcd(listen(address)?, &security);
        }
        // Last, so that no node can be started from a folder that is not complete.
        durable::write(&dir.join("node.toml"), text, durable::ORDINARY)?;
    }
    let dir = folder("client")?;
    cert::make(CertCommand::Client { authority: authority(), name: CLIENT.to_owned(), out: out(&dir) })?;
    copy("ca.pem", &dir)?;
    Ok(durable::write(&dir.join("client.toml"), templates.client(), durable::ORDINARY)?)
}

/// Whether no node serves etcd's API at the host and the port of `address`.
fn is_tcp_port_free(address: &str, etcd: &BTreeMap<u64, String>) -> bool {
    !etcd.values().any(|etcd| is_same_address(etcd, address))
}
