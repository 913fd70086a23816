//! Nodes whose certificates name hosts, and no node or cluster. No I/O on the network.
//!
//! Such certificates come from other tools, which sign clients with the same authority, put all hosts into each
//! certificate, or share one. So a node that dials first sends a [`Statement`] of who it is. It is believed if:
//!
//! 1. The authority has signed its certificate for server use and for client use, and for its host. For a peer that is
//!    the host of the peer's address here, whatever it states.
//! 2. It sends from an IP address that the certificate names, or that its host or another name in the certificate
//!    resolves to.
//!
//! The node that dials checks the first rule, too. With a [secret](TlsIdentity::from_secret) in place of certificates,
//! every node has the same authority and name, and the second rule is off.
//!
//! A node has this kind of identity or the other, and takes only connections of its own kind.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use raft_core::NodeId;
use ring::hmac;
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};

use crate::text::harmless;
use crate::tls::explain::malformed;
pub(crate) use crate::tls::filter::dns_names;
pub use crate::tls::filter::{Excluded, Restrictions};
use crate::tls::filter::{Filter, names};
use crate::tls::identity::{TlsError, TlsIdentity, read};
use crate::tls::names::CertifiedName;
use crate::tls::pem::Source;
use crate::tls::pki::{self, PkiError};

/// The name in every certificate that comes from a secret.
const SHARED_NAME: &str = "peer.raft.internal";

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
    /// For both directions.
    pub restrictions: Restrictions,
    /// Whether the second rule applies.
    pub checks_source: bool,
}

impl HostFiles {
    /// With both rules, and no restrictions.
    pub fn new(ca: PathBuf, cert: PathBuf, key: PathBuf) -> Self {
        HostFiles { ca, cert, key, restrictions: Restrictions::default(), checks_source: true }
    }
}

/// What an identity of this kind has beside its certificates.
#[derive(Debug)]
pub(crate) struct Hosts {
    pub(crate) holder: Holder,
    pub(crate) filter: Filter,
    pub(crate) checks_source: bool,
    is_from_secret: bool,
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

/// Whether the certificate that begins `chain` names this IP address.
pub(crate) fn covers(chain: &[CertificateDer<'_>], ip: IpAddr) -> bool {
    chain.first().is_some_and(|own| names(own, &ip.to_string()))
}

impl TlsIdentity {
    /// Loads an identity whose certificate names hosts.
    ///
    /// # Errors
    /// As for [`load`](Self::load). A certificate that lacks the holder's host is [no error](Self::names_own_host).
    #[doc(hidden)]
    pub fn of_hosts(holder: Holder, files: &HostFiles) -> Result<Self, TlsError> {
        let filter = Filter::load(&files.restrictions)?;
        let hosts = Hosts { holder, filter, checks_source: files.checks_source, is_from_secret: false };
        Self::with_hosts(&read(&files.ca)?, &read(&files.cert)?, &read(&files.key)?, hosts)
    }

    /// Derives an authority from a secret that all nodes share, and has it sign a new certificate. Whoever connects is
    /// shown that, and can try out secrets on it. So the secret must be long and random.
    ///
    /// With a `former` secret too, the node trusts the nodes that have either secret, and is trusted by them.
    ///
    /// # Errors
    /// No certificate can be made.
    #[doc(hidden)]
    pub fn from_secret(holder: Holder, secret: &str, former: Option<&str>) -> Result<Self, PkiError> {
        let seed = |secret: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), b"raft-node peer authority 1")
        };
        let seeds: Vec<_> = [secret].into_iter().chain(former).map(seed).collect();
        let (ca, own) = pki::derive(&seeds, SHARED_NAME)?;
        let [ca, cert, key] = [&ca, &own.cert_pem, &own.key_pem].map(|text| Source::in_memory(text));
        let hosts = Hosts { holder, filter: Filter::default(), checks_source: false, is_from_secret: true };
        Ok(Self::with_hosts(&ca, &cert, &key, hosts)?)
    }

    fn with_hosts(ca: &Source, cert: &Source, key: &Source, hosts: Hosts) -> Result<Self, TlsError> {
        let name = CertifiedName::node(&hosts.holder.cluster, hosts.holder.node);
        Self::new(ca, cert, key, Some((name, hosts)))
    }

    /// Whether its certificate names hosts, or comes from a secret.
    #[doc(hidden)]
    pub fn names_hosts(&self) -> bool {
        self.hosts().is_some()
    }

    /// `false` if peers would refuse the certificate, because it lacks the holder's host.
    #[doc(hidden)]
    pub fn names_own_host(&self) -> bool {
        self.hosts().is_none_or(|hosts| hosts.is_for(self.chain(), &hosts.holder.address))
    }

    /// The first rule and the restrictions, for the `chain` of a node at `address`. In the error, that is "it".
    pub(crate) fn check_host(&self, hosts: &Hosts, chain: &[CertificateDer<'_>], address: &str) -> Result<(), String> {
        self.verify_both_uses(chain, UnixTime::now()).map_err(|error| match error {
            rustls::Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
            ) => "its certificate lacks serverAuth or clientAuth, and a peer needs both".to_owned(),
            rustls::Error::InvalidCertificate(error) => {
                format!("its certificate cannot be used: {}", malformed(&error))
            }
            error => format!("TLS: {error}"),
        })?;
        if !hosts.is_for(chain, address) {
            return Err(format!("its certificate does not name its host, {}", harmless(host_of(address))));
        }
        hosts.filter.check(chain).map_err(|excluded| excluded.to_string())
    }
}
