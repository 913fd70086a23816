//! When the authority of a certificate expires. This crate trusts an authority whatever its dates are, but most other TLS
//! clients do not.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::X509Certificate;

use crate::tls::filter::parse;

/// The end of the authority that has signed `chain`, if it is among the `authorities`, or is the root in the chain. An
/// authority that was renewed with its key may be there twice: the later end counts.
pub(super) fn valid_until(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Option<SystemTime> {
    let (roots, issued): (Vec<_>, Vec<_>) = chain.iter().filter_map(parse).partition(|it| has_signed(it, it));
    let known = authorities.iter().filter_map(parse).chain(roots);
    known.filter(|authority| issued.iter().any(|it| has_signed(authority, it))).map(|it| end(&it)).max()
}

pub(super) fn end(certificate: &X509Certificate<'_>) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(certificate.validity().not_after.timestamp().try_into().unwrap_or(0))
}

/// While one of our authorities replaces another, both have the same name. The identifiers of their keys tell them apart.
fn has_signed(authority: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let own = authority.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    });
    let named = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref().map(|id| id.0),
        _ => None,
    });
    certificate.issuer() == authority.subject() && own.zip(named).is_none_or(|(own, named)| own == named)
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use crate::tls::identity::TlsIdentity;
    use crate::tls::pki::{CertificateAuthority, DEFAULT_VALIDITY};

    #[test]
    fn of_two_authorities_the_one_counts_that_has_signed() {
        let both = [DEFAULT_VALIDITY, DEFAULT_VALIDITY / 100].map(|days| CertificateAuthority::generate(days).unwrap());
        assert!(both[0].valid_until() > both[1].valid_until());
        let trusted: String = both.iter().map(|authority| authority.credentials().cert_pem.as_str()).collect();
        for authority in &both {
            let own = authority.issue_node("test", NodeId(1), DEFAULT_VALIDITY).unwrap();
            let identity = TlsIdentity::from_pem(&trusted, &own.cert_pem, &own.key_pem).unwrap();
            assert_eq!(identity.authority_valid_until(), Some(authority.valid_until()));
        }
    }
}
