//! Which certificates are refused although their authority has signed them: by a revocation list, or by their names.

use std::path::PathBuf;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::der_parser::asn1_rs::Tag;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::tls::identity::TlsError;
use crate::tls::revocation::RevocationList;

/// The default refuses nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restrictions {
    /// A file with revocation lists, in PEM or DER.
    pub revocation_list: Option<PathBuf>,
    /// Unless it is empty, the last common name of a certificate must be one of these.
    pub common_names: Vec<String>,
    /// Unless it is empty, a certificate must name one of these hosts.
    pub hosts: Vec<String>,
}

/// Why the [`Restrictions`] refuse the other end, which is "it".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Excluded {
    /// Its own, or an intermediate one.
    #[error("its certificate is revoked")]
    Revoked,
    /// See [`Restrictions::common_names`].
    #[error("its certificate has none of the allowed common names")]
    CommonName,
    /// See [`Restrictions::hosts`].
    #[error("its certificate names none of the allowed hosts")]
    Host,
}

impl Restrictions {
    /// Reads the file with the revocation lists, if there is one.
    pub(super) fn load_list(&self) -> Result<RevocationList, TlsError> {
        self.revocation_list.as_deref().map_or_else(|| Ok(RevocationList::default()), RevocationList::load)
    }

    /// `chain` is what the other end has shown, its own certificate first.
    pub(super) fn check_names(&self, chain: &[CertificateDer<'_>]) -> Result<(), Excluded> {
        let Restrictions { common_names, hosts, .. } = self;
        let own = chain.first();
        let name = own.and_then(common_name);
        if !common_names.is_empty() && !name.is_some_and(|name| common_names.contains(&name)) {
            return Err(Excluded::CommonName);
        }
        if !hosts.is_empty() && !hosts.iter().any(|host| own.is_some_and(|own| names(own, host))) {
            return Err(Excluded::Host);
        }
        Ok(())
    }
}

pub(super) fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

/// Whether a certificate has this host name or IP address among its subject alternative names.
pub(super) fn names(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let (Ok(certificate), Ok(host)) = (ParsedCertificate::try_from(certificate), ServerName::try_from(host)) else {
        return false;
    };
    rustls::client::verify_server_name(&certificate, &host).is_ok()
}

/// The host names and wildcards among a certificate's subject alternative names.
pub(crate) fn dns_names(der: &CertificateDer<'_>) -> Vec<String> {
    let Some(certificate) = parse(der) else { return Vec::new() };
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return Vec::new() };
    let dns_name = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    };
    extension.value.general_names.iter().filter_map(dns_name).collect()
}

/// Which common name counts if a certificate's subject has several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CommonName {
    /// None: such a certificate is refused. OpenSSL takes the first name and etcd the last, so an authority may have
    /// checked another name than the one that would count.
    Only,
    /// As in etcd.
    Last,
}

/// Whether a certificate's subject has more than one common name.
pub(super) fn has_several_common_names(der: &CertificateDer<'_>) -> bool {
    parse(der).is_some_and(|certificate| certificate.subject().iter_common_name().count() > 1)
}

/// The last one, if there are several.
pub(super) fn common_name(der: &CertificateDer<'_>) -> Option<String> {
    let certificate = parse(der)?;
    let value = certificate.subject().iter_common_name().last()?.attr_value();
    // Older tools use these two encodings for a name with a character such as `_`.
    let name = match value.tag() {
        Tag::T61String => value.data.iter().copied().map(char::from).collect(),
        Tag::BmpString => {
            let units: Vec<_> = value.data.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
            String::from_utf16(&units).ok()?
        }
        _ => String::from_utf8(value.data.to_vec()).ok()?,
    };
    Some(name).filter(|name| !name.is_empty())
}
