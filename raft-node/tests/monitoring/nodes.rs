//! Three nodes with metrics ports, and with etcd ports, which have metrics of their own.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;

use xtask_cluster::{Cluster, free_address, free_addresses};

use crate::{PATIENCE, eventually};

/// The longest name that a node can have, with no place to break the line.
pub(crate) fn name(id: u64) -> String {
    if id == 3 { "w".repeat(63) } else { format!("berlin-{id}") }
}

pub(crate) struct Nodes {
    pub(crate) cluster: Cluster,
    pub(crate) ports: BTreeMap<u64, SocketAddr>,
    program: String,
    /// Removed when the processes are gone.
    _dir: tempfile::TempDir,
}

impl Nodes {
    pub(crate) fn start() -> Nodes {
        let program = std::env::var("RAFT_TEST_PROGRAM").unwrap_or_else(|_| env!("CARGO_BIN_EXE_raft-node").into());
        let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(3).unwrap());
        let mut cluster = Cluster::create(dir.path(), program.as_ref(), "test", addresses.clone()).unwrap();
        let free = std::iter::repeat_with(|| free_address().unwrap()).filter(|it| TcpListener::bind(it).is_ok());
        let ports: BTreeMap<_, _> = (1..=3).zip(free).collect();
        for (&id, port) in &ports {
            let more = format!("name = \"{}\"\n[metrics]\nlisten = \"{port}\"\n", name(id));
            let [ca, cert, key] = cluster.certificate(&format!("node-{id}")).map(|file| file.display().to_string());
            let etcd = format!("[etcd]\nlisten = '127.0.0.1:0'\nca = '{ca}'\ncert = '{cert}'\nkey = '{key}'\n");
            cluster.configure(id, &addresses, &(more + &etcd)).unwrap();
            cluster.start(id, &[]).unwrap();
        }
        Nodes { cluster, ports, program, _dir: dir }
    }

    pub(crate) fn put(&self) {
        let mut put = Command::new(&self.program);
        put.args(["put", "key", "value", "--timeout", "2m", "--config"]).arg(self.cluster.dir().join("client.toml"));
        let output = put.output().unwrap();
        assert!(output.status.success(), "{output:?}\n{}", self.cluster.logs());
    }

    /// The whole response, with its head.
    pub(crate) fn get(&self, id: u64, path: &str) -> String {
        let mut stream = eventually(|| TcpStream::connect(self.ports[&id]).map_err(|error| error.to_string()));
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").unwrap();
        std::io::read_to_string(stream).unwrap()
    }

    /// A node that leads and is ready, with its metrics. All nodes must run.
    pub(crate) fn leader(&self) -> (u64, String) {
        let leads = |text: &str| text.contains("\nraft_is_leader 1\n") && text.contains("\nraft_ready 1\n");
        eventually(|| {
            let mut all = self.ports.keys().map(|&id| (id, self.get(id, "/metrics")));
            all.find(|(_, text)| leads(text)).ok_or_else(|| format!("no leader\n{}", self.cluster.logs()))
        })
    }
}
