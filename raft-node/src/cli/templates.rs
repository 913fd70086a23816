//! The configuration files that `raft-node init` and `raft-node dev` write.

use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Name of the client whose certificate is made.
pub(super) const CLIENT: &str = raft_node::client::protocol::DEFAULT_ADMINISTRATOR;

/// A cluster, with names and addresses that have been checked, so that they need no escapes.
pub(super) struct Templates<'a> {
    pub(super) cluster: &'a str,
    pub(super) nodes: &'a BTreeMap<u64, String>,
    /// What stands before the name of a certificate's file: nothing, or a folder with its `/`.
    pub(super) certificates: &'a str,
}

impl Templates<'_> {
    /// A node's file. `more` follows the keys of `[node]`. The last section is `[tls]`.
    pub(super) fn node(&self, id: u64, data_dir: &str, listen: SocketAddr, more: &str) -> String {
        let (cluster, peers, tls) = (self.cluster, self.addresses(), self.tls(&format!("node-{id}")));
        format!(
            "[node]\nid = {id}\ncluster = \"{cluster}\"\ndata_dir = \"{data_dir}\"\nlisten = \"{listen}\"\n{more}\n\
             [peers]\n{peers}\n{tls}"
        )
    }

    /// The section `[etcd]` of a node's file. `more` are its other keys.
    pub(super) fn etcd(listen: SocketAddr, more: &str) -> String {
        format!("\n[etcd]\nlisten = \"{listen}\"\n{more}")
    }

    /// The section `[metrics]` of a node's file.
    pub(super) fn metrics(listen: SocketAddr) -> String {
        let note =
            "# The status page, /metrics and the probes. The port has no login, so only this machine reaches it.";
        format!("\n[metrics]\n{note}\nlisten = \"{listen}\"\n")
    }

    /// The client's file.
    pub(super) fn client(&self) -> String {
        let (cluster, nodes, tls) = (self.cluster, self.addresses(), self.tls(&format!("client-{CLIENT}")));
        format!("cluster = \"{cluster}\"\n\n[nodes]\n{nodes}\n{tls}")
    }

    fn addresses(&self) -> String {
        self.nodes.iter().map(|(id, address)| format!("{id} = \"{address}\"\n")).collect::<Vec<_>>().concat()
    }

    fn tls(&self, owner: &str) -> String {
        let folder = self.certificates;
        format!("[tls]\nca = \"{folder}ca.pem\"\ncert = \"{folder}{owner}.pem\"\nkey = \"{folder}{owner}.key\"\n")
    }
}
