//! Nodes that serve etcd's API: in native mode with the section `[etcd]`, or in etcd mode with etcd's flags.
//!
//! The methods that start a process first kill the one that the node has.

use std::fs::File;
use std::net::SocketAddr;
use std::process::Command;

use raft_core::NodeId;

use crate::etcd::{Api, Member, STEADY, User, initial};
use crate::{Cluster, free_address};

/// Native mode. A node serves etcd's API at the TCP port that has the number of its UDP port.
impl Cluster {
    /// As [`Cluster::prepare`], with the default log engine, so that a test can write the section `[storage]`.
    pub fn prepare_for_etcd(count: u64) -> Cluster {
        let cluster = Cluster::prepare(count, "");
        cluster.ids().into_iter().for_each(|id| cluster.rewrite_config(id, ""));
        cluster
    }

    /// Starts `count` nodes as [`Cluster::spawn_with_etcd`] does, and waits until all serve.
    pub async fn start_with_etcd(count: u64, more: &str) -> Cluster {
        let mut cluster = Cluster::prepare_for_etcd(count);
        for id in cluster.ids() {
            cluster.spawn_with_etcd(id, more);
        }
        for id in cluster.ids() {
            cluster.api(id).ready().await;
        }
        cluster
    }

    /// As [`Cluster::start_with_etcd`], with [`STEADY`] and the users of [`User::secure`]. Returns root at node 1.
    pub async fn start_with_users(count: u64, more: &str) -> (Cluster, User) {
        let cluster = Cluster::start_with_etcd(count, &format!("{more}{STEADY}")).await;
        let root = User::secure(cluster.etcd_address(NodeId(1))).await;
        (cluster, root)
    }

    /// Starts a node with `[etcd]`. `more` has further keys of that section, then further sections.
    pub fn spawn_with_etcd(&mut self, id: NodeId, more: &str) {
        self.spawn_with_config(id, &format!("{}{more}", self.etcd_section(id)));
    }

    /// Starts a node after [`Cluster::rewrite_config`].
    pub fn spawn_with_config(&mut self, id: NodeId, more: &str) {
        self.nodes.kill(id.0).expect("it can be killed");
        self.rewrite_config(id, more);
        self.spawn(id);
    }

    /// Writes a node's configuration file anew. `more` has further keys of `[node]`, then further sections.
    pub fn rewrite_config(&self, id: NodeId, more: &str) {
        self.nodes.configure(id.0, &self.nodes.addresses, more).expect("writable");
    }

    /// Gives an address and a certificate to a further node, whose id the cluster has chosen.
    pub fn prepare_node(&mut self, id: NodeId, address: SocketAddr) {
        self.run(&format!("cert node --ca certs --id {id} --out certs")).assert_code(0);
        self.nodes.addresses.insert(id.0, address);
    }

    /// The section `[etcd]` for a node without TLS.
    pub fn etcd_section(&self, id: NodeId) -> String {
        format!("[etcd]\nlisten = \"{}\"\ninsecure = true\n", self.etcd_address(id))
    }

    /// Where a node serves etcd's API.
    pub fn etcd_address(&self, id: NodeId) -> SocketAddr {
        self.nodes.addresses[&id.0]
    }

    /// A gRPC client of a node, with a connection of its own.
    pub fn api(&self, id: NodeId) -> Api {
        Api::new(self.etcd_address(id))
    }
}

/// etcd mode. [`Member::node`] is the id for [`Cluster::kill`], [`Cluster::log`] and the like.
impl Cluster {
    /// Chooses names and addresses for up to five members, but starts nothing.
    pub fn prepare_members<const N: usize>() -> (Cluster, [Member; N]) {
        let cluster = Cluster::prepare_for_etcd(N as u64);
        let members = std::array::from_fn(|at| Member {
            node: NodeId(at as u64 + 1),
            name: ["m1", "m2", "m3", "m4", "m5"][at],
            client: free_address(),
            peer: free_address(),
            metrics: free_address(),
            scheme: "http",
        });
        (cluster, members)
    }

    /// Bootstraps a cluster of these members, and waits until all are ready.
    pub async fn start_members(&mut self, members: &[Member]) {
        for &member in members {
            self.spawn_member(member, &initial(members));
        }
        for member in members {
            member.ready().await;
        }
    }

    /// Starts a member with [`Member::flags`], and waits until it is ready.
    pub async fn start_member(&mut self, member: Member, more: &str) {
        self.spawn_member(member, more);
        member.ready().await;
    }

    /// As [`Cluster::start_member`], without waiting.
    pub fn spawn_member(&mut self, member: Member, more: &str) {
        self.spawn_command(member.node, &mut member.command(self, more));
    }

    /// Starts any command as the process of a node. Both of its streams go to the node's log, which starts empty.
    pub fn spawn_command(&mut self, id: NodeId, command: &mut Command) {
        self.nodes.kill(id.0).expect("it can be killed");
        let log = File::create(self.file(id, "log")).expect("a log file");
        command.stdout(log.try_clone().expect("a file descriptor")).stderr(log);
        self.nodes.spawn(id.0, command).expect("it starts");
    }
}
