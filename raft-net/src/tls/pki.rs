//! A private certificate authority for one or more clusters.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fmt, fs, io};

use aws_lc_rs::digest::{SHA256, digest};
use raft_core::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    SanType, string::Ia5String,
};
use rustls::SignatureScheme;
use rustls::sign::Signer;
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::durable;
use crate::tls::algorithms::{generate_key, provider};
use crate::tls::authority;
use crate::tls::identity::{TlsError, TlsIdentity};
use crate::tls::names::{CertifiedName, NameError, PeerIdentity};
use crate::tls::pem::{self, Source};
use crate::tls::revocation::{CaName, key_id};
pub use crate::tls::revocation::{CrlVersion, NotASerial, RevocationList, Serial};

const DAY: Duration = Duration::from_hours(24);

/// Nothing is valid for longer than this (a century): beyond it dates stop fitting into certificates.
const MAX_VALIDITY: Duration = Duration::from_hours(100 * 365 * 24);

/// How long certificates are valid unless the caller wants something else.
pub const DEFAULT_VALIDITY: Duration = Duration::from_hours(10 * 365 * 24);

/// Why a certificate could not be made or stored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PkiError {
    /// The holder's name cannot be put into a certificate.
    #[error(transparent)]
    Name(#[from] NameError),
    /// Key generation, signing or parsing failed.
    #[error("certificate authority: {0}")]
    Generate(#[from] rcgen::Error),
    /// The authority's certificate or key cannot be used.
    #[error(transparent)]
    Unusable(#[from] TlsError),
    /// A file could not be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

/// A certificate and its private key, as PEM text.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The certificate.
    pub cert_pem: String,
    /// The private key; those that are made here are ECDSA P-256, in PKCS #8. Keep it secret.
    pub key_pem: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The text of the certificate may hold the key as well.
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// Writes both files. The key can be read by its owner only.
    ///
    /// # Errors
    /// [`PkiError::File`], naming the file.
    pub fn write(&self, cert: &Path, key: &Path) -> Result<(), PkiError> {
        write_file(key, self.key_pem.as_bytes(), 0o600)?;
        write_file(cert, self.cert_pem.as_bytes(), 0o644)
    }
}

/// Signs certificates. Anyone who has its key can become any node of any cluster that trusts it.
pub struct CertificateAuthority {
    credentials: Credentials,
    pub(super) issuer: Issuer<'static, AuthorityKey>,
    valid_until: SystemTime,
    has_name_constraints: bool,
    pub(super) name: CaName,
    pub(super) key_id: rcgen::KeyIdMethod,
}

/// Signs with the TLS library, which reads more forms of keys than the one that makes certificates.
pub(super) struct AuthorityKey {
    signer: Box<dyn Signer>,
    algorithm: &'static rcgen::SignatureAlgorithm,
    public_key: Vec<u8>,
}

impl rcgen::PublicKeyData for AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        self.algorithm
    }
}

impl rcgen::SigningKey for AuthorityKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|_| rcgen::Error::RingUnspecified)
    }
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateAuthority").finish_non_exhaustive()
    }
}

impl CertificateAuthority {
    /// Makes a new authority whose own certificate is valid for `validity`. Only other tools look at that: nodes and
    /// clients trust an authority whatever its dates are.
    ///
    /// # Errors
    /// Key generation failed.
    pub fn generate(validity: Duration) -> Result<Self, PkiError> {
        Self::with_key(&generate_key()?, validity)
    }

    fn with_key(key: &KeyPair, validity: Duration) -> Result<Self, PkiError> {
        let params = for_authority("raft certificate authority", validity);
        Self::from_credentials(Credentials { cert_pem: params.self_signed(key)?.pem(), key_pem: key.serialize_pem() })
    }

    /// Loads an authority from its PEM texts.
    ///
    /// # Errors
    /// [`PkiError::Unusable`]: one of the texts is not valid, or they are not a pair.
    pub fn from_credentials(credentials: Credentials) -> Result<Self, PkiError> {
        let read = Self::new(&Source::in_memory(&credentials.cert_pem), &Source::in_memory(&credentials.key_pem))?;
        Ok(CertificateAuthority { credentials, ..read })
    }

    /// Loads an authority from its files, in the forms that [`TlsIdentity::load`](crate::TlsIdentity::load) reads. Of
    /// several certificates, the key's own signs.
    ///
    /// # Errors
    /// A file cannot be read, or is not valid.
    pub fn load(cert: &Path, key: &Path) -> Result<Self, PkiError> {
        let read = |path| Source::read(path).map_err(|(path, source)| PkiError::File { path, source });
        Self::new(&read(cert)?, &read(key)?)
    }

    fn new(cert: &Source, key: &Source) -> Result<Self, PkiError> {
        let certificates = cert.certificates("CA certificate")?;
        let (private_key, own) = key.key(&certificates)?;
        let own = own.ok_or_else(|| TlsError::KeyMismatch { cert: cert.origin.clone(), key: key.origin.clone() })?;
        let credentials = Credentials {
            cert_pem: certificates.iter().map(|certificate| pem::encode("CERTIFICATE", certificate)).collect(),
            key_pem: pem::encode(pem::label(&private_key), private_key.secret_der()),
        };
        let key = provider().key_provider.load_private_key(private_key).map_err(TlsError::from)?;
        let (signer, algorithm) = [
            (SignatureScheme::ECDSA_NISTP256_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256),
            (SignatureScheme::ECDSA_NISTP384_SHA384, &rcgen::PKCS_ECDSA_P384_SHA384),
            (SignatureScheme::ECDSA_NISTP521_SHA512, &rcgen::PKCS_ECDSA_P521_SHA512),
            (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
            (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
        ]
        .into_iter()
        .find_map(|(scheme, algorithm)| Some((key.choose_scheme(&[scheme])?, algorithm)))
        .ok_or(rcgen::Error::UnsupportedSignatureAlgorithm)?;
        let (_, parsed) = X509Certificate::from_der(&certificates[own]).map_err(|_| NameError::NotACertificate)?;
        let key = AuthorityKey { signer, algorithm, public_key: parsed.public_key().subject_public_key.data.to_vec() };
        let issuer = Issuer::from_ca_cert_der(&certificates[own], key)?;
        Ok(CertificateAuthority {
            credentials,
            issuer,
            has_name_constraints: !matches!(parsed.name_constraints(), Ok(None)),
            name: CaName::of(parsed.subject()),
            key_id: key_id(&parsed),
            valid_until: authority::end(&parsed),
        })
    }

    /// The authority's own certificate, which every node and client needs, and its key, which must stay secret.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// When the authority's own certificate expires.
    pub fn valid_until(&self) -> SystemTime {
        self.valid_until
    }

    /// Whether the authority may sign only certain names. One other name makes a whole certificate invalid.
    pub fn has_name_constraints(&self) -> bool {
        self.has_name_constraints
    }

    /// A certificate for a node.
    ///
    /// # Errors
    /// The names are not usable, or signing failed.
    pub fn issue_node(&self, cluster: &str, id: NodeId, validity: Duration) -> Result<Credentials, PkiError> {
        self.issue(&CertifiedName::node(cluster, id), validity)
    }

    /// A certificate for a client.
    ///
    /// # Errors
    /// The names are not usable, or signing failed.
    pub fn issue_client(&self, cluster: &str, name: &str, validity: Duration) -> Result<Credentials, PkiError> {
        self.issue(&CertifiedName::client(cluster, name), validity)
    }

    /// A certificate for a server that clients reach under these host names or IP addresses. It is of no use to a node
    /// or a client.
    ///
    /// # Errors
    /// A name is not ASCII, or signing failed.
    pub fn issue_server(&self, hosts: &[String], validity: Duration) -> Result<Credentials, PkiError> {
        let key = generate_key()?;
        let mut params = valid_for(CertificateParams::new(hosts)?, validity);
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, hosts.first().map_or("server", String::as_str));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(Credentials { cert_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }

    fn issue(&self, holder: &CertifiedName, validity: Duration) -> Result<Credentials, PkiError> {
        let uses = match holder.identity {
            PeerIdentity::Node(_) => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            PeerIdentity::Client { .. } => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        self.issue_for(holder.dns_name()?, uses, validity)
    }

    fn issue_for(
        &self,
        dns_name: String,
        uses: Vec<ExtendedKeyUsagePurpose>,
        validity: Duration,
    ) -> Result<Credentials, PkiError> {
        let key = generate_key()?;
        let mut params = valid_for(CertificateParams::default(), validity);
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, dns_name.as_str());
        params.subject_alt_names = vec![SanType::DnsName(Ia5String::try_from(dns_name)?)];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = uses;
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(Credentials { cert_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }
}

/// The identity of node `id` for a trial on one machine.
///
/// The first call makes an authority in `dir` (`ca.pem` and `ca.key`), and all processes that name this folder share it.
/// Whoever can read that key can become any node. So for a real cluster, keep it off the nodes, and
/// [load](TlsIdentity::load) certificates that were issued elsewhere.
///
/// # Errors
/// The folder or the authority in it cannot be used, or `cluster` is no valid name.
pub fn local(dir: impl AsRef<Path>, cluster: &str, id: NodeId) -> Result<TlsIdentity, PkiError> {
    let authority = local_authority(dir.as_ref())?;
    let own = authority.issue_node(cluster, id, DEFAULT_VALIDITY)?;
    Ok(TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem)?)
}

/// Like [`local`], for the client with this `name`.
///
/// # Errors
/// As for `local`, or `name` is no valid name.
pub fn local_client(dir: impl AsRef<Path>, cluster: &str, name: &str) -> Result<TlsIdentity, PkiError> {
    let authority = local_authority(dir.as_ref())?;
    let own = authority.issue_client(cluster, name, DEFAULT_VALIDITY)?;
    Ok(TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem)?)
}

fn local_authority(dir: &Path) -> Result<CertificateAuthority, PkiError> {
    let (cert, key) = (dir.join("ca.pem"), dir.join("ca.key"));
    // Nodes that start together must not make an authority each.
    let opened = durable::create_dir_all(dir, 0o777).and_then(|()| fs::File::open(dir));
    let locked = opened.and_then(|dir| dir.lock().map(|()| dir));
    let _lock = locked.map_err(|source| PkiError::File { path: dir.to_owned(), source })?;
    // The certificate is written last, so a key without one was never used.
    if !cert.exists() {
        CertificateAuthority::generate(DEFAULT_VALIDITY)?.credentials().write(&cert, &key)?;
    }
    CertificateAuthority::load(&cert, &key)
}

/// A number that stands for a certificate's `name`: the first eight bytes of its SHA-256, read as little-endian.
#[doc(hidden)]
pub fn number_of(name: &str) -> u64 {
    let hash = digest(&SHA256, name.as_bytes());
    u64::from_le_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

/// The certificates of the authorities whose Ed25519 keys have these `seeds` of 32 bytes, and new credentials for `name`,
/// for server and client use. Whoever trusts one of the authorities accepts the credentials.
pub(super) fn derive(seeds: &[impl AsRef<[u8]>], name: &str) -> Result<(String, Credentials), PkiError> {
    let mut authorities = Vec::new();
    for seed in seeds {
        let key = KeyPair::try_from(pem::ed25519_key(seed.as_ref()))?;
        authorities.push(CertificateAuthority::with_key(&key, MAX_VALIDITY)?);
    }
    let trusted = authorities.iter().map(|authority| authority.credentials.cert_pem.as_str()).collect();
    let uses = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    if let [only] = &authorities[..] {
        return Ok((trusted, only.issue_for(name.to_owned(), uses, MAX_VALIDITY)?));
    }
    // Each authority signs an intermediate one, whose key is thrown away. They must not sign each other: anybody who
    // connects could keep that certificate, and use it with the secret that has been given up.
    let key = generate_key()?;
    let params = for_authority("raft intermediate authority", MAX_VALIDITY);
    let mut signed = String::new();
    for authority in &authorities {
        signed += &params.signed_by(&key, &authority.issuer)?.pem();
    }
    let intermediate = Credentials { cert_pem: signed.clone(), key_pem: key.serialize_pem() };
    let mut own =
        CertificateAuthority::from_credentials(intermediate)?.issue_for(name.to_owned(), uses, MAX_VALIDITY)?;
    own.cert_pem += &signed;
    Ok((trusted, own))
}

fn for_authority(name: &str, validity: Duration) -> CertificateParams {
    let mut params = valid_for(CertificateParams::default(), validity);
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn valid_for(mut params: CertificateParams, validity: Duration) -> CertificateParams {
    let now = SystemTime::now();
    // Valid from yesterday on: the clocks of other machines may be behind.
    params.not_before = OffsetDateTime::from(now - DAY);
    params.not_after = OffsetDateTime::from(now + validity.min(MAX_VALIDITY));
    params
}

/// [`durable::write`], with an error that names the file.
pub(crate) fn write_file(path: &Path, bytes: &[u8], mode: u32) -> Result<(), PkiError> {
    durable::write(path, bytes, mode).map_err(|source| PkiError::File { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::{CertificateDer, pem::PemObject};

    fn name_in(credentials: &Credentials) -> CertifiedName {
        let der = CertificateDer::from_pem_slice(credentials.cert_pem.as_bytes()).unwrap();
        CertifiedName::from_certificate(&der).unwrap()
    }

    #[test]
    fn certificates_name_their_holders() {
        let ca = CertificateAuthority::generate(DAY).unwrap();
        let node = ca.issue_node("prod", NodeId(7), DAY).unwrap();
        assert_eq!(name_in(&node), CertifiedName::node("prod", NodeId(7)));
        let client = ca.issue_client("prod", "billing", DAY).unwrap();
        assert_eq!(name_in(&client), CertifiedName::client("prod", "billing"));
        assert!(matches!(ca.issue_client("prod", "a.b", DAY), Err(PkiError::Name(_))));
    }

    #[test]
    fn no_derived_authority_certifies_the_key_of_another() {
        let keys = |pem: &str| {
            let key = |der: CertificateDer<'_>| X509Certificate::from_der(&der).unwrap().1.public_key().raw.to_vec();
            CertificateDer::pem_slice_iter(pem.as_bytes()).map(|der| key(der.unwrap())).collect::<Vec<_>>()
        };
        let (trusted, own) = derive(&[[1; 32], [2; 32]], "a").unwrap();
        let (trusted, shown) = (keys(&trusted), keys(&own.cert_pem));
        assert_eq!((trusted.len(), shown.len()), (2, 3));
        assert!(shown.iter().all(|key| !trusted.contains(key)));
    }

    #[test]
    fn an_authority_can_be_stored_and_taken_up_again() {
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = (dir.path().join("ca.pem"), dir.path().join("ca.key"));
        let ca = CertificateAuthority::generate(DAY).unwrap();
        ca.credentials().write(&cert, &key).unwrap();
        ca.credentials().write(&cert, &key).unwrap();
        let again = CertificateAuthority::load(&cert, &key).unwrap();
        assert_eq!(name_in(&again.issue_node("c", NodeId(1), DAY).unwrap()), CertifiedName::node("c", NodeId(1)));
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
        }
        let missing = CertificateAuthority::load(&dir.path().join("no"), &key).unwrap_err();
        assert!(missing.to_string().contains("no: "), "{missing}");
    }
}
