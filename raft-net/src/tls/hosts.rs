//! Nodes whose certificates name hosts, and no node or cluster. No I/O on the network.
//!
//! Such certificates come from other tools, which sign clients with the same authority, put all hosts into each
//! certificate, or share one. So a node that dials first sends a [`Statement`] of who it is. It is believed if:
//!
//! 1. The authority has signed its certificate for server use and for client use, and for its host. For a peer that is
//!    the host of the peer's address here, whatever it states. A node may have one certificate for each
//!    use, and then that for server use must name the host.
//! 2. It sends from an IP address that the certificate names, or that its host or another name in the certificate
//!    resolves to.
//!
//! The node that dials checks the first rule, too. With a [secret](TlsIdentity::from_secret) in place of certificates,
//! every node has the same authority and name, and the second rule is off. A node may have
//! both.
//!
//! A node has this kind of identity or the other, and takes only connections of its own kind.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::hmac;
use raft_core::NodeId;
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};

use crate::text::harmless;
use crate::tls::explain::malformed;
pub use crate::tls::filter::{Excluded, Restrictions};
use crate::tls::filter::{dns_names, names};
use crate::tls::identity::{TlsError, TlsIdentity, read};
pub use crate::tls::mixed::SecretPeers;
use crate::tls::pair::{Binding, Proof, Shown, Use};
use crate::tls::pem::Source;
use crate::tls::pki::{self, PkiError};

/// The name in every certificate that comes from a secret.
pub(super) const SHARED_NAME: &str = "peer.raft.internal";
/// Why a node is refused that is not among the [`SecretPeers`].
pub(crate) const SECRET_REFUSED: &str = "it shows the secret, which counts only for members whose peer URL has http://";

/// Who a node says that it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Statement {
    /// The name of its cluster.
    pub cluster: String,
    /// Its id.
    pub node: NodeId,
    /// Where it is reached: `host:port`.
    pub address: String,
    /// The node that it means to reach. `None` asks for the other end's statement, and for nothing else.
    pub to: Option<NodeId>,
}

/// Is told of a caller that passes both rules but belongs to another cluster. Returns why the two may differ.
pub type OtherCluster = Arc<dyn Fn(&Statement) -> String + Send + Sync>;

/// The node that is to have the identity.
#[derive(Clone)]
#[non_exhaustive]
pub struct Holder {
    /// The name of its cluster.
    pub cluster: String,
    /// Its id.
    pub node: NodeId,
    /// Where it is reached: `host:port`.
    pub address: String,
    /// The address that it listens at, if that is one. It forwards requests from there, too, for the second rule.
    pub source: Option<IpAddr>,
    /// See [`OtherCluster`].
    pub other_cluster: Option<OtherCluster>,
}

impl Holder {
    /// With neither of the optional fields.
    pub fn new(cluster: String, node: NodeId, address: String) -> Self {
        Holder { cluster, node, address, source: None, other_cluster: None }
    }
}

impl fmt::Debug for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of {} at {}", self.node, self.cluster, self.address)
    }
}

/// A certificate that names hosts, and what is demanded of those of the peers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HostFiles {
    /// The authority of the peers.
    pub ca: PathBuf,
    /// This node's certificate.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// Another certificate and its key, which the node shows when it dials.
    pub client: Option<(PathBuf, PathBuf)>,
    /// For both directions.
    pub restrictions: Restrictions,
    /// Whether the second rule applies.
    pub checks_source: bool,
}

impl HostFiles {
    /// With both rules, and no restrictions.
    pub fn new(ca: PathBuf, cert: PathBuf, key: PathBuf) -> Self {
        HostFiles { ca, cert, key, client: None, restrictions: Restrictions::default(), checks_source: true }
    }
}

/// What an identity of this kind has beside its certificates.
#[derive(Debug)]
pub(crate) struct Hosts {
    pub(crate) holder: Holder,
    restrictions: Restrictions,
    pub(crate) checks_source: bool,
    pub(super) is_from_secret: bool,
}

impl Hosts {
    /// The name that the certificate of a node at this address must have.
    pub(crate) fn name_for<'a>(&self, address: &'a str) -> &'a str {
        if self.is_from_secret { SHARED_NAME } else { host_of(address) }
    }

    /// Whether the certificate that begins `chain` has that name.
    pub(crate) fn is_for(&self, chain: &[CertificateDer<'_>], address: &str) -> bool {
        chain.first().is_some_and(|own| names(own, self.name_for(address)))
    }

    pub(crate) fn statement(&self, to: Option<NodeId>) -> Statement {
        let Holder { cluster, node, address, .. } = self.holder.clone();
        Statement { cluster, node, address, to }
    }
}

/// Without the port, brackets and zone.
pub(crate) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host.split_once('%').map_or(host, |(ip, _)| ip)
}

/// Whether a certificate of the other end names this IP address.
pub(crate) fn covers(shown: &Shown, ip: IpAddr) -> bool {
    shown.chains().filter_map(<[_]>::first).any(|own| names(own, &ip.to_string()))
}

/// The host names and wildcards in the certificates of the other end, each once.
pub(crate) fn names_in(shown: &Shown) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let all = shown.chains().filter_map(<[_]>::first).flat_map(dns_names);
    all.filter(|name| seen.insert(name.clone())).collect()
}

impl TlsIdentity {
    /// Loads an identity whose certificate names hosts.
    ///
    /// # Errors
    /// As for [`load`](Self::load). A certificate that lacks the holder's host is [no error](Self::names_own_host).
    pub fn of_hosts(holder: Holder, files: &HostFiles) -> Result<Self, TlsError> {
        let revoked = files.restrictions.load_list()?;
        let restrictions = files.restrictions.clone();
        let hosts = Arc::new(Hosts { holder, restrictions, checks_source: files.checks_source, is_from_secret: false });
        let ca = read(&files.ca)?;
        let load = |cert: &Path, key: &Path| Self::unchecked(&ca, &read(cert)?, &read(key)?, Some(hosts.clone()));
        let own = load(&files.cert, &files.key)?.revoking(revoked);
        match &files.client {
            Some((cert, key)) => own.dialling_as(load(cert, key)?).checked(),
            None => own.checked(),
        }
    }

    /// Derives an authority from a secret that all nodes share, and has it sign a new certificate. Whoever connects is
    /// shown that, and can try out secrets on it. So the secret must be long and random.
    ///
    /// With a `former` secret too, the node trusts the nodes that have either secret, and is trusted by them.
    ///
    /// # Errors
    /// No certificate can be made.
    pub fn from_secret(holder: Holder, secret: &str, former: Option<&str>) -> Result<Self, PkiError> {
        let seed = |secret: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), b"raft-node peer authority 1")
        };
        let seeds: Vec<_> = [secret].into_iter().chain(former).map(seed).collect();
        let (ca, own) = pki::derive(&seeds, SHARED_NAME)?;
        let [ca, cert, key] = [&ca, &own.cert_pem, &own.key_pem].map(|text| Source::in_memory(text));
        let hosts = Hosts { holder, restrictions: Restrictions::default(), checks_source: false, is_from_secret: true };
        Ok(Self::unchecked(&ca, &cert, &key, Some(Arc::new(hosts)))?.checked()?)
    }

    /// Whether its certificate names hosts, or comes from a secret.
    pub fn names_hosts(&self) -> bool {
        self.hosts().is_some()
    }

    /// `false` if peers would refuse the certificate, because it lacks the holder's host.
    pub fn names_own_host(&self) -> bool {
        self.hosts().is_none_or(|hosts| hosts.is_for(self.chain(), &hosts.holder.address))
    }

    /// What applies to an end that has `shown` these certificates.
    pub(crate) fn hosts_for(&self, shown: &Shown) -> Option<&Hosts> {
        self.kind_for(&shown.for_server).hosts()
    }

    /// What this node sends when it has dialled, if the certificate in its handshake does not pass the first rule alone.
    pub(crate) fn proof_of_server_use(&self, binding: &Binding) -> Option<Proof> {
        let (hosts, shown) = (self.hosts()?, self.used_as(Use::Client).chain());
        let is_enough = !Use::Server.is_missing_in(shown) && hosts.is_for(shown, &hosts.holder.address);
        if is_enough || shown == self.chain() {
            return None;
        }
        self.prove(Use::Server, binding)
    }

    /// What this node sends when it was dialled, if the certificate in its handshake is not for client use.
    pub(crate) fn proof_of_client_use(&self, binding: &Binding) -> Option<Proof> {
        if !Use::Client.is_missing_in(self.chain()) {
            return None;
        }
        self.prove(Use::Client, binding)
    }

    fn verify_both_uses(&self, shown: &Shown) -> Result<(), rustls::Error> {
        self.verify(&shown.for_client, Use::Client, UnixTime::now())?;
        self.verify(&shown.for_server, Use::Server, UnixTime::now())
    }

    /// The first rule and the restrictions, for a node at `address`. In the error, that node is "it".
    pub(crate) fn check_host(&self, shown: &Shown, address: &str) -> Result<(), String> {
        if self.refuses_secret(shown, address) {
            return Err(SECRET_REFUSED.to_owned());
        }
        let kind = self.kind_for(&shown.for_server);
        let hosts = kind.hosts().ok_or("this node's certificate names no hosts")?;
        kind.verify_both_uses(shown).map_err(|error| match error {
            rustls::Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
            ) => "its certificate lacks serverAuth or clientAuth, and a peer needs both".to_owned(),
            rustls::Error::InvalidCertificate(error) => {
                format!("its certificate cannot be used: {}", malformed(&error))
            }
            error => format!("TLS: {error}"),
        })?;
        if !hosts.is_for(&shown.for_server, address) {
            return Err(format!("its certificate does not name its host, {}", harmless(host_of(address))));
        }
        if self.revokes(shown) {
            return Err(Excluded::Revoked.to_string());
        }
        shown
            .chains()
            .try_for_each(|chain| hosts.restrictions.check_names(chain))
            .map_err(|excluded| excluded.to_string())
    }
}
