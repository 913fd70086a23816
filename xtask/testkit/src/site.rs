//! What nodes need before they start: certificates, directories and ports.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_net::TlsIdentity;
use raft_net::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY};
use tempfile::TempDir;

/// The name of the cluster in the certificates of all tests.
pub const CLUSTER: &str = "test";

/// A CA, a temporary directory, and an address for each node id. Dropping it removes the directory.
pub struct Site {
    ca: CertificateAuthority,
    dir: TempDir,
    addresses: Mutex<BTreeMap<NodeId, SocketAddr>>,
}

impl Site {
    /// A site with a CA of its own.
    pub fn new() -> Site {
        Site::with_ca(CertificateAuthority::generate(DEFAULT_VALIDITY).expect("a CA"))
    }

    /// A site with this CA.
    pub fn with_ca(ca: CertificateAuthority) -> Site {
        Site { ca, dir: tempfile::tempdir().expect("a temporary directory"), addresses: Mutex::default() }
    }

    /// The CA, for certificates with another name or validity.
    pub fn ca(&self) -> &CertificateAuthority {
        &self.ca
    }

    /// The identity that presents `own`, and trusts the site's CA.
    pub fn tls(&self, own: &Credentials) -> TlsIdentity {
        TlsIdentity::from_pem(&self.ca.credentials().cert_pem, &own.cert_pem, &own.key_pem).expect("a valid identity")
    }

    /// A new identity for a node of [`CLUSTER`].
    pub fn node_tls(&self, id: NodeId) -> TlsIdentity {
        self.tls(&self.ca.issue_node(CLUSTER, id, DEFAULT_VALIDITY).expect("a certificate"))
    }

    /// A new identity for a client of [`CLUSTER`].
    pub fn client_tls(&self, name: &str) -> TlsIdentity {
        self.tls(&self.ca.issue_client(CLUSTER, name, DEFAULT_VALIDITY).expect("a certificate"))
    }

    /// The temporary directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// A node's data directory, which is not created here.
    pub fn data_dir(&self, id: NodeId) -> PathBuf {
        self.dir().join(format!("node-{id}.data"))
    }

    /// A node's address: the same at each call.
    pub fn address(&self, id: NodeId) -> SocketAddr {
        *self.addresses.lock().entry(id).or_insert_with(free_address)
    }

    /// Gives a node a new address, and returns it.
    pub fn relocate(&self, id: NodeId) -> SocketAddr {
        self.addresses.lock().remove(&id);
        self.address(id)
    }

    /// The addresses of these nodes, in the form that builders and clients take.
    pub fn peers(&self, ids: impl IntoIterator<Item = NodeId>) -> BTreeMap<NodeId, String> {
        ids.into_iter().map(|id| (id, self.address(id).to_string())).collect()
    }
}

impl Default for Site {
    fn default() -> Site {
        Site::new()
    }
}

/// An address on loopback whose port is free for UDP and TCP, and that no other test gets.
pub fn free_address() -> SocketAddr {
    xtask_cluster::free_tcp_address().expect("a free port")
}
