//! TLS for a client of a TCP port, with certificates that may come from any tool.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore};

use crate::text::excerpt;
use crate::tls::algorithms::provider_with_p384;
use crate::tls::explain::out_of_date;
use crate::tls::identity::{TlsError, authorities};
use crate::tls::pem::Source;

/// The authorities in a file.
///
/// # Errors
/// [`TlsError`] names the file and what is wrong with it.
pub fn trusted(ca: &Path) -> Result<RootCertStore, TlsError> {
    Ok(authorities(&read(ca)?)?.1)
}

/// Of the system's authorities, those that can be used.
pub fn usable(system: Vec<CertificateDer<'static>>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(system);
    roots
}

/// A client that trusts `roots`, and shows the certificate in the first file of `own`, whose key is in the second.
///
/// # Errors
/// [`TlsError`] names the file and what is wrong with it.
pub fn config(roots: RootCertStore, own: Option<(&Path, &Path)>) -> Result<ClientConfig, TlsError> {
    // In TLS 1.2 the groups must include the curve of the server's certificate.
    let provider = Arc::new(provider_with_p384());
    let builder = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
    let builder = builder.with_root_certificates(roots);
    let Some((cert_path, key_path)) = own else { return Ok(builder.with_no_client_auth()) };
    let cert = read(cert_path)?;
    // One file may have both, and may be a pipe.
    let key = if key_path == cert_path { None } else { Some(read(key_path)?) };
    let key = key.as_ref().unwrap_or(&cert);
    let mut chain = cert.certificates("certificate")?;
    let (private_key, own) = key.key(&chain)?;
    let own = own.ok_or_else(|| TlsError::KeyMismatch { cert: cert.origin.clone(), key: key.origin.clone() })?;
    chain[..=own].rotate_right(1);
    // It is for the server to judge the certificate. `with_client_auth_cert` would refuse one of X.509 version 1.
    let own = CertifiedKey::new(chain, provider.key_provider.load_private_key(private_key)?);
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))))
}

fn read(path: &Path) -> Result<Source, TlsError> {
    Source::read(path).map_err(|(path, source)| TlsError::Read { path, source })
}

/// Why TLS with a server has failed, and what to do about it. "It" is the server.
pub fn explain(error: &rustls::Error) -> String {
    use AlertDescription as Alert;
    match error {
        rustls::Error::InvalidCertificate(fault) => format!("its certificate {}", certificate_fault(fault)),
        rustls::Error::AlertReceived(
            Alert::BadCertificate
            | Alert::CertificateRequired
            | Alert::CertificateExpired
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown
            | Alert::UnknownCA
            | Alert::UnsupportedCertificate,
        ) => "it refuses this client: give --cert and --key, with an unexpired certificate for clientAuth from a CA \
             that the server trusts"
            .to_owned(),
        rustls::Error::AlertReceived(
            Alert::HandshakeFailure | Alert::ProtocolVersion | Alert::InsufficientSecurity,
        )
        | rustls::Error::PeerIncompatible(_) => {
            format!(
                "no TLS version or algorithm in common: allow TLS 1.3, or 1.2 with ECDHE and AES-GCM, and {ALGORITHMS}"
            )
        }
        rustls::Error::InvalidMessage(_) => "it does not speak TLS: write http:// before its address".to_owned(),
        other => excerpt(other.to_string().as_bytes()),
    }
}

const ALGORITHMS: &str = "use a certificate with P-256, P-384, Ed25519 or RSA (2048 bits or more), and SHA-256";

fn certificate_fault(fault: &CertificateError) -> String {
    const CLOCK: &str = "this machine's clock";
    const MAKE_ANOTHER: &str = "issue one with `basicConstraints=CA:FALSE` and its host in `subjectAltName`";
    match fault {
        // Authorities may have the same name. Then it is the signature that fails.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a trusted CA: give the CA's certificate with --cacert".into()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<&str> = presented.iter().map(|name| name_in(name)).collect();
            let names = if names.is_empty() { "no host".to_owned() } else { excerpt(names.join(", ").as_bytes()) };
            format!(
                "is for {names}, not for {}: use a name that it has, or add this one to its `subjectAltName`",
                expected.to_str()
            )
        }
        CertificateError::ExpiredContext { time, not_after } => {
            format!("{}: renew it", out_of_date(false, not_after.as_secs(), CLOCK, time.as_secs()))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            format!("{}: set the clock", out_of_date(true, not_before.as_secs(), CLOCK, time.as_secs()))
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is not for servers: make one with serverAuth in its `extendedKeyUsage`".into()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("or its CA uses an unsupported algorithm: {ALGORITHMS}")
        }
        _ => format!(
            "is a CA certificate, X.509 version 1, or malformed ({}): {MAKE_ANOTHER}",
            excerpt(fault.to_string().as_bytes())
        ),
    }
}

/// The host in a name as the TLS library prints it, like `DnsName("host")`.
fn name_in(printed: &str) -> &str {
    printed.split_once('(').map_or(printed, |(_, rest)| rest.trim_matches(['"', ')']))
}
