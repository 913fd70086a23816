//! A node that has both certificates and a secret, while its cluster changes from one to the other.
//!
//! Each connection uses one of the two, at both ends. The node that dials chooses by the name that it asks for in the
//! handshake. The handshake lets both kinds of callers through, and [`check_host`](TlsIdentity::check_host) then judges
//! each by the authority of its kind alone.

use std::collections::BTreeSet;
use std::sync::Arc;

use quinn::ConnectError;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::crypto::{ClientConfig, Session};
use quinn_proto::transport_parameters::TransportParameters;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::tls::filter::dns_names;
use crate::tls::hosts::SHARED_NAME;
use crate::tls::identity::TlsIdentity;
use crate::tls::pair::Shown;

/// The peers that may show the secret, in whichever direction the connection is made.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SecretPeers {
    /// Whoever has it. The node dials with the secret first.
    Any,
    /// Those at these addresses, `host:port` each. The node dials with its certificate first.
    At(BTreeSet<String>),
}

impl SecretPeers {
    fn include(&self, address: &str) -> bool {
        match self {
            SecretPeers::Any => true,
            SecretPeers::At(addresses) => addresses.iter().any(|known| known.eq_ignore_ascii_case(address)),
        }
    }
}

/// Whether the certificate that begins `chain` claims to come from a secret. A wildcard that covers the name is no claim.
fn claims_secret(chain: &[CertificateDer<'_>]) -> bool {
    chain.first().is_some_and(|own| dns_names(own).iter().any(|name| name == SHARED_NAME))
}

impl TlsIdentity {
    /// Joins an identity from files and one from a secret, in either order. The dates and the host that the result
    /// reports are those of `self`. No peer may show the secret [yet](Self::with_secret_peers).
    #[must_use]
    pub fn beside(mut self, other: TlsIdentity) -> Self {
        self.other = Some(Arc::new(other));
        self.with_secret_peers(SecretPeers::At(BTreeSet::new()))
    }

    /// Sets the peers that may show the secret. A transport that gets the result cuts off the others.
    #[must_use]
    pub fn with_secret_peers(mut self, peers: SecretPeers) -> Self {
        self.secret_peers = Arc::new(peers);
        self
    }

    /// The peers that may show the secret.
    pub fn secret_peers(&self) -> &SecretPeers {
        &self.secret_peers
    }

    /// Makes a node that would dial `address` with the secret first try its certificate first.
    pub(crate) fn prefer_certificate_for(&mut self, address: &str) {
        if *self.secret_peers == SecretPeers::Any {
            self.secret_peers = Arc::new(SecretPeers::At([address.to_owned()].into()));
        }
    }

    pub(super) fn is_from_secret(&self) -> bool {
        self.hosts().is_some_and(|hosts| hosts.is_from_secret)
    }

    /// The identity from files and the one from the secret, if this node has both.
    pub(super) fn both_kinds(&self) -> Option<(&TlsIdentity, &TlsIdentity)> {
        let other = self.other.as_deref()?;
        Some(if self.is_from_secret() { (other, self) } else { (self, other) })
    }

    /// The identity that judges an end whose certificate begins `chain`.
    pub(crate) fn kind_for(&self, chain: &[CertificateDer<'_>]) -> &TlsIdentity {
        match self.both_kinds() {
            Some((_, from_secret)) if claims_secret(chain) => from_secret,
            Some((from_files, _)) => from_files,
            None => self,
        }
    }

    /// Whether a node at `address` has shown the secret, and may not.
    pub(crate) fn refuses_secret(&self, shown: &Shown, address: &str) -> bool {
        self.kind_for(&shown.for_server).is_from_secret() && !self.secret_peers.include(address)
    }

    /// The identity whose certificate callers get, and the one for those who ask for the secret, if that is another.
    /// A secret that no peer may show is not used at all.
    pub(super) fn kinds_for_callers(&self) -> (&TlsIdentity, Option<&TlsIdentity>) {
        match self.both_kinds() {
            Some((from_files, _)) if *self.secret_peers == SecretPeers::At(BTreeSet::new()) => (from_files, None),
            Some((from_files, from_secret)) => (from_files, Some(from_secret)),
            None => (self, None),
        }
    }

    /// The name to ask a node at `address` for, and the one to ask for if that handshake fails. `None` unless the
    /// certificates name hosts.
    pub(crate) fn names_to_dial<'a>(&self, address: &'a str) -> Option<(&'a str, Option<&'a str>)> {
        let Some((from_files, _)) = self.both_kinds() else { return Some((self.hosts()?.name_for(address), None)) };
        let host = from_files.hosts()?.name_for(address);
        Some(match &*self.secret_peers {
            SecretPeers::Any => (SHARED_NAME, Some(host)),
            peers if peers.include(address) => (host, Some(SHARED_NAME)),
            SecretPeers::At(_) => (host, None),
        })
    }
}

/// The TLS settings for the two kinds, of which the name in the handshake selects one.
#[derive(Debug)]
pub(super) struct ByName<T> {
    pub(super) from_files: Arc<T>,
    pub(super) from_secret: Arc<T>,
}

impl<T> ByName<T> {
    fn select(&self, name: Option<&str>) -> Arc<T> {
        if name == Some(SHARED_NAME) { self.from_secret.clone() } else { self.from_files.clone() }
    }
}

impl ResolvesServerCert for ByName<CertifiedKey> {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.select(hello.server_name()))
    }
}

impl ClientConfig for ByName<QuicClientConfig> {
    fn start_session(
        self: Arc<Self>,
        version: u32,
        server_name: &str,
        params: &TransportParameters,
    ) -> Result<Box<dyn Session>, ConnectError> {
        self.select(Some(server_name)).start_session(version, server_name, params)
    }
}
