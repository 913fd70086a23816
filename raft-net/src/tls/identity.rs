//! TLS identity of a node or client: its certificate, its key, and the CA that it trusts. TLS 1.3, with certificates on
//! both sides.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fmt, io};

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use raft_core::NodeId;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, RootCertStore};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::text::harmless;
use crate::tls::algorithms::{provider, provider_with_p384};
use crate::tls::any_name::AnyName;
use crate::tls::authority;
use crate::tls::explain::{malformed, out_of_date};
use crate::tls::hosts::Hosts;
use crate::tls::mixed::{ByName, SecretPeers};
use crate::tls::names::{CertifiedName, NameError, PeerIdentity, valid_until};
use crate::tls::pair::{Binding, Proof, Shown, Use};
use crate::tls::pem::Source;
use crate::tls::revocation::{CrlVersion, KnownCas, RevocationList};

/// ALPN protocol between nodes.
///
/// The number is the version of the wire format and of its meaning: nodes with the same number may run side by side,
/// whatever else is new in one of them.
pub const ALPN_NODE: &[u8] = b"raft/12";
/// ALPN protocol between clients and nodes. The number is the version of its format.
pub const ALPN_CLIENT: &[u8] = b"raft-client/2";
/// ALPN protocol in which a node forwards requests to another, if no connection between the two as peers can carry them.
/// The node that dials states its cluster's founding id, and goes on in the format of [`ALPN_CLIENT`].
pub const ALPN_FORWARD: &[u8] = b"raft-forward/2";
/// ALPN protocol between nodes whose certificates name [hosts](crate::hosts): a statement, and then [`ALPN_NODE`].
pub const ALPN_HOST: &[u8] = b"raft-host/3";
/// A statement, and then [`ALPN_FORWARD`].
pub const ALPN_HOST_FORWARD: &[u8] = b"raft-host-forward/2";
/// ALPN protocol in which a node asks another node about that node's cluster.
pub(crate) const ALPN_INQUIRY: &[u8] = b"raft-inquiry/1";
/// A statement, and then [`ALPN_INQUIRY`].
const ALPN_HOST_INQUIRY: &[u8] = b"raft-host-inquiry/1";

pub(crate) fn is_between_peers(alpn: &[u8]) -> bool {
    [ALPN_NODE, ALPN_HOST].contains(&alpn)
}

pub(crate) fn is_forwarding(alpn: &[u8]) -> bool {
    [ALPN_FORWARD, ALPN_HOST_FORWARD].contains(&alpn)
}

pub(crate) fn is_inquiry(alpn: &[u8]) -> bool {
    [ALPN_INQUIRY, ALPN_HOST_INQUIRY].contains(&alpn)
}

/// Whether the node that dials states its founding in this protocol.
pub(crate) fn states_founding(alpn: &[u8]) -> bool {
    is_between_peers(alpn) || is_forwarding(alpn)
}

/// Why certificates and keys cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Neither PEM nor DER, or not what is expected in it, or of a kind that is not supported.
    #[error("{what} ({origin}) cannot be used: {reason}")]
    Pem {
        /// `CA certificate`, `certificate` or `private key`.
        what: &'static str,
        /// The file, or `in memory`.
        origin: String,
        /// What is wrong. Never quotes the contents.
        reason: String,
    },
    /// Certificate and key are not a pair.
    #[error("private key ({key}) does not belong to certificate ({cert})")]
    KeyMismatch {
        /// Where the certificate came from.
        cert: String,
        /// Where the key came from.
        key: String,
    },
    /// The certificate has expired; or this machine's clock is wrong. The text says which, and when.
    #[error("{0}")]
    Expired(String),
    /// The certificate is not valid yet; or this machine's clock is wrong. The text says which, and when.
    #[error("{0}")]
    NotYetValid(String),
    /// The CA did not sign the certificate, or it may not be used for this.
    #[error("certificate ({cert}) would be refused by others: {reason}")]
    Untrusted {
        /// Where the certificate came from.
        cert: String,
        /// What is wrong.
        reason: String,
    },
    /// The certificate has no name of a node or client of a Raft cluster.
    #[error("certificate ({cert}): {source}")]
    Name {
        /// Where the certificate came from.
        cert: String,
        /// What is wrong.
        source: NameError,
    },
    /// The certificate belongs to another node or client.
    #[error("the certificate is for {actual}, but this is {expected}: use the right one, or issue one with `cert`")]
    NotOurs {
        /// The node that is to use the certificate.
        expected: String,
        /// The name in the certificate.
        actual: CertifiedName,
    },
    /// The TLS library refuses.
    #[error("TLS: {0}")]
    Rustls(#[from] rustls::Error),
    /// The TLS library cannot use the CA certificate.
    #[error("TLS: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// The certificates and the key of one node or client, checked when they were loaded.
#[derive(Clone)]
pub struct TlsIdentity {
    name: CertifiedName,
    /// Where the certificate came from.
    origin: String,
    valid_until: SystemTime,
    authority_valid_until: Option<SystemTime>,
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: Arc<PrivateKeyDer<'static>>,
    revoked: Arc<RevocationList>,
    known_cas: Arc<KnownCas>,
    /// There if the certificate names hosts. Then `name` is what this node states.
    hosts: Option<Arc<Hosts>>,
    /// There if the node shows [another certificate](crate::tls::pair) when it dials.
    client: Option<Arc<TlsIdentity>>,
    /// There if the node has [both certificates and a secret](crate::tls::mixed).
    pub(super) other: Option<Arc<TlsIdentity>>,
    pub(super) secret_peers: Arc<SecretPeers>,
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsIdentity").field("name", &self.name).finish_non_exhaustive()
    }
}

impl TlsIdentity {
    /// Whether one is a copy of the other. Files that were loaded twice give two different identities.
    #[doc(hidden)]
    pub fn is_copy_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.key, &other.key)
            && Arc::ptr_eq(&self.secret_peers, &other.secret_peers)
            && Arc::ptr_eq(self.list(), other.list())
    }

    /// Loads the CA's certificates, our certificate (with intermediates, if any) and its key.
    ///
    /// The files are PEM, in any layout and with any text around the sections, or DER. One file may serve as `cert` and
    /// as `key`. The key is not encrypted, and is in PKCS #8, SEC 1 or PKCS #1. As in RFC 5280, the CA's own dates are
    /// not checked: it is trusted as long as it is in `ca`.
    ///
    /// # Errors
    /// [`TlsError`] says which file and what is wrong with it.
    pub fn load(ca: &Path, cert: &Path, key: &Path) -> Result<Self, TlsError> {
        Self::unchecked(&read(ca)?, &read(cert)?, &read(key)?, None)?.checked()
    }

    /// The same from PEM texts in memory.
    ///
    /// # Errors
    /// [`TlsError`] says which one and what is wrong with it.
    pub fn from_pem(ca: &str, cert: &str, key: &str) -> Result<Self, TlsError> {
        Self::unchecked(&Source::in_memory(ca), &Source::in_memory(cert), &Source::in_memory(key), None)?.checked()
    }

    pub(super) fn unchecked(
        ca: &Source,
        cert: &Source,
        key: &Source,
        hosts: Option<Arc<Hosts>>,
    ) -> Result<Self, TlsError> {
        let (authorities, roots) = authorities(ca)?;
        let (origin, mut chain) = (cert.origin.clone(), cert.certificates("certificate")?);
        let (private_key, own) = key.key(&chain)?;
        chain[..=own.unwrap_or(0)].rotate_right(1);
        let unnamed = |source| TlsError::Name { cert: origin.clone(), source };
        let name = match &hosts {
            Some(hosts) => CertifiedName::node(&hosts.holder.cluster, hosts.holder.node),
            None => CertifiedName::from_certificate(&chain[0]).map_err(unnamed)?,
        };
        if own.is_none() {
            return Err(TlsError::KeyMismatch { cert: origin, key: key.origin.clone() });
        }
        // A chain may include the CA's certificate, whose dates do not count.
        let counted = chain[1..].iter().filter(|certificate| !authorities.contains(certificate)).chain(&chain[..1]);
        let valid_until = valid_until(counted.map(|certificate| &**certificate)).map_err(unnamed)?;
        let authority_valid_until = authority::valid_until(&chain, &authorities);
        let known_cas = Arc::new(KnownCas::new(&authorities, &chain));
        let (roots, key) = (Arc::new(roots), Arc::new(private_key));
        let secret_peers = Arc::new(SecretPeers::Any);
        Ok(TlsIdentity {
            name,
            origin,
            valid_until,
            authority_valid_until,
            roots,
            chain,
            key,
            revoked: Arc::default(),
            known_cas,
            hosts,
            client: None,
            other: None,
            secret_peers,
        })
    }

    /// Refuses the nodes and clients whose certificates are in `list`. A transport that gets the result also ends its
    /// connections with them.
    #[must_use]
    pub fn revoking(mut self, list: RevocationList) -> Self {
        // A list does not concern the certificates that come from a secret.
        let is_from_secret = self.is_from_secret();
        match &mut self.other {
            Some(from_files) if is_from_secret => Arc::make_mut(from_files).revoked = Arc::new(list),
            _ => self.revoked = Arc::new(list),
        }
        self
    }

    fn list(&self) -> &Arc<RevocationList> {
        &self.both_kinds().map_or(self, |(from_files, _)| from_files).revoked
    }

    /// How new the list is that was given to [`revoking`](Self::revoking).
    pub fn crl_version(&self) -> CrlVersion {
        self.list().version()
    }

    /// Whether a certificate that the other end has `shown` is revoked.
    pub(crate) fn revokes(&self, shown: &Shown) -> bool {
        let kind = self.kind_for(&shown.for_server);
        shown.chains().any(|chain| kind.revoked.revokes(chain, &kind.known_cas))
    }

    pub(super) fn checked(self) -> Result<Self, TlsError> {
        self.check_at(SystemTime::now())?;
        Ok(self)
    }

    /// Shows the certificate of `client` when it dials.
    pub(super) fn dialling_as(self, client: TlsIdentity) -> Self {
        let valid_until = self.valid_until.min(client.valid_until);
        let authority_valid_until = self.authority_valid_until.into_iter().chain(client.authority_valid_until).min();
        TlsIdentity { valid_until, authority_valid_until, client: Some(Arc::new(client)), ..self }
    }

    /// The identity whose certificate is shown for this use.
    pub(super) fn used_as(&self, usage: Use) -> &TlsIdentity {
        match (usage, &self.client) {
            (Use::Client, Some(client)) => client,
            _ => self,
        }
    }

    /// Proves that this node has a certificate for this use.
    pub(super) fn prove(&self, usage: Use, binding: &Binding) -> Option<Proof> {
        let own = self.used_as(usage);
        Proof::sign(&own.chain, &own.key, usage, binding)
    }

    /// Makes the checks that peers and clients with our CA make when their clocks say `now`, on the whole chain. A node
    /// must pass as a client and as a server. Verifies signatures, which takes up to a few milliseconds.
    ///
    /// # Errors
    /// [`TlsError::Expired`] or [`TlsError::NotYetValid`], with the date and `now` in words; or
    /// [`TlsError::Untrusted`] if our own list [revokes](Self::revoking) the certificate. Anything else is found when the
    /// identity is loaded.
    pub fn check_at(&self, now: SystemTime) -> Result<(), TlsError> {
        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        if self.hosts.is_some() {
            return [Use::Client, Use::Server].into_iter().try_for_each(|usage| {
                let own = self.used_as(usage);
                self.verify(&own.chain, usage, now).map_err(|error| own.refused(error))
            });
        }
        if self.revoked.revokes(&self.chain, &self.known_cas) {
            let reason = "it is revoked: replace it by a new one".to_owned();
            return Err(TlsError::Untrusted { cert: self.origin.clone(), reason });
        }
        let (own, intermediates) = (&self.chain[0], &self.chain[1..]);
        verifier(self.roots.clone())?
            .verify_client_cert(own, intermediates, now)
            .map_err(|error| self.refused(error))?;
        if let PeerIdentity::Node(_) = self.name.identity {
            let name = self.name.dns_name().map_err(|source| TlsError::Name { cert: self.origin.clone(), source })?;
            let name = ServerName::try_from(name).map_err(|error| rustls::Error::General(error.to_string()))?;
            WebPkiServerVerifier::builder_with_provider(self.roots.clone(), Arc::new(provider()))
                .build()?
                .verify_server_cert(own, intermediates, &name, &[], now)
                .map_err(|error| self.refused(error))?;
        }
        Ok(())
    }

    /// Verifies that our CA has signed `chain` for this use, whatever its names.
    pub(super) fn verify(&self, chain: &[CertificateDer<'_>], usage: Use, now: UnixTime) -> Result<(), rustls::Error> {
        let (own, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        match usage {
            Use::Client => {
                let verifier =
                    verifier(self.roots.clone()).map_err(|error| rustls::Error::General(error.to_string()))?;
                verifier.verify_client_cert(own, intermediates, now).map(drop)
            }
            Use::Server => {
                let own = ParsedCertificate::try_from(own)?;
                let algorithms = provider().signature_verification_algorithms.all;
                rustls::client::verify_server_cert_signed_by_trust_anchor(
                    &own,
                    &self.roots,
                    intermediates,
                    now,
                    algorithms,
                )
            }
        }
    }

    pub(crate) fn hosts(&self) -> Option<&Hosts> {
        self.hosts.as_deref()
    }

    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// Puts the verdict of a verifier into words.
    fn refused(&self, error: rustls::Error) -> TlsError {
        let rustls::Error::InvalidCertificate(error) = error else { return error.into() };
        let dated = |is_early, bound: UnixTime, now: UnixTime| {
            let fault = out_of_date(is_early, bound.as_secs(), "this machine's clock", now.as_secs());
            format!("certificate ({}) {fault}", self.origin)
        };
        let reason = match error {
            CertificateError::ExpiredContext { time, not_after } => {
                return TlsError::Expired(dated(false, not_after, time));
            }
            CertificateError::NotValidYetContext { time, not_before } => {
                return TlsError::NotYetValid(dated(true, not_before, time));
            }
            CertificateError::UnknownIssuer => {
                let issuer = X509Certificate::from_der(&self.chain[0]).map(|(_, own)| own.issuer().to_string());
                format!(
                    "it is signed by another CA, `{}`, or its intermediate certificate is missing",
                    harmless(&issuer.unwrap_or_default())
                )
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                match self.name.identity {
                    PeerIdentity::Node(_) => "a node needs both serverAuth and clientAuth as its extended key usage",
                    PeerIdentity::Client { .. } => "a client needs clientAuth as its extended key usage",
                }
                .to_owned()
            }
            other => malformed(&other),
        };
        TlsError::Untrusted { cert: self.origin.clone(), reason }
    }

    /// When our certificate expires, or one of the intermediate ones, if that is sooner. After that, new connections
    /// fail in both directions; existing ones go on.
    pub fn valid_until(&self) -> SystemTime {
        self.valid_until
    }

    /// When the authority expires that has signed our certificate. Nodes and our clients go on trusting it afterwards, but
    /// most other TLS clients do not.
    pub fn authority_valid_until(&self) -> Option<SystemTime> {
        self.authority_valid_until
    }

    /// The name in our certificate.
    pub fn name(&self) -> &CertifiedName {
        &self.name
    }

    /// Makes sure that this is the certificate of node `id` of `cluster`.
    ///
    /// # Errors
    /// [`TlsError::NotOurs`].
    pub fn expect_node(&self, cluster: &str, id: NodeId) -> Result<(), TlsError> {
        let expected = CertifiedName::node(cluster, id);
        if self.name == expected {
            Ok(())
        } else {
            Err(TlsError::NotOurs { expected: expected.to_string(), actual: self.name.clone() })
        }
    }

    fn certified_key(&self) -> Result<Arc<CertifiedKey>, TlsError> {
        Ok(Arc::new(CertifiedKey::from_der(self.chain.clone(), self.key.clone_key(), &provider())?))
    }

    /// For accepting: demands a certificate of our CA; offers the protocols of nodes and of clients, and perhaps that
    /// of forwarding.
    pub(crate) fn server_config(&self, forwarding: bool) -> Result<QuicServerConfig, TlsError> {
        let (own, from_secret) = self.kinds_for_callers();
        let mut roots = RootCertStore::clone(&own.roots);
        let shown: Arc<dyn ResolvesServerCert> = match from_secret {
            Some(from_secret) => {
                roots.roots.extend_from_slice(&from_secret.roots.roots);
                Arc::new(ByName { from_files: own.certified_key()?, from_secret: from_secret.certified_key()? })
            }
            None => Arc::new(SingleCertAndKey::from(own.certified_key()?)),
        };
        // Version 0.4.0 sends a key share for P-384 only.
        let mut config = rustls::ServerConfig::builder_with_provider(Arc::new(provider_with_p384()))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier(Arc::new(roots))?)
            .with_cert_resolver(shown);
        config.alpn_protocols = self.offer(ALPN_NODE);
        config.alpn_protocols.extend(self.offer(ALPN_CLIENT));
        config.alpn_protocols.extend(self.offer(ALPN_INQUIRY));
        if forwarding {
            config.alpn_protocols.extend(self.offer(ALPN_FORWARD));
        }
        disable_resumption(&mut config);
        config.try_into().map_err(|_| no_initial_suite())
    }

    /// The protocols that this kind of identity speaks for the purpose of `alpn`.
    fn offer(&self, alpn: &[u8]) -> Vec<Vec<u8>> {
        match (alpn, &self.hosts) {
            (_, None) => vec![alpn.to_vec()],
            (ALPN_NODE, Some(_)) => vec![ALPN_HOST.to_vec()],
            (ALPN_FORWARD, Some(_)) => vec![ALPN_HOST_FORWARD.to_vec()],
            (ALPN_INQUIRY, Some(_)) => vec![ALPN_HOST_INQUIRY.to_vec()],
            (_, Some(_)) => Vec::new(),
        }
    }

    /// For dialling with the protocol `alpn`.
    pub(crate) fn client_config(&self, alpn: &[u8]) -> Result<Arc<dyn quinn::crypto::ClientConfig>, TlsError> {
        let Some((from_files, from_secret)) = self.both_kinds() else { return Ok(self.own_client_config(alpn)?) };
        let from_files = from_files.own_client_config(alpn)?;
        Ok(Arc::new(ByName { from_files, from_secret: from_secret.own_client_config(alpn)? }))
    }

    /// For a client that does not know which node it will find at an address.
    pub(crate) fn client_config_for_any_node(&self) -> Result<Arc<QuicClientConfig>, TlsError> {
        self.dialling_config(ALPN_CLIENT, true)
    }

    fn own_client_config(&self, alpn: &[u8]) -> Result<Arc<QuicClientConfig>, TlsError> {
        self.dialling_config(alpn, alpn == ALPN_INQUIRY && self.hosts.is_none())
    }

    fn dialling_config(&self, alpn: &[u8], accepts_any_name: bool) -> Result<Arc<QuicClientConfig>, TlsError> {
        let own = self.used_as(Use::Client);
        let mut config = rustls::ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(self.roots.clone())
            .with_client_auth_cert(own.chain.clone(), own.key.clone_key())?;
        if accepts_any_name {
            let algorithms = provider().signature_verification_algorithms;
            config.dangerous().set_certificate_verifier(Arc::new(AnyName { roots: self.roots.clone(), algorithms }));
        }
        config.alpn_protocols = self.offer(alpn);
        config.resumption = rustls::client::Resumption::disabled();
        config.enable_early_data = false;
        config.try_into().map(Arc::new).map_err(|_| no_initial_suite())
    }
}

/// A resumed session skips the check of the client's certificate, which may have expired since the first handshake.
pub(super) fn disable_resumption(config: &mut rustls::ServerConfig) {
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}

fn verifier(roots: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    Ok(WebPkiClientVerifier::builder_with_provider(roots, Arc::new(provider())).build()?)
}

pub(super) fn read(path: &Path) -> Result<Source, TlsError> {
    Source::read(path).map_err(|(path, source)| TlsError::Read { path, source })
}

/// The certificates of the authorities in a file, and a store that trusts them.
pub(super) fn authorities(ca: &Source) -> Result<(Vec<CertificateDer<'static>>, RootCertStore), TlsError> {
    let (authorities, mut roots) = (ca.certificates("CA certificate")?, RootCertStore::empty());
    for authority in &authorities {
        let unfit = |_| ca.unusable("CA certificate", "it holds a malformed certificate");
        roots.add(authority.clone()).map_err(unfit)?;
    }
    Ok((authorities, roots))
}

fn no_initial_suite() -> TlsError {
    TlsError::Rustls(rustls::Error::General("no cipher suite for QUIC's initial packets".into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::pki::{CertificateAuthority, Credentials};
    use std::time::Duration;

    const DAY: Duration = Duration::from_hours(24);

    fn ca() -> CertificateAuthority {
        CertificateAuthority::generate(DAY).unwrap()
    }

    fn identity(ca: &CertificateAuthority, own: &Credentials) -> Result<TlsIdentity, TlsError> {
        TlsIdentity::from_pem(&ca.credentials().cert_pem, &own.cert_pem, &own.key_pem)
    }

    #[test]
    fn a_good_identity_loads_from_files() {
        let ca = ca();
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        ca.credentials().write(&path("ca.pem"), &path("ca.key")).unwrap();
        ca.issue_node("prod", NodeId(1), DAY).unwrap().write(&path("n.pem"), &path("n.key")).unwrap();
        let identity = TlsIdentity::load(&path("ca.pem"), &path("n.pem"), &path("n.key")).unwrap();
        identity.expect_node("prod", NodeId(1)).unwrap();
        identity.server_config(false).unwrap();
        identity.client_config(ALPN_NODE).unwrap();

        let missing = TlsIdentity::load(&path("ca.pem"), &path("gone.pem"), &path("n.key")).unwrap_err();
        assert!(matches!(missing, TlsError::Read { .. }) && missing.to_string().contains("gone.pem"));
        let swapped = TlsIdentity::load(&path("ca.pem"), &path("n.key"), &path("n.pem")).unwrap_err();
        assert!(matches!(swapped, TlsError::Pem { what: "certificate", .. }), "{swapped}");
    }

    #[test]
    fn another_nodes_certificate_is_refused() {
        let ca = ca();
        let identity = identity(&ca, &ca.issue_node("prod", NodeId(1), DAY).unwrap()).unwrap();
        for (cluster, id) in [("prod", 2), ("test", 1)] {
            let error = identity.expect_node(cluster, NodeId(id)).unwrap_err();
            assert!(error.to_string().contains("node 1 of cluster `prod`"), "{error}");
        }
        let client = self::identity(&ca, &ca.issue_client("prod", "x", DAY).unwrap()).unwrap();
        assert!(client.expect_node("prod", NodeId(1)).is_err());
    }

    #[test]
    fn every_mistake_has_its_error() {
        let ca = ca();
        let (one, two) = (ca.issue_node("c", NodeId(1), DAY).unwrap(), ca.issue_node("c", NodeId(2), DAY).unwrap());
        let mixed = Credentials { cert_pem: one.cert_pem.clone(), key_pem: two.key_pem };
        assert!(matches!(identity(&ca, &mixed), Err(TlsError::KeyMismatch { .. })));

        let mut params = rcgen::CertificateParams::new(["node-1.c.raft.internal".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        let expired = params.signed_by(&rcgen::KeyPair::from_pem(&one.key_pem).unwrap(), &ca.issuer).unwrap();
        let expired = Credentials { cert_pem: expired.pem(), key_pem: one.key_pem.clone() };
        assert!(matches!(identity(&ca, &expired), Err(TlsError::Expired(_))));

        let other = self::ca();
        assert!(matches!(identity(&other, &one), Err(TlsError::Untrusted { .. })));

        let authority = ca.credentials();
        assert!(matches!(identity(&ca, authority), Err(TlsError::Name { .. })));

        let garbage = Credentials { cert_pem: "hello".into(), key_pem: one.key_pem.clone() };
        assert!(matches!(identity(&ca, &garbage), Err(TlsError::Pem { what: "certificate", .. })));
        let garbage = Credentials { cert_pem: one.cert_pem, key_pem: "hello".into() };
        assert!(matches!(identity(&ca, &garbage), Err(TlsError::Pem { what: "private key", .. })));
    }
}
