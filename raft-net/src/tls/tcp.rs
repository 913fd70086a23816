//! TLS for a TCP port whose clients check host names, and whose certificates may come from any tool.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fmt, io};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, CertificateError, CipherSuite, Error, InvalidMessage, NamedGroup, ServerConfig};
use x509_parser::prelude::X509Certificate;

use crate::tls::algorithms::{provider, provider_with_p384};
use crate::tls::authority;
use crate::tls::explain::{malformed, out_of_date};
pub use crate::tls::filter::CommonName;
use crate::tls::filter::{Excluded, Restrictions, common_name, has_several_common_names, names, parse};
use crate::tls::identity::{TlsError, authorities, disable_resumption, read};
use crate::tls::names::{CertifiedName, NameError, PeerIdentity};
use crate::tls::pem::Source;
use crate::tls::pki::Credentials;
use crate::tls::revocation::{KnownCas, RevocationList};

const CLOCK: &str = "this machine's clock";
/// How to make a certificate that the port takes from a client.
const REMEDY: &str = "Issue one with `raft-node cert client`, or with OpenSSL and `extendedKeyUsage=clientAuth`";

/// The files of a port, and what it demands of its clients.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerSettings {
    /// The authority of the clients. Without one, they are not asked for certificates.
    pub ca: Option<PathBuf>,
    /// The port's certificate.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// A certificate and a key in memory, which take the place of these two files.
    pub in_memory: Option<Credentials>,
    /// Whether a client may also show no certificate. One that it shows is verified.
    pub is_client_cert_optional: bool,
    /// For the certificates of clients.
    pub restrictions: Restrictions,
    /// The numbers of the cipher suites that TLS 1.2 may use. `None`: all that are supported.
    pub tls12_suites: Option<Vec<u16>>,
}

impl ServerSettings {
    /// Without restrictions.
    pub fn new(ca: Option<PathBuf>, cert: PathBuf, key: PathBuf) -> Self {
        let restrictions = Restrictions::default();
        ServerSettings {
            ca,
            cert,
            key,
            in_memory: None,
            is_client_cert_optional: false,
            restrictions,
            tls12_suites: None,
        }
    }

    /// For a certificate and a key that are in no file.
    pub fn with_credentials(ca: Option<PathBuf>, credentials: Credentials) -> Self {
        ServerSettings { in_memory: Some(credentials), ..Self::new(ca, PathBuf::new(), PathBuf::new()) }
    }

    fn allows_for_tls12(&self, suite: CipherSuite) -> bool {
        self.tls12_suites.as_ref().is_none_or(|allowed| allowed.contains(&suite.into()))
    }
}

/// The certificate of a port, and the authorities of its clients.
#[derive(Clone)]
pub struct ServerIdentity {
    config: Arc<ServerConfig>,
    /// For the clients that prefer P-384. Nearly all others offer it too, and would be made to use it.
    config_with_p384: Arc<ServerConfig>,
    restrictions: Arc<Restrictions>,
    revoked: Arc<RevocationList>,
    known_cas: Arc<KnownCas>,
    certificate: CertificateDer<'static>,
    /// Where the certificate came from.
    origin: String,
    /// When the certificate and its intermediate ones are all valid, in seconds since 1970.
    not_before: u64,
    not_after: u64,
    authority_valid_until: Option<SystemTime>,
}

impl fmt::Debug for ServerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerIdentity").field("origin", &self.origin).finish_non_exhaustive()
    }
}

impl ServerIdentity {
    /// A server for HTTP that shows `cert`, and demands a certificate that `ca` has signed. Any authority may have
    /// signed `cert`, since only the clients need to trust it.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what is wrong with it.
    pub fn load(ca: &Path, cert: &Path, key: &Path) -> Result<Self, TlsError> {
        Self::load_with(&ServerSettings::new(Some(ca.into()), cert.into(), key.into()))
    }

    /// Like [`load`](Self::load), with further settings.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what is wrong with it.
    pub fn load_with(settings: &ServerSettings) -> Result<Self, TlsError> {
        let ca = settings.ca.as_deref().map(read).transpose()?;
        let (cert, key) = match &settings.in_memory {
            Some(own) => (Source::in_memory(&own.cert_pem), Source::in_memory(&own.key_pem)),
            None => (read(&settings.cert)?, read(&settings.key)?),
        };
        let (authorities, roots) = ca.as_ref().map(authorities).transpose()?.unzip();
        let mut chain = cert.certificates("certificate")?;
        let (private_key, own) = key.key(&chain)?;
        let origin = cert.origin;
        let own = own.ok_or_else(|| TlsError::KeyMismatch { cert: origin.clone(), key: key.origin.clone() })?;
        chain[..=own].rotate_right(1);
        let certificate = chain[0].clone();
        if !is_for_servers(&certificate) {
            let reason = "its extended key usage lacks serverAuth: issue it with that, as `raft-node cert etcd` does";
            return Err(TlsError::Untrusted { cert: origin, reason: reason.to_owned() });
        }
        let authorities = authorities.unwrap_or_default();
        let (not_before, not_after) = validity(&chain, &authorities);
        let authority_valid_until = authority::valid_until(&chain, &authorities);
        let known_cas = Arc::new(KnownCas::new(&authorities, &chain));
        let verifier =
            match roots.map(|roots| WebPkiClientVerifier::builder_with_provider(roots.into(), provider().into())) {
                Some(verifier) if settings.is_client_cert_optional => verifier.allow_unauthenticated().build()?,
                Some(verifier) => verifier.build()?,
                None => WebPkiClientVerifier::no_client_auth(),
            };
        // `with_single_cert` would refuse certificates that many clients take, such as those of X.509 version 1.
        let shown = CertifiedKey::new(chain, provider().key_provider.load_private_key(private_key)?);
        let shown = Arc::new(SingleCertAndKey::from(shown));
        let config = |mut provider: CryptoProvider| {
            provider.cipher_suites.retain(|suite| suite.tls13().is_some() || settings.allows_for_tls12(suite.suite()));
            let mut config = ServerConfig::builder_with_provider(provider.into())
                .with_safe_default_protocol_versions()?
                .with_client_cert_verifier(verifier.clone())
                .with_cert_resolver(shown.clone());
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            disable_resumption(&mut config);
            Ok::<_, Error>(Arc::new(config))
        };
        let identity = ServerIdentity {
            config: config(provider())?,
            config_with_p384: config(provider_with_p384())?,
            restrictions: Arc::new(settings.restrictions.clone()),
            revoked: Arc::new(settings.restrictions.load_list()?),
            known_cas,
            certificate,
            origin,
            not_before,
            not_after,
            authority_valid_until,
        };
        identity.check_at(SystemTime::now())?;
        Ok(identity)
    }

    /// Checks the restrictions, for the certificates that a client has shown in its handshake.
    ///
    /// # Errors
    /// The connection must be closed.
    pub fn admits(&self, chain: &[CertificateDer<'_>]) -> Result<(), Excluded> {
        if self.revoked.revokes(chain, &self.known_cas) {
            return Err(Excluded::Revoked);
        }
        self.restrictions.check_names(chain)
    }

    /// Refuses the clients in `list`, in place of those in the list that was loaded.
    #[must_use]
    pub fn revoking(self, list: RevocationList) -> Self {
        ServerIdentity { revoked: Arc::new(list), ..self }
    }

    /// For the handshake that begins with `hello`. After it, ask whether the port [admits](Self::admits) the client.
    pub fn config_for(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let supported = &self.config_with_p384.crypto_provider().kx_groups;
        let offered = hello.named_groups().unwrap_or_default();
        let preferred = offered.iter().find(|name| supported.iter().any(|group| group.name() == **name));
        match preferred {
            Some(NamedGroup::secp384r1) => self.config_with_p384.clone(),
            _ => self.config.clone(),
        }
    }

    /// When the certificate expires, or one of the intermediate ones, if that is sooner.
    pub fn valid_until(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.not_after)
    }

    /// When the authority expires that has signed the certificate, if it is in the port's files. After that, most clients
    /// refuse the certificate.
    pub fn authority_valid_until(&self) -> Option<SystemTime> {
        self.authority_valid_until
    }

    /// Checks the dates, as clients do whose clocks say `now`.
    ///
    /// # Errors
    /// [`TlsError::Expired`] or [`TlsError::NotYetValid`], with the date and `now` in words.
    pub fn check_at(&self, now: SystemTime) -> Result<(), TlsError> {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let dated =
            |is_early, bound| format!("certificate ({}) {}", self.origin, out_of_date(is_early, bound, CLOCK, now));
        if now > self.not_after {
            return Err(TlsError::Expired(dated(false, self.not_after)));
        }
        if now < self.not_before {
            return Err(TlsError::NotYetValid(dated(true, self.not_before)));
        }
        Ok(())
    }

    /// Whether the certificate has this host name or IP address among its subject alternative names.
    pub fn names(&self, host: &str) -> bool {
        names(&self.certificate, host)
    }
}

/// A certificate that names no usage is for any.
fn is_for_servers(der: &CertificateDer<'_>) -> bool {
    let Some(certificate) = parse(der) else { return false };
    certificate.extended_key_usage().ok().flatten().is_none_or(|usage| usage.value.server_auth || usage.value.any)
}

/// The latest beginning and the earliest end on the way from the first certificate of `chain` to its authority. Files
/// often hold more, such as an intermediate certificate that has been renewed, and clients pass over these.
fn validity(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> (u64, u64) {
    let authorities: Vec<_> = authorities.iter().filter_map(parse).collect();
    let is_intermediate = |it: &X509Certificate<'_>| {
        it.subject() != it.issuer() && authorities.iter().all(|ca| ca.subject() != it.subject())
    };
    let mut rest: Vec<_> = chain.iter().skip(1).filter_map(parse).filter(is_intermediate).collect();
    rest.sort_by_key(|it| it.validity().not_after.timestamp());
    let (mut not_before, mut not_after) = (0, i64::MAX);
    let mut next = chain.first().and_then(parse);
    while let Some(certificate) = next {
        not_before = not_before.max(certificate.validity().not_before.timestamp());
        not_after = not_after.min(certificate.validity().not_after.timestamp());
        next = rest.iter().rposition(|it| it.subject() == certificate.issuer()).map(|at| rest.remove(at));
    }
    (not_before.try_into().unwrap_or(0), not_after.try_into().unwrap_or(0))
}

/// Whether all authorities in the file `ca` are also in the file `among`. Reads only regular files, since a pipe can be
/// read only once.
pub fn is_among(ca: &Path, among: &Path) -> bool {
    let certificates = |path: &Path| read(path).and_then(|file| file.certificates("CA certificate")).ok();
    if ca == among {
        return true;
    }
    if !ca.is_file() || !among.is_file() {
        return false;
    }
    certificates(ca).zip(certificates(among)).is_some_and(|(some, all)| some.iter().all(|one| all.contains(one)))
}

/// Why the holder of a valid certificate is no client of a cluster.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotAClient {
    /// It is a node, or a client of another cluster.
    #[error("its certificate is for {0}, not for a client of this cluster: make one with `raft-node cert client`")]
    Other(CertifiedName),
    /// There is no telling who it is.
    #[error("{0}: make another with `raft-node cert client`")]
    Unclear(NameError),
    /// See [`CommonName::Only`].
    #[error("its certificate has several common names, so it is not clear whose it is: issue it with one")]
    SeveralCommonNames,
}

/// The name of the client that holds a certificate, if it has one. That is its common name, unless the certificate has
/// a name in the form of [`CertifiedName`]: then it must be for a client of `cluster`.
///
/// # Errors
/// See [`NotAClient`].
pub fn client_name(der: &CertificateDer<'_>, cluster: &str, which: CommonName) -> Result<Option<String>, NotAClient> {
    if which == CommonName::Only && has_several_common_names(der) {
        return Err(NotAClient::SeveralCommonNames);
    }
    let certified = match CertifiedName::from_certificate(der) {
        Ok(certified) => certified,
        Err(NameError::Unnamed) => {
            let name = common_name(der);
            match name.as_deref().and_then(CertifiedName::from_dns_name) {
                Some(certified) => certified,
                None => return Ok(name),
            }
        }
        Err(error) => return Err(NotAClient::Unclear(error)),
    };
    match certified {
        CertifiedName { cluster: own, identity: PeerIdentity::Client { name } } if own == cluster => Ok(Some(name)),
        other => Err(NotAClient::Other(other)),
    }
}

/// Why the handshake with a client has failed, in words and with a remedy. "It" is the client. `None` if it has just
/// gone away, as a probe of the port does.
pub fn explain_handshake(error: &io::Error) -> Option<String> {
    Some(match error.get_ref()?.downcast_ref()? {
        Error::InvalidCertificate(error) => format!("its certificate cannot be used: {}. {REMEDY}", fault(error)),
        Error::NoCertificatesPresented => {
            format!("it has shown no certificate: it has none from the port's CA. {REMEDY}")
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "it does not speak TLS: give it an https:// URL and a certificate".to_owned()
        }
        Error::AlertReceived(
            alert @ (AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::UnsupportedCertificate),
        ) => format!(
            "it refuses the port's certificate ({alert:?}): it must trust that CA, and dial a host that the \
             certificate names (`raft-node cert etcd --host HOST`)"
        ),
        Error::PeerIncompatible(what) => {
            format!("it needs TLS 1.2 or 1.3, with ECDHE and with AES-GCM or ChaCha20 ({what:?})")
        }
        other => format!("TLS: {other}"),
    })
}

/// What is wrong with a client's certificate, which is "it".
fn fault(error: &CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { time, not_after } => {
            format!("it {}", out_of_date(false, not_after.as_secs(), CLOCK, time.as_secs()))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            format!("it {}", out_of_date(true, not_before.as_secs(), CLOCK, time.as_secs()))
        }
        CertificateError::UnknownIssuer => {
            "it is signed by another CA, or an intermediate certificate is missing or not X.509 version 3".to_owned()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "its extended key usage, or that of an intermediate certificate, lacks clientAuth".to_owned()
        }
        CertificateError::BadSignature => {
            "it is signed by another CA with the same name, or an RSA key has fewer than 2048 bits".to_owned()
        }
        other => malformed(other),
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;
    use crate::tls::pki::{CertificateAuthority, DEFAULT_VALIDITY};

    #[test]
    fn a_client_is_known_by_our_name_for_it_or_else_by_its_common_name() {
        let ca = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
        let name = |issued: Result<Credentials, _>| {
            let certificates = Source::in_memory(&issued.unwrap().cert_pem).certificates("certificate").unwrap();
            client_name(&certificates[0], "prod", CommonName::Only)
        };
        assert_eq!(name(ca.issue_client("prod", "shop", DEFAULT_VALIDITY)), Ok(Some("shop".into())));
        assert!(name(ca.issue_client("test", "shop", DEFAULT_VALIDITY)).is_err());
        assert!(name(ca.issue_node("prod", NodeId(1), DEFAULT_VALIDITY)).is_err());
        assert_eq!(name(ca.issue_server(&["db.example".into()], DEFAULT_VALIDITY)), Ok(Some("db.example".into())));
    }
}
