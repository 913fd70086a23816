//! `raft-node dev`: a cluster of processes on this machine, to try things out.

mod folder;
mod processes;

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::{Client, ClientConfig};
use raft_node::config::ClientFile;
use raft_node_kv::commands::{Phase, Query, State, request};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use self::folder::{Addresses, Folder};
use self::processes::Processes;
use super::{Done, commands, history, output, serve, signals};

const MAX_NODES: u16 = 9;
/// How long the nodes get to elect a leader. That takes about a second, after they have read their data.
const PATIENCE: Duration = Duration::from_mins(2);
/// Time between two looks at the nodes.
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
pub(super) struct DevArgs {
    /// Number of nodes, from 1 to 9 [default: 3, or as many as the directory has]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_NODES)))]
    nodes: Option<u16>,
    /// Directory for data, logs, certificates and configuration. The next start finds the data there
    #[arg(long, value_name = "DIR", default_value = "raft-dev")]
    dir: PathBuf,
    /// Node N listens on 127.0.0.1 at this UDP port + N; 0 takes the first free ports from 7401 on
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    base_port: u16,
    /// Log level of the nodes: error, warn, info, debug or trace
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    log_level: String,
    /// Serve etcd's v3 API too, without TLS, at the TCP ports with the same numbers; this switches history on for good.
    /// The line `ETCD_ENDPOINTS=URL,...` is printed when it is ready
    #[arg(long)]
    etcd: bool,
}

pub(super) fn run(args: &DevArgs) -> Result<Done> {
    serve::filter(&args.log_level).context("--log-level")?;
    let stop = Arc::new(AtomicBool::new(false));
    // Under `nohup`, the cluster is to outlive the terminal.
    for signal in [SIGINT, SIGTERM, SIGQUIT].into_iter().chain((!signals::is_ignored(SIGHUP)).then_some(SIGHUP)) {
        signal_hook::flag::register(signal, stop.clone()).context("cannot catch signals")?;
    }
    let program = std::env::current_exe().context("cannot find this program's file")?;
    let folder = Folder::open(&args.dir)?;
    let earlier = folder.nodes.map(|count| count as u16);
    let count = args.nodes.or(earlier).unwrap_or(3);
    if let Some(earlier) = earlier.filter(|earlier| *earlier != count) {
        let dir = args.dir.display();
        bail!(
            "{dir} holds a cluster of another size\n\
             start it with --nodes {earlier}, choose another --dir, or delete the directory"
        );
    }
    let (addresses, _reservation) = match args.base_port {
        0 => free_addresses(count, args.etcd).map(|(addresses, socket)| (addresses, Some(socket)))?,
        base => (addresses(count, base, args.etcd)?, None),
    };
    folder.describe(&program, &addresses, |_| None)?;
    folder.configure(&addresses, &args.log_level, args.etcd)?;
    let done = supervise(&folder, &program, &addresses, args.etcd, &stop);
    let described = folder.describe(&program, &addresses, |_| None);
    described.and(done)
}

/// Runs the nodes until `stop` is set. A single node may end meanwhile: the others go on.
fn supervise(folder: &Folder, program: &Path, addresses: &Addresses, etcd: bool, stop: &AtomicBool) -> Result<Done> {
    let mut nodes = Processes::new(folder);
    addresses.keys().try_for_each(|id| nodes.start(program, *id))?;
    folder.describe(program, addresses, |id| nodes.pid(id))?;
    let file = ClientFile::load(&folder.client_file())?;
    let mut config = ClientConfig::new(file.nodes, file.tls.load()?);
    config.timeout = Duration::from_secs(1);
    commands::with_own_client(
        || Client::new(config),
        async |client| {
            let until = Instant::now() + PATIENCE;
            while !stop.load(Ordering::Relaxed) {
                if let Some((_, ended)) = nodes.take_ended() {
                    bail!(ended);
                }
                match serves(&client, addresses, etcd).await {
                    Ok(()) => return introduce(folder, addresses, &nodes, etcd),
                    Err(error) if Instant::now() > until => {
                        bail!("the cluster does not serve ({error}): see the logs in {}", folder.dir.display())
                    }
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            }
            Ok(Done::Ok)
        },
    )?;
    while !stop.load(Ordering::Relaxed) {
        while let Some((id, ended)) = nodes.take_ended() {
            let config = output::quoted(&folder.file(id, "toml"));
            output::hint(&format!("\n{ended}\n\nTo start it again: {} serve --config {config}", as_called()));
            folder.describe(program, addresses, |id| nodes.pid(id))?;
        }
        ensure!(!nodes.is_empty(), "all nodes have exited");
        std::thread::sleep(PAUSE);
    }
    Ok(Done::Ok)
}

/// Succeeds if every node answers, and a leader has committed an entry.
async fn serves(client: &Client, addresses: &Addresses, etcd: bool) -> Result<()> {
    for id in addresses.keys() {
        client.status(NodeId(*id)).await?;
    }
    client.get(b"any", Consistency::Linearizable).await?;
    if etcd {
        // The folder may have keys from a run without history.
        if history::state(client).await?.phase == Phase::Off {
            history::write(client, request::Prepare).await?;
        }
        let query = raft_node_kv::commands::encode(&Query::State);
        for id in addresses.keys() {
            let answer = client.read_at(NodeId(*id), query.clone(), Consistency::Linearizable).await?;
            let (_, State { urls, .. }) = history::decode(&answer)?;
            ensure!(
                addresses.iter().all(|(id, address)| urls.get(id) == Some(&url(address))),
                "a node does not serve etcd's API"
            );
        }
    }
    Ok(())
}

fn url(address: &SocketAddr) -> String {
    format!("http://{address}")
}

/// Prints the lines for scripts on standard output, and the rest on standard error.
fn introduce(folder: &Folder, addresses: &Addresses, nodes: &Processes<'_>, etcd: bool) -> Result<Done> {
    let row = |(&id, address): (&u64, &SocketAddr)| {
        let (pid, log) = (nodes.pid(id).unwrap_or_default(), folder.file(id, "log"));
        [format!("  node {id}"), address.to_string(), format!("process {pid}"), log.display().to_string()]
    };
    let table = output::aligned(&addresses.iter().map(row).collect::<Vec<_>>());
    let (file, program) = (folder.client_file(), as_called());
    output::hint(&format!(
        "The cluster serves. Ctrl-C stops it, and the data stay.\n\n{table}\nIn another terminal:\n\n  \
         export RAFT_CLIENT_CONFIG={}\n  {program} put greeting hello\n  {program} get greeting\n  {program} status\n",
        output::quoted(&file)
    ));
    output::text(&format!("RAFT_CLIENT_CONFIG={}", file.display()))?;
    if etcd {
        let endpoints = addresses.values().map(url).collect::<Vec<_>>().join(",");
        output::text(&format!("ETCD_ENDPOINTS={endpoints}"))?;
    }
    Ok(Done::Ok)
}

/// This program, as the user has called it.
fn as_called() -> String {
    output::quoted(Path::new(&std::env::args_os().next().unwrap_or_else(|| "raft-node".into())))
}

/// The `count` ports after `base`, if they are free.
fn addresses(count: u16, base: u16, with_tcp: bool) -> Result<Addresses> {
    let address = |id: u16| {
        let port = base.checked_add(id).with_context(|| format!("--base-port {base} is too high for {count} nodes"))?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let tcp = if with_tcp { TcpListener::bind(address).map(drop) } else { Ok(()) };
        tcp.and_then(|()| UdpSocket::bind(address)).with_context(|| {
            format!("node {id} cannot listen on {address}\nis another cluster running? --base-port 0 takes free ports")
        })?;
        Ok((id.into(), address))
    };
    (1..=count).map(address).collect()
}

/// Free ports, and a socket on the port before them. That keeps another `raft-node dev` from taking them while a node
/// is down or has yet to start.
fn free_addresses(count: u16, with_tcp: bool) -> Result<(Addresses, UdpSocket)> {
    let reserve = |base| {
        let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, base)).ok()?;
        Some((addresses(count, base, with_tcp).ok()?, reservation))
    };
    let found = (7400..8400).step_by(usize::from(MAX_NODES) + 1).find_map(reserve);
    found.context("no UDP ports are free on 127.0.0.1 from 7400 to 8400: give --base-port")
}
