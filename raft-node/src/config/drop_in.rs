//! The settings that only etcd's flags can make. They serve the program, and are no part of the library's interface.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

use raft_net::TlsIdentity;
use raft_net::hosts::{Holder, HostFiles, SecretPeers};
use raft_net::pki::PkiError;
use raft_node_etcd::settings::Listen;
use serde::{Deserialize, Serialize};

/// The variable with the secret of peers that have no certificates. With `_FILE` behind it, it names a file.
pub const PEER_SECRET: &str = "RAFT_NODE_PEER_SECRET";
/// The same for the secret that other members may still have.
pub const FORMER_PEER_SECRET: &str = "RAFT_NODE_PEER_SECRET_FORMER";

/// A node that is started in place of etcd. Its id and its cluster follow from this and from its data directory.
#[derive(Clone, Debug)]
pub struct DropIn {
    /// As it was given. Not empty.
    pub name: String,
    /// As the flags have them, until the data directory has been read.
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    /// All addresses at which it listens for peers. They may overlap.
    pub peer_listeners: Vec<SocketAddr>,
    /// `host:port` of its first peer URL.
    pub address: String,
    /// The same for the other members at its first start; or why these are not known, which matters only then.
    pub initial_peers: Result<Vec<String>, String>,
    /// The names in `--initial-cluster`, by address. There are none if that flag is not given.
    pub initial_names: BTreeMap<String, String>,
    pub token: String,
    /// Whether its first start joins a running cluster.
    pub joins: bool,
    /// Whether it is to go on as the only member.
    pub forces_new_cluster: bool,
    /// Whether it does that although other members cannot be asked.
    pub assumes_lost: bool,
    /// Whether etcd's data are converted even if they have keys of the API v2, which stay behind.
    pub leaves_out_v2_keys: bool,
    /// Whether its first start has begun a cluster without data and without others. That may be after the loss of its disk.
    pub has_begun_alone: bool,
    pub peer_trust: PeerTrust,
    /// As the flags have them. They may be out of date after the first start.
    pub initial_schemes: PeerSchemes,
    pub metrics: Vec<Listen>,
    /// All but so many revisions are compacted.
    pub kept_revisions: Option<i64>,
}

/// How peers recognise each other.
#[derive(Clone, Debug)]
pub enum PeerTrust {
    Certificates(HostFiles),
    Secret(Secret),
    /// The secret counts only for the members whose peer URL has http.
    Both {
        files: HostFiles,
        secret: Secret,
        /// Whether this node listens at an https URL.
        has_tls: bool,
    },
    /// There can be no peers.
    Nobody,
}

/// The schemes of the members' first peer URLs. These bytes lie on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerSchemes {
    /// `host:port` of the other members that have http.
    pub http: BTreeSet<String>,
    /// Whether any member has https, this one included.
    pub has_https: bool,
    /// The peer URLs of this member.
    pub own_urls: Vec<String>,
}

#[derive(Clone)]
pub struct Secret {
    pub present: String,
    pub former: Option<String>,
}

impl Secret {
    fn identity(&self, holder: Holder) -> Result<TlsIdentity, PkiError> {
        TlsIdentity::from_secret(holder, &self.present, self.former.as_deref())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("(hidden)")
    }
}

impl PeerTrust {
    /// Like [`load`](Self::load), but a node that listens at http does without files that it cannot use.
    pub fn identity(&self, holder: Holder, schemes: &PeerSchemes) -> Result<TlsIdentity, PkiError> {
        let loaded = match (self.load(holder.clone()), self) {
            (Err(_), PeerTrust::Both { secret, has_tls: false, .. }) => secret.identity(holder),
            (loaded, _) => loaded,
        };
        Ok(loaded?.with_secret_peers(self.secret_peers(schemes)))
    }

    /// Beside certificates, no peer may show the secret to this identity yet.
    pub fn load(&self, holder: Holder) -> Result<TlsIdentity, PkiError> {
        match self {
            PeerTrust::Certificates(files) => Ok(TlsIdentity::of_hosts(holder, files)?),
            PeerTrust::Secret(secret) => secret.identity(holder),
            PeerTrust::Both { files, secret, has_tls } => {
                let from_files = TlsIdentity::of_hosts(holder.clone(), files)?;
                let from_secret = secret.identity(holder)?;
                // A node that listens at http stays healthy when its certificate expires.
                Ok(if *has_tls { from_files.beside(from_secret) } else { from_secret.beside(from_files) })
            }
            PeerTrust::Nobody => TlsIdentity::from_secret(holder, &format!("{:x?}", rand::random::<[u128; 2]>()), None),
        }
    }

    /// The peers that may show the secret. As long as everything is http, the files restrict nobody.
    pub fn secret_peers(&self, schemes: &PeerSchemes) -> SecretPeers {
        match self {
            PeerTrust::Both { has_tls, .. } if *has_tls || schemes.has_https => SecretPeers::At(schemes.http.clone()),
            _ => SecretPeers::Any,
        }
    }

    /// What to set, if there can be no peers.
    pub fn check(&self) -> Result<(), String> {
        match self {
            PeerTrust::Nobody => Err(format!(
                "peers always use TLS: give all members the same {PEER_SECRET} (`openssl rand -hex 32`), or https \
                 peer URLs with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file"
            )),
            PeerTrust::Certificates(_) | PeerTrust::Secret(_) | PeerTrust::Both { .. } => Ok(()),
        }
    }
}

impl DropIn {
    /// This node as a member of `cluster`, if its peers find it at `listen`.
    pub fn holder(&self, cluster: &str, id: raft_core::NodeId, listen: SocketAddr) -> Holder {
        let mut holder = Holder::new(cluster.to_owned(), id, self.address.clone());
        holder.source = Some(listen.ip()).filter(|ip| !ip.is_unspecified());
        holder
    }
}
