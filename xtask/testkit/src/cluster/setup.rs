//! Clusters that are set up as a user does it: with `raft-node init` or `raft-node dev`.

use std::fs;
use std::path::PathBuf;

use xtask_cluster::Description;

use crate::{Process, Shell, eventually_blocking, free_address};

impl Shell {
    /// Runs `init` for `count` nodes of the cluster `prod`, into the directory `out`. Returns the nodes' ports.
    pub fn init(&self, count: u64) -> Vec<u16> {
        let ports: Vec<u16> = (0..count).map(|_| free_address().port()).collect();
        let nodes: Vec<_> = ports.iter().zip(1..).map(|(port, id)| format!("--node {id}=127.0.0.1:{port}")).collect();
        self.run(&format!("init --cluster prod --out out {}", nodes.join(" "))).assert_says(0, "out/node-1");
        ports
    }

    /// Starts a line that runs a node, and blocks until the node has started. It may still wait for its cluster.
    #[track_caller]
    pub fn serve(&self, line: &str) -> Process {
        let node = self.start(line);
        eventually_blocking("the node has started", || node.output().contains("node started"));
        node
    }

    /// Repeats a client command with a short timeout, until it prints `words`.
    #[track_caller]
    pub fn eventually_says(&self, line: &str, words: &str) {
        eventually_blocking(words, || {
            let outcome = self.run(&format!("{line} --timeout 1s"));
            outcome.text().contains(words).ok_or(outcome)
        });
    }

    /// Starts `dev` in the directory `demo`, and waits until the cluster serves.
    pub async fn dev(&self, flags: &str) -> Dev {
        let process = self.start(&format!("dev --dir demo {flags}"));
        let variable = format!("RAFT_CLIENT_CONFIG={}", process.prints("\nRAFT_CLIENT_CONFIG=").await);
        let description = fs::read(self.path("demo/cluster.json")).expect("`dev` describes its cluster");
        let description: Description = serde_json::from_slice(&description).expect("a description");
        let nodes = description.nodes.iter().map(|node| node.pid.expect("the node runs")).collect();
        Dev { process, variable, nodes }
    }
}

/// A running `raft-node dev`.
pub struct Dev {
    /// The command itself.
    pub process: Process,
    /// The variable for clients that it has printed, as `NAME=value`.
    pub variable: String,
    /// The process ids of its nodes.
    pub nodes: Vec<u32>,
}

impl Dev {
    /// Whether all nodes have exited. A process whose parent was killed may stay a zombie.
    pub fn nodes_are_gone(&self) -> bool {
        self.nodes.iter().all(|pid| {
            let process = PathBuf::from(format!("/proc/{pid}"));
            let is_zombie = fs::read_to_string(process.join("stat")).unwrap_or_default().contains(") Z ");
            fs::read_dir(process.join("task")).map_or(true, |threads| is_zombie && threads.count() <= 1)
        })
    }
}
