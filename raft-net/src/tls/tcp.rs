//! TLS for a TCP port whose clients check host names, and whose certificates may come from any tool.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::tls::identity::{TlsError, authorities, provider};
use crate::tls::names::{CertifiedName, NameError, PeerIdentity, valid_until};
use crate::tls::pem::Source;

/// A server that shows `cert`, and demands a certificate that `ca` has signed. Also returns when `cert` expires.
///
/// # Errors
/// [`TlsError`] names the file and what is wrong with it.
pub fn server_config(ca: &Path, cert: &Path, key: &Path) -> Result<(ServerConfig, SystemTime), TlsError> {
    let read = |path| Source::read(path).map_err(|(path, source)| TlsError::Read { path, source });
    let (ca, cert, key) = (read(ca)?, read(cert)?, read(key)?);
    let (_, roots) = authorities(&ca)?;
    let mut chain = cert.certificates("certificate")?;
    let (private_key, own) = key.key(&chain)?;
    let own = own.ok_or_else(|| TlsError::KeyMismatch { cert: cert.origin.clone(), key: key.origin.clone() })?;
    chain[..=own].rotate_right(1);
    let expires =
        valid_until([&*chain[0]].into_iter()).map_err(|source| TlsError::Name { cert: cert.origin, source })?;
    let provider = Arc::new(provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build()?;
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok((config.with_client_cert_verifier(verifier).with_single_cert(chain, private_key)?, expires))
}

/// The name of the client that holds a certificate. That is its common name, unless the certificate is in the form of
/// [`CertifiedName`]: then it must be for a client of `cluster`. `None`: it names no such client.
pub fn client_name(der: &[u8], cluster: &str) -> Option<String> {
    match CertifiedName::from_certificate(der) {
        Ok(CertifiedName { cluster: own, identity: PeerIdentity::Client { name } }) if own == cluster => Some(name),
        Err(NameError::Unnamed) => {
            let (_, certificate) = X509Certificate::from_der(der).ok()?;
            let name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
            Some(name.to_owned())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;
    use crate::tls::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY};

    #[test]
    fn a_client_is_known_by_our_name_for_it_or_else_by_its_common_name() {
        let ca = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
        let name = |issued: Result<Credentials, _>| {
            let certificates = Source::in_memory(&issued.unwrap().cert_pem).certificates("certificate").unwrap();
            client_name(&certificates[0], "prod")
        };
        assert_eq!(name(ca.issue_client("prod", "shop", DEFAULT_VALIDITY)).as_deref(), Some("shop"));
        assert_eq!(name(ca.issue_client("test", "shop", DEFAULT_VALIDITY)), None);
        assert_eq!(name(ca.issue_node("prod", NodeId(1), DEFAULT_VALIDITY)), None);
        assert_eq!(name(ca.issue_server(&["db.example".into()], DEFAULT_VALIDITY)).as_deref(), Some("db.example"));
    }
}
