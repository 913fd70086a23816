//! Processes of the example, with the folders that `raft-node init` writes.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use raft_node::{RemoteOptions, ShardId, service};
use testkit::{Exited, Process, Run as _, Shell, TIMEOUT, eventually, free_address, program_path};
use xtask_cluster::leashed;

use super::app::{Account, Client, Query, SHARDS};

/// The example's program: `RAFT_TEST_LEDGER`, or the one that cargo builds together with all tests.
fn ledger_path() -> PathBuf {
    let built = || program_path().with_file_name("examples").join("ledger");
    let path = std::env::var_os("RAFT_TEST_LEDGER").map_or_else(built, PathBuf::from);
    assert!(path.exists(), "first run `cargo build --example ledger --features sqlite`");
    path
}

/// The files are in `out`: `node-ID`, `ca`, and the clients `client`, which administers, `web` and `mirror`.
pub(super) struct Deployment {
    pub(super) nodes: BTreeMap<u64, Process>,
    pub(super) metrics: BTreeMap<u64, SocketAddr>,
    pub(super) shell: Shell,
}

impl Deployment {
    /// Writes the folders of `count` nodes and of the clients.
    pub(super) fn prepare(count: u64) -> Deployment {
        let shell = Shell::new();
        shell.init(count);
        for name in ["web", "mirror"] {
            let line = format!("init client {name} --ca out/ca --like out/client/client.toml --out out/{name}");
            shell.run(&line).assert_code(0);
        }
        Deployment { nodes: BTreeMap::new(), metrics: BTreeMap::new(), shell }
    }

    /// Starts three nodes, which wait for a cluster.
    pub(super) fn start() -> Deployment {
        let mut deployment = Deployment::prepare(3);
        (1..=3).for_each(|id| deployment.start_node(id));
        deployment
    }

    /// Starts a further node, which waits to be added. Returns its address.
    pub(super) fn start_spare(&mut self, id: u64) -> SocketAddr {
        let address = free_address();
        let like = "--ca out/ca --like out/node-1/node.toml";
        // The port for metrics would move as far as the node's own port, and might leave the range of ports.
        self.set_metrics(1, None);
        self.shell.run(&format!("init node {id}={address} {like} --out out/node-{id}")).assert_code(0);
        self.start_node(id);
        address
    }

    pub(super) fn start_node(&mut self, id: u64) {
        let metrics = *self.metrics.entry(id).or_insert_with(free_address);
        self.set_metrics(id, Some(metrics));
        self.nodes.insert(id, self.ledger(&format!("node out/node-{id}/node.toml")).start());
    }

    fn set_metrics(&self, id: u64, address: Option<SocketAddr>) {
        let file = self.shell.path(&format!("out/node-{id}/node.toml"));
        let mut settings: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
        let listen = address.map(|address| ("listen".to_owned(), toml::Value::from(address.to_string())));
        settings.insert("metrics".to_owned(), toml::Table::from_iter(listen).into());
        fs::write(file, settings.to_string()).unwrap();
    }

    /// A command of the example.
    pub(super) fn ledger(&self, line: &str) -> Command {
        let mut command = leashed(ledger_path());
        command.current_dir(self.shell.dir()).args(line.split_whitespace());
        command
    }

    /// Runs a command of `raft-node` with the file of the `client`.
    pub(super) async fn run_as(&self, client: &str, line: &str) -> Exited {
        let line = format!("RAFT_CLIENT_CONFIG=out/{client}/client.toml {line} --timeout {}", TIMEOUT.as_secs());
        self.shell.command(&line).run_async().await
    }

    /// Runs a command of `raft-node` as the administrator. It must succeed.
    pub(super) async fn administer(&self, line: &str) -> Exited {
        self.run_as("client", line).await.assert_code(0)
    }

    pub(super) async fn connect(&self, client: &str) -> Client {
        let options = RemoteOptions::default().shard_count(SHARDS).timeout(TIMEOUT);
        service::connect(self.shell.path(&format!("out/{client}/client.toml")), options).await.unwrap()
    }

    /// The accounts of all shards, in order.
    pub(super) async fn accounts(&self) -> Vec<Account> {
        let client = self.connect("mirror").await;
        let mut accounts = Vec::new();
        for shard in (0..SHARDS).map(ShardId) {
            accounts.extend(client.shard(shard).query(Query::WholeShard).await.unwrap());
        }
        accounts.sort();
        accounts
    }

    /// Waits until no node has a trouble, and all copies are equal.
    pub(super) async fn becomes_sound(&self) {
        for line in ["status", "shards verify"] {
            eventually(line, async || self.run_as("client", line).await.says(0, "")).await;
        }
    }
}
