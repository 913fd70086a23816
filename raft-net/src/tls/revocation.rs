//! Revocation lists: how nodes read them, and how an authority writes one.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::time::SystemTime;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams};
use rustls::pki_types::CertificateDer;
use time::OffsetDateTime;
use x509_parser::extensions::ParsedExtension;
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

use crate::tls::filter::parse;
use crate::tls::identity::{TlsError, provider, read};
use crate::tls::pem::Source;
use crate::tls::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY, PkiError};

const LIST: &str = "revocation list";

/// The serial number of a certificate. It is written in hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial(BigUint);

impl Serial {
    pub(super) fn of(certificate: &X509Certificate<'_>) -> Self {
        Serial(certificate.serial.clone())
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0.to_bytes_be()))
    }
}

/// A text is no [`Serial`].
#[derive(Debug, thiserror::Error)]
#[error("must be 1 to 20 pairs of hexadecimal digits, as `openssl x509 -noout -serial` prints them")]
#[non_exhaustive]
pub struct NotASerial;

impl FromStr for Serial {
    type Err = NotASerial;

    /// Takes both forms that OpenSSL prints: `serial=0A1B` and `0a:1b`.
    fn from_str(text: &str) -> Result<Self, NotASerial> {
        let digits = text.trim().trim_start_matches("serial=").replace(':', "");
        match HEXLOWER_PERMISSIVE.decode(digits.as_bytes()) {
            Ok(bytes) if (1..=20).contains(&bytes.len()) => Ok(Serial(BigUint::from_bytes_be(&bytes))),
            _ => Err(NotASerial),
        }
    }
}

impl Credentials {
    /// The serial number of the certificate.
    ///
    /// # Errors
    /// The text holds no certificate.
    pub fn serial(&self) -> Result<Serial, PkiError> {
        let source = Source::in_memory(&self.cert_pem);
        let certificates = source.certificates("certificate")?;
        let serial = certificates.first().and_then(parse).map(|own| Serial::of(&own));
        Ok(serial.ok_or_else(|| source.unusable("certificate", "it is damaged"))?)
    }
}

/// The certificates that are revoked. The default has none.
#[derive(Debug, Default)]
pub struct RevocationList {
    revoked_at: BTreeMap<Serial, OffsetDateTime>,
    /// The highest number of the lists that were read. Other tools tell the newer of two lists by their numbers.
    number: BigUint,
}

impl RevocationList {
    /// Reads all lists in a file, in PEM or DER.
    ///
    /// A list can only refuse, and comes from the operator. So its version, dates, issuer and signature do not count,
    /// and no fault in these lets a revoked certificate pass.
    ///
    /// # Errors
    /// The file cannot be read, has no list, or has a damaged one.
    pub fn load(path: &Path) -> Result<Self, TlsError> {
        let file = read(path)?;
        let mut all = RevocationList::default();
        for der in file.revocation_lists(LIST)? {
            let damaged = |_| file.unusable(LIST, "it holds a damaged list: has a line been lost or changed?");
            let (_, list) = CertificateRevocationList::from_der(&der).map_err(damaged)?;
            for entry in list.iter_revoked_certificates() {
                all.revoked_at.insert(Serial(entry.serial().clone()), entry.revocation_date.to_datetime());
            }
            all.number = all.number.max(list.crl_number().cloned().unwrap_or_default());
        }
        Ok(all)
    }

    /// Revokes a certificate as of now. Returns `false` if it was revoked already.
    pub fn add(&mut self, serial: Serial) -> bool {
        let is_new = !self.revoked_at.contains_key(&serial);
        self.revoked_at.entry(serial).or_insert_with(|| SystemTime::now().into());
        is_new
    }

    /// Whether a certificate of `chain` is revoked.
    pub(super) fn revokes(&self, chain: &[CertificateDer<'_>]) -> bool {
        let is_listed = |it: X509Certificate<'_>| self.revoked_at.contains_key(&Serial::of(&it));
        !self.revoked_at.is_empty() && chain.iter().filter_map(parse).any(is_listed)
    }
}

impl CertificateAuthority {
    /// The serial numbers of the certificates in a file. Certificates of authorities are passed over.
    ///
    /// # Errors
    /// The file has no other certificate, or one that this authority has not signed.
    pub fn serials_in(&self, path: &Path) -> Result<Vec<Serial>, PkiError> {
        let authorities = Source::in_memory(&self.credentials().cert_pem).certificates("CA certificate")?;
        let file = read(path)?;
        let certificates = file.certificates("certificate")?;
        let issued: Vec<_> = certificates.iter().filter_map(parse).filter(|it| !it.is_ca()).collect();
        if issued.is_empty() {
            return Err(file.unusable("certificate", "it is an authority's, and not a node's or a client's").into());
        }
        if !issued.iter().all(|it| authorities.iter().any(|authority| has_signed(authority, it))) {
            return Err(file.unusable("certificate", "another authority has signed it").into());
        }
        Ok(issued.iter().map(Serial::of).collect())
    }

    /// The list in PEM, signed by this authority.
    ///
    /// # Errors
    /// The authority's certificate does not allow it to sign such lists.
    pub fn sign_list(&self, list: &RevocationList) -> Result<String, PkiError> {
        let entry = |(serial, time): (&Serial, &OffsetDateTime)| RevokedCertParams {
            serial_number: serial.0.to_bytes_be().into(),
            revocation_time: *time,
            reason_code: None,
            invalidity_date: None,
        };
        let now = SystemTime::now();
        let params = CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + DEFAULT_VALIDITY).into(),
            crl_number: (&list.number + 1u8).to_bytes_be().into(),
            issuing_distribution_point: None,
            revoked_certs: list.revoked_at.iter().map(entry).collect(),
            key_identifier_method: self.key_id.clone(),
        };
        Ok(params.signed_by(&self.issuer)?.pem()?)
    }
}

/// How a list names the key of this `authority`.
pub(super) fn key_id(authority: &X509Certificate<'_>) -> KeyIdMethod {
    let stated = authority.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
        _ => None,
    });
    stated.map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified)
}

fn has_signed(authority: &CertificateDer<'_>, certificate: &X509Certificate<'_>) -> bool {
    let Ok(authority) = webpki::EndEntityCert::try_from(authority) else { return false };
    let signed = certificate.tbs_certificate.as_ref();
    let signature = &certificate.signature_value.data;
    let algorithms = provider().signature_verification_algorithms.all;
    algorithms.iter().any(|algorithm| authority.verify_signature(*algorithm, signed, signature).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serial_is_read_as_openssl_prints_it() {
        for text in ["0a1b", "serial=0A1B\n", "00:0a:1b"] {
            assert_eq!(text.parse::<Serial>().unwrap().to_string(), "0a1b");
        }
        for text in ["", "a1b", "0x0a1b", "billing", &"11".repeat(21)] {
            assert!(text.parse::<Serial>().is_err(), "{text}");
        }
    }

    #[test]
    fn no_list_in_a_file_is_passed_over() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let ca = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
        let pem = ca.sign_list(&RevocationList::default()).unwrap();
        let der = Source::in_memory(&pem).revocation_lists(LIST).unwrap().remove(0);
        let (pem, der) = (pem.as_bytes(), &der[..]);
        let is_read = |parts: [&[u8]; 2]| {
            std::fs::write(&file, parts.concat()).unwrap();
            RevocationList::load(file.path()).is_ok()
        };
        assert!(is_read([pem, pem]) && is_read([der, der]) && is_read([der, b"\n"]));
        assert!(!is_read([pem, der]) && !is_read([der, pem]) && !is_read([der, &der[..50]]));
    }

    #[test]
    fn a_list_keeps_its_entries_and_takes_only_certificates_of_its_authority() {
        let dir = tempfile::tempdir().unwrap();
        let saved = |text: &str| {
            let path = dir.path().join("file");
            std::fs::write(&path, text).unwrap();
            path
        };
        let [ca, other] = [(); 2].map(|()| CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap());
        let client = ca.issue_client("c", "x", DEFAULT_VALIDITY).unwrap();
        let with_authority = saved(&format!("{}{}", ca.credentials().cert_pem, client.cert_pem));
        assert_eq!(ca.serials_in(&with_authority).unwrap(), [client.serial().unwrap()]);
        assert!(other.serials_in(&with_authority).unwrap_err().to_string().contains("another authority"));
        assert!(ca.serials_in(&saved(&ca.credentials().cert_pem)).is_err());

        let mut list = RevocationList::default();
        // The second has its highest bit set, which takes a further byte in DER.
        let serials = [client.serial().unwrap(), "ff01".parse().unwrap()];
        for serial in &serials {
            assert!(list.add(serial.clone()));
            list = RevocationList::load(&saved(&ca.sign_list(&list).unwrap())).unwrap();
        }
        assert_eq!(list.number, BigUint::from(2u8));
        assert!(serials.into_iter().all(|serial| !list.add(serial)));
    }
}
