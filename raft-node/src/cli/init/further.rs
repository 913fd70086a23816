//! `raft-node init node` and `raft-node init client`: the folder for a further node or client of a cluster.
//!
//! Its file is made from that of an existing node or client, so that comments, and settings such as `[access]`, stay.

use std::fs::{self, DirBuilder};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use raft_core::NodeId;
use raft_net::durable;
use raft_net::tcp::is_among;
use raft_node::config::flags::{is_same_address, parse_listen_address, read_text, strict_toml};
use raft_node::config::{ClientFile, NodeConfig, Overrides, TlsFiles};
use toml_edit::{DocumentMut, Item, TableLike, Value};

use super::FOR_SERVICE;
use super::addresses::{self, host_of, parse_node};
use crate::cli::revoke::LIST_FILE;
use crate::cli::templates::CLIENT;
use crate::cli::{AuthorityArgs, CertCommand, Done, OutArgs, cert, output, parse_days, values};
use crate::daemon;

#[derive(Debug, Subcommand)]
pub(super) enum Further {
    /// Write the directory for another node, which waits for `raft-node member add`
    ///
    /// The node gets all settings and comments of the file in --like, with its own id, addresses and certificates. On a
    /// host that has a node of that file already, the ports for etcd's API and for metrics shift by as much as the
    /// node's own port.
    Node {
        /// The node's id, and where the other nodes and the clients reach it
        #[arg(value_name = "ID=HOST:PORT", value_parser = parse_node)]
        node: (u64, String),
        /// The TCP port for etcd's API, instead of the one from --like
        #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
        etcd: Option<u16>,
        #[command(flatten)]
        folder: FolderArgs,
    },
    /// Write the directory for another client
    ///
    /// The client gets all settings and comments of the file in --like, with its own certificate.
    Client {
        /// Name of the client: lower-case letters, digits, hyphens
        name: String,
        #[command(flatten)]
        folder: FolderArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct FolderArgs {
    /// The directory of the cluster's CA
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// The TOML file of an existing node, for a node; or of an existing client, for a client
    #[arg(long, value_name = "FILE")]
    like: PathBuf,
    /// The directory to write, which must not exist yet
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// How many days the certificates are valid: 90, 90d or 1y
    #[arg(long, default_value_t = values::DAYS, value_parser = parse_days)]
    days: u32,
}

pub(super) fn run(command: &Further) -> Result<Done> {
    let (Further::Node { folder, .. } | Further::Client { folder, .. }) = command;
    let text = read_text(&folder.like).with_context(|| format!("cannot read {}", folder.like.display()))?;
    let said = folder.create(|| match command {
        Further::Node { node: (id, address), etcd, .. } => node(folder, &text, *id, address, *etcd),
        Further::Client { name, .. } => client(folder, &text, name),
    })?;
    output::text(&said)?;
    Ok(Done::Ok)
}

/// Returns what to do next.
fn node(folder: &FolderArgs, text: &str, id: u64, address: &str, etcd_port: Option<u16>) -> Result<String> {
    let like = NodeConfig::parse(&folder.like, text, Overrides::default())?;
    let file = folder.like.display();
    ensure!(like.id.0 != id && !like.peers.contains_key(&NodeId(id)), "{file} has a node {id} already");
    ensure!(
        !like.peers.values().any(|other| is_same_address(other, address)),
        "{file} has a node at {address} already"
    );
    ensure!(like.etcd.is_some() || etcd_port.is_none(), "--etcd needs a node with `[etcd]`, and {file} has none");
    let mut settings = folder.begin(text, &like.cluster, &like.tls, &format!("node-{id}"))?;
    cert::make(CertCommand::Node { authority: folder.authority(), id, out: folder.out() })?;
    if folder.ca.join(LIST_FILE).exists() {
        folder.copy(&folder.ca.join(LIST_FILE), LIST_FILE)?;
        set(section(&mut settings, "tls")?, "crl", LIST_FILE);
    }

    settings.remove("peers");
    let own = section(&mut settings, "node")?;
    own.remove("name");
    set(own, "id", i64::try_from(id).map_or_else(|_| id.to_string().into(), Value::from));
    set(own, "join", true);
    set(own, "data_dir", super::DATA_DIR);
    set(own, "listen", addresses::listen(address)?.to_string());
    set(own, "advertise", address);
    if let Some(listen) = like.metrics_listen {
        let listen = moved(&like, listen, address, None).context("`metrics.listen` does not suit the new node")?;
        set(section(&mut settings, "metrics")?, "listen", listen.to_string());
    }
    if let Some(etcd) = &like.etcd {
        let listen =
            moved(&like, etcd.listen, address, etcd_port).context("`etcd.listen` does not suit the new node")?;
        let port = section(&mut settings, "etcd")?;
        set(port, "listen", listen.to_string());
        // By default the port is advertised at the node's own host.
        port.remove("advertise");
        if let Some(files) = &etcd.tls {
            certify_port(folder, port, (files.ca != like.tls.ca).then_some(&files.ca), address)?;
        }
    }

    let (path, text) = (folder.out.join("node.toml"), settings.to_string());
    let config = NodeConfig::parse(&path, &text, Overrides::default())?;
    for warning in daemon::check(&config)? {
        output::hint(&output::labelled("warning", &warning));
    }
    durable::write(&path, text, durable::ORDINARY)?;
    let serves = config.etcd.as_ref().map_or_default(|etcd| format!(", with etcd's API at {}", etcd.advertise));
    let for_service = match config.etcd {
        Some(_) => String::new(),
        None => {
            format!("\n{FOR_SERVICE}\nIf it has shards, add the node with: raft-node shards add-node {id} {address}")
        }
    };
    Ok(format!(
        "{} is for node {id}, at {address}{serves}.\n\
         Move it to its machine, and run there: raft-node serve --config DIR/node.toml\n\
         Then: raft-node member add {id} {address}{for_service}",
        folder.out.display()
    ))
}

/// Gives the section `[etcd]` its files. `other_ca` has the authority of the port's clients, unless that is the nodes'.
fn certify_port(
    folder: &FolderArgs,
    port: &mut dyn TableLike,
    other_ca: Option<&PathBuf>,
    address: &str,
) -> Result<()> {
    let hosts = addresses::certified_hosts(address)?;
    cert::make(CertCommand::Etcd { authority: folder.authority(), hosts, out: folder.out() })?;
    set(port, "cert", "etcd.pem");
    set(port, "key", "etcd.key");
    set(port, "ca", "ca.pem");
    if let Some(other) = other_ca {
        folder.copy(other, "etcd-ca.pem")?;
        set(port, "ca", "etcd-ca.pem");
        output::hint(
            "warning: `etcd.ca` is a file of its own. If etcd's clients trust only that, replace etcd.pem and etcd.key",
        );
    }
    Ok(())
}

/// Where a new node at `address` has the TCP port that the node `like` has at `listen`. `port` replaces the number.
fn moved(like: &NodeConfig, listen: SocketAddr, address: &str, port: Option<u16>) -> Result<SocketAddr> {
    let own = addresses::listen(address)?;
    let ip_of = |address: &str| parse_listen_address(address).ok().map(|address| address.ip());
    let ip = if listen.ip().is_unspecified() {
        if own.is_ipv6() && own.ip().is_unspecified() { own.ip() } else { listen.ip() }
    } else if listen.ip().is_loopback() {
        if own.ip().is_loopback() { own.ip() } else { listen.ip() }
    } else {
        // Another address may belong to a network that was chosen because few can reach it.
        let is_own = like.peers.get(&like.id).and_then(|own| ip_of(own)) == Some(listen.ip());
        ip_of(address).filter(|_| is_own).with_context(|| {
            format!("{listen} belongs to one machine: in a copy of the file, write 0.0.0.0 or a loopback address")
        })?
    };
    let shares_host = like.peers.values().any(|other| host_of(other) == host_of(address));
    let distance = if shares_host { i32::from(own.port()) - i32::from(like.listen.port()) } else { 0 };
    let port = port.or_else(|| u16::try_from(i32::from(listen.port()) + distance).ok().filter(|port| *port > 0));
    Ok(SocketAddr::new(ip, port.context("it would get no valid port: give --etcd, or a port near the other node's")?))
}

/// Returns what to do next.
fn client(folder: &FolderArgs, text: &str, name: &str) -> Result<String> {
    let like = ClientFile::parse(&folder.like, text)?;
    let settings = folder.begin(text, &like.cluster, &like.tls, &format!("client-{name}"))?;
    cert::make(CertCommand::Client { authority: folder.authority(), name: name.to_owned(), out: folder.out() })?;
    let path = folder.out.join("client.toml");
    durable::write(&path, settings.to_string(), durable::ORDINARY)?;
    Ok(format!(
        "{} is for the client `{name}`, which may read and write unless `[access]` or users restrict it.\n\
         Only `{CLIENT}` may administer the cluster, unless `access.administrators` names other clients.\n\
         In a service built on the library, the closure of `serve_clients` decides instead.\n\
         Try it: raft-node status --config {}",
        folder.out.display(),
        output::quoted(&path)
    ))
}

fn section<'a>(settings: &'a mut DocumentMut, name: &str) -> Result<&'a mut dyn TableLike> {
    let section = settings.as_table_mut().get_mut(name).and_then(Item::as_table_like_mut);
    section.with_context(|| format!("`[{name}]` is no section"))
}

/// Sets a key, and keeps the comments above and beside it.
fn set(section: &mut dyn TableLike, key: &str, value: impl Into<Value>) {
    let mut value = value.into();
    match section.get_mut(key).and_then(Item::as_value_mut) {
        Some(old) => {
            value.decor_mut().clone_from(old.decor());
            *old = value;
        }
        None => drop(section.insert(key, Item::Value(value))),
    }
}

impl FolderArgs {
    fn authority(&self) -> AuthorityArgs {
        AuthorityArgs { dir: self.ca.clone() }
    }

    fn out(&self) -> OutArgs {
        OutArgs { dir: self.out.clone(), days: self.days, force: false }
    }

    /// Makes the folder, and deletes it again unless `fill` succeeds.
    fn create(&self, fill: impl FnOnce() -> Result<String>) -> Result<String> {
        let parent = self.out.parent().filter(|parent| !parent.as_os_str().is_empty());
        let made = parent.map_or(Ok(()), |parent| durable::create_dir_all(parent, 0o700));
        let made = made.and_then(|()| DirBuilder::new().mode(0o700).create(&self.out));
        let made = made.and_then(|()| durable::sync_name(&self.out));
        made.with_context(|| format!("cannot create {}\ngive --out a new directory", self.out.display()))?;
        fill().inspect_err(|_| drop(fs::remove_dir_all(&self.out)))
    }

    fn copy(&self, file: &Path, name: &str) -> Result<()> {
        let copied = fs::read(file).and_then(|bytes| durable::write(&self.out.join(name), bytes, 0o644));
        copied.with_context(|| format!("cannot copy {}", file.display()))
    }

    /// Copies the authorities and the revocation list, and returns the settings in `text` with the files of `owner`.
    fn begin(&self, text: &str, cluster: &str, files: &TlsFiles, owner: &str) -> Result<DocumentMut> {
        let (like, own_ca) = (self.like.display(), self.ca.join("ca.pem"));
        let (_, own_cluster) = cert::load(&self.authority())?;
        // The file may have come from its machine without the certificates.
        let trusted = if files.ca.exists() { &files.ca } else { &own_ca };
        let is_trusted = own_cluster == cluster && is_among(&own_ca, trusted);
        ensure!(is_trusted, "{} is not the CA of the cluster in {like}", self.ca.display());
        self.copy(trusted, "ca.pem")?;

        let mut settings: DocumentMut = strict_toml(text).parse().with_context(|| format!("cannot copy {like}"))?;
        let tls = section(&mut settings, "tls")?;
        set(tls, "ca", "ca.pem");
        set(tls, "cert", format!("{owner}.pem"));
        set(tls, "key", format!("{owner}.key"));
        if let Some(list) = &files.crl {
            // The authority's is the newest.
            let own_list = self.ca.join(LIST_FILE);
            self.copy(if own_list.exists() { &own_list } else { list }, LIST_FILE)?;
            set(tls, "crl", LIST_FILE);
        }
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_follows_the_new_node_and_is_open_to_no_more_networks() {
        for (own, listen, new, expected) in [
            ("10.0.0.1:7401", "0.0.0.0:2379", "10.0.0.4:7500", Some("0.0.0.0:2379")),
            ("10.0.0.1:7401", "0.0.0.0:2379", "10.0.0.1:7404", Some("0.0.0.0:2382")),
            ("10.0.0.1:7401", "0.0.0.0:2379", "[2001:db8::4]:7401", Some("[::]:2379")),
            ("10.0.0.1:7401", "127.0.0.1:9464", "db:7401", Some("127.0.0.1:9464")),
            ("127.0.0.1:7401", "127.0.0.1:9464", "127.0.0.4:7401", Some("127.0.0.4:9464")),
            ("10.0.0.1:7401", "10.0.0.1:9464", "10.0.0.4:7401", Some("10.0.0.4:9464")),
            ("10.0.0.1:7401", "10.0.0.1:9464", "db:7401", None),
            ("10.0.0.1:7401", "192.168.0.1:9464", "10.0.0.4:7401", None),
            ("10.0.0.1:7401", "0.0.0.0:2379", "10.0.0.1:1", None),
        ] {
            let text = format!(
                "node = {{ id = 1, cluster = 'c', data_dir = 'd', listen = '{own}', advertise = '{own}' }}\n\
                 tls = {{ ca = 'a', cert = 'b', key = 'c' }}"
            );
            let like = NodeConfig::parse(Path::new("node.toml"), &text, Overrides::default()).unwrap();
            let found = moved(&like, listen.parse().unwrap(), new, None).ok().map(|it| it.to_string());
            assert_eq!(found.as_deref(), expected, "{listen} for {new}");
        }
    }
}
