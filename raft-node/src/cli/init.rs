//! `raft-node init`: a folder for each node of a new cluster, and one for its client.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use raft_core::NodeId;
use raft_net::durable;
use raft_node::config::flags::{is_same_address, parse_listen_address, parse_peer_address};

use super::templates::{CLIENT, Templates};
use super::{AuthorityArgs, CertCommand, Done, OutArgs, cert, output, parse_days, values};
use crate::daemon::new_cluster;

const JOIN: &str = "\
# With an empty data directory the node waits to be added, unless the file NEW_CLUSTER is in there.
join = true
";
const TCP: &str = "\
# Peers and clients whose UDP does not pass reach the node at the TCP port of the same number.
tcp = true
";

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// Name of the cluster: lower-case letters, digits, hyphens
    #[arg(long, value_name = "NAME")]
    cluster: String,
    /// A node's id, and where the other nodes and the clients reach it. Give this for each node
    #[arg(long = "node", value_name = "ID=HOST:PORT", required = true, num_args = 1.., value_delimiter = ',', value_parser = parse_node)]
    nodes: Vec<(u64, String)>,
    /// Folder to write into, which must be new or empty
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// How many days the certificates are valid: 90, 90d or 1y
    #[arg(long, default_value_t = values::DAYS, value_parser = parse_days)]
    days: u32,
    /// Serve etcd's v3 API too, with TLS, at this TCP port; further nodes on the same host take the ports after it
    #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "2379", value_parser = clap::value_parser!(u16).range(1..))]
    etcd: Option<u16>,
}

fn parse_node(text: &str) -> Result<(u64, String), String> {
    let (id, address) = text.split_once('=').ok_or("must be an id and an address, like 1=10.0.0.1:7401")?;
    let id = id.trim().parse().ok().filter(|id| *id > 0).ok_or("the id must be a number from 1 on")?;
    Ok((id, parse_peer_address(address).map_err(|problem| format!("the address {problem}"))?))
}

pub(super) fn run(args: &InitArgs) -> Result<Done> {
    let nodes = distinct(&args.nodes)?;
    raft_net::CertifiedName::node(args.cluster.as_str(), NodeId(1)).dns_name().context("--cluster cannot be used")?;
    let etcd = args.etcd.map(|port| etcd_addresses(&nodes, port)).transpose()?.unwrap_or_default();
    let out = args.out.display();
    let made = durable::create_dir_all(&args.out, 0o700);
    let mut found =
        made.and_then(|()| fs::read_dir(&args.out)).with_context(|| format!("cannot use {out} as a folder"))?;
    if found.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == "lost+found")) {
        bail!("{out} exists and is not empty; nothing was written. Give --out a new folder");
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
    rows.push([path("ca"), "the certificate authority: keep it secret".to_owned()]);
    output::columns(&rows)?;
    output::text(&format!(
        "\nMove each node's folder to its machine, and run there: raft-node serve --config FOLDER/node.toml\n\
         Then: raft-node status --config {}",
        output::quoted(&args.out.join("client/client.toml"))
    ))?;
    if !etcd.is_empty() {
        let urls: Vec<_> = etcd.values().map(|address| format!("https://{address}")).collect();
        let [ca, cert, key] = ["ca.pem".to_owned(), format!("client-{CLIENT}.pem"), format!("client-{CLIENT}.key")]
            .map(|name| output::quoted(&args.out.join("client").join(name)));
        output::text(&format!(
            "And:  etcdctl --endpoints {} --cacert {ca} --cert {cert} --key {key} member list",
            urls.join(",")
        ))?;
    }
    Ok(Done::Ok)
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Where each node serves etcd's API.
fn etcd_addresses(nodes: &BTreeMap<u64, String>, first: u16) -> Result<BTreeMap<u64, String>> {
    let address = |(id, own): (&u64, &String)| {
        let before = nodes.range(..id).filter(|(_, other)| host_of(other) == host_of(own)).count();
        let port =
            u16::try_from(usize::from(first) + before).context("--etcd is too high for the nodes on one host")?;
        Ok((*id, format!("{}:{port}", host_of(own))))
    };
    nodes.iter().map(address).collect()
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
    args: &InitArgs,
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
    cert::make(CertCommand::Ca { cluster: args.cluster.clone(), out: out(&ca) })?;
    let authority = || AuthorityArgs { dir: ca.clone() };
    let copy_authority = |dir: &Path| durable::write(&dir.join("ca.pem"), fs::read(ca.join("ca.pem"))?, 0o644);
    let templates = Templates { cluster: &args.cluster, nodes, certificates: "" };
    for (&id, address) in nodes {
        let dir = folder(&format!("node-{id}"))?;
        cert::make(CertCommand::Node { authority: authority(), id, out: out(&dir) })?;
        copy_authority(&dir)?;
        new_cluster::mark(&folder(&format!("node-{id}/{}", new_cluster::DATA_DIR))?)?;
        let more = if is_tcp_port_free(address, etcd) { [JOIN, TCP].concat() } else { JOIN.to_owned() };
        let mut text = templates.node(id, new_cluster::DATA_DIR, listen(address)?, &more);
        if let Some(address) = etcd.get(&id) {
            let own = values::parse_host(host_of(address)).map_err(anyhow::Error::msg)?;
            let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into_iter().filter(|host| *host != own);
            let hosts = [own.clone()].into_iter().chain(local).collect();
            cert::make(CertCommand::Etcd { authority: authority(), hosts, out: out(&dir) })?;
            let security = format!(
                "advertise = \"https://{address}\"\nca = \"ca.pem\"\ncert = \"etcd.pem\"\nkey = \"etcd.key\"\n"
            );
            text += &Templates::etcd(listen(address)?, &security);
        }
        // Last, so that no node can be started from a folder that is not complete.
        durable::write(&dir.join("node.toml"), text, durable::ORDINARY)?;
    }
    let dir = folder("client")?;
    cert::make(CertCommand::Client { authority: authority(), name: CLIENT.to_owned(), out: out(&dir) })?;
    copy_authority(&dir)?;
    Ok(durable::write(&dir.join("client.toml"), templates.client(), durable::ORDINARY)?)
}

/// Whether no node serves etcd's API at the host and the port of `address`.
fn is_tcp_port_free(address: &str, etcd: &BTreeMap<u64, String>) -> bool {
    !etcd.values().any(|etcd| is_same_address(etcd, address))
}

/// Where a node listens that is reached at `address`: on all interfaces, because a machine behind a translated
/// address does not have that itself. Only a loopback address stays as it is.
fn listen(address: &str) -> Result<SocketAddr> {
    let (host, port) = address.rsplit_once(':').context("an address has no port")?;
    Ok(match parse_listen_address(address) {
        Ok(own) if own.ip().is_loopback() => own,
        _ if host.contains(':') => (Ipv6Addr::UNSPECIFIED, port.parse()?).into(),
        _ => (Ipv4Addr::UNSPECIFIED, port.parse()?).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_listens_on_all_interfaces_unless_it_is_reached_by_loopback() {
        for (address, expected) in [
            ("127.0.0.2:1", "127.0.0.2:1"),
            ("localhost:2", "127.0.0.1:2"),
            ("[::1]:3", "[::1]:3"),
            ("192.0.2.1:4", "0.0.0.0:4"),
            ("db.example:5", "0.0.0.0:5"),
            ("[2001:db8::1]:6", "[::]:6"),
        ] {
            assert_eq!(listen(address).unwrap().to_string(), expected);
        }
    }
}
