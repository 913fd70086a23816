//! Revocation lists: how nodes read them, and how an authority writes one.

use std::collections::{BTreeMap, BTreeSet};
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
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate, X509Name};

use crate::tls::algorithms::provider;
use crate::tls::filter::parse;
use crate::tls::identity::{TlsError, read};
use crate::tls::pem::{self, Source};
use crate::tls::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY, PkiError};

const LIST: &str = "CRL";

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
        Ok(serial.ok_or_else(|| source.unusable("certificate", "it is corrupt"))?)
    }
}

/// The name of a CA. As in RFC 5280, it identifies a certificate together with the serial number, whichever key the CA
/// had at the time. Names are compared as text, since tools encode them in different ways.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CaName(String);

impl CaName {
    pub(super) fn of(name: &X509Name<'_>) -> Self {
        CaName(name.to_string().to_lowercase())
    }
}

/// The CAs that are named in one's own files.
#[derive(Debug, Default)]
pub(super) struct KnownCas(BTreeSet<CaName>);

impl KnownCas {
    /// The `trusted` CAs, and those in one's own `chain`.
    pub(super) fn new(trusted: &[CertificateDer<'_>], chain: &[CertificateDer<'_>]) -> Self {
        let subjects = trusted.iter().chain(chain.iter().skip(1)).filter_map(parse).map(|it| CaName::of(it.subject()));
        let issuers = trusted.iter().chain(chain).filter_map(parse).map(|it| CaName::of(it.issuer()));
        KnownCas(subjects.chain(issuers).collect())
    }
}

/// Whether the CRL of the CA `listed_by` concerns a certificate that was `issued_by` a CA.
///
/// The CRL of a known CA concerns only that CA's certificates. Any other CRL concerns all, since the operator has given
/// it in order to revoke something. Beside the `known` CAs, the issuer of the other end's own certificate counts: the
/// handshake has verified that name. The rest of the other end's chain may be made up.
fn concerns(listed_by: &CaName, issued_by: &CaName, known: &KnownCas, issuer_of_leaf: &CaName) -> bool {
    let is_known = known.0.contains(listed_by) || listed_by == issuer_of_leaf;
    listed_by == issued_by || !is_known
}

/// One CRL of a file.
#[derive(Debug)]
struct Crl {
    issuer: CaName,
    revoked_at: BTreeMap<Serial, OffsetDateTime>,
    issued_at: u64,
    number: BigUint,
    der: Vec<u8>,
}

/// Tells which of two [`RevocationList`]s is the newer: that one is greater. All fields are 0 without a list.
///
/// The time comes first, since a new CA numbers its CRLs from 1 again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct CrlVersion {
    /// When the newest CRL of the file was issued, in seconds since 1970.
    pub issued_at: u64,
    /// The number of that CRL, or 0 if it has none.
    pub number: u64,
    /// The entries of all CRLs of the file.
    pub entries: u64,
}

impl CrlVersion {
    /// A version with these fields.
    pub fn new(issued_at: u64, number: u64, entries: u64) -> Self {
        CrlVersion { issued_at, number, entries }
    }
}

/// The certificates that are revoked. The default has none.
#[derive(Debug, Default)]
pub struct RevocationList {
    loaded: Vec<Crl>,
    /// These have no issuer until they are [signed](CertificateAuthority::sign_list).
    added: BTreeMap<Serial, OffsetDateTime>,
}

impl RevocationList {
    /// Reads all lists in a file, in PEM or DER.
    ///
    /// An entry revokes the certificate with its serial number that the list's issuer has issued. If that issuer is no
    /// known CA, the serial number alone counts. A CA is known if it is named in one's own CA file or chain, or has
    /// issued the other end's certificate.
    ///
    /// A list can only refuse, and comes from the operator. So its version, dates and signature do not count, and no
    /// fault in these lets a revoked certificate pass.
    ///
    /// # Errors
    /// The file cannot be read, has no list, or has a damaged one.
    pub fn load(path: &Path) -> Result<Self, TlsError> {
        let file = read(path)?;
        let mut all = RevocationList::default();
        for der in file.revocation_lists(LIST)? {
            let damaged = |_| file.unusable(LIST, "it holds a corrupt CRL: has a line been lost or changed?");
            let (_, list) = CertificateRevocationList::from_der(&der).map_err(damaged)?;
            let entries = list.iter_revoked_certificates();
            all.loaded.push(Crl {
                issuer: CaName::of(list.issuer()),
                revoked_at: entries.map(|it| (Serial(it.serial().clone()), it.revocation_date.to_datetime())).collect(),
                issued_at: list.last_update().timestamp().try_into().unwrap_or(0),
                number: list.crl_number().cloned().unwrap_or_default(),
                der: der.clone(),
            });
        }
        Ok(all)
    }

    /// Revokes the certificates with this serial number as of now. Returns `false` if it was listed already.
    pub fn add(&mut self, serial: Serial) -> bool {
        let is_new = !self.contains(&serial);
        self.added.entry(serial).or_insert_with(|| SystemTime::now().into());
        is_new
    }

    /// Whether this serial number is listed, for any issuer.
    pub fn contains(&self, serial: &Serial) -> bool {
        self.added.contains_key(serial) || self.loaded.iter().any(|crl| crl.revoked_at.contains_key(serial))
    }

    /// How new the list is.
    pub fn version(&self) -> CrlVersion {
        let newest = self.loaded.iter().max_by_key(|crl| (crl.issued_at, &crl.number));
        let entries = self.added.len() + self.loaded.iter().map(|crl| crl.revoked_at.len()).sum::<usize>();
        CrlVersion {
            issued_at: newest.map_or(0, |crl| crl.issued_at),
            number: newest.map_or(0, |crl| u64::try_from(&crl.number).unwrap_or(u64::MAX)),
            entries: entries as u64,
        }
    }

    /// Whether a certificate of `chain` is revoked. The first one must have been verified.
    pub(super) fn revokes(&self, chain: &[CertificateDer<'_>], known: &KnownCas) -> bool {
        if self.version().entries == 0 {
            return false;
        }
        let chain: Vec<_> = chain.iter().filter_map(parse).collect();
        let Some(leaf) = chain.first() else { return false };
        let issuer_of_leaf = CaName::of(leaf.issuer());
        chain.iter().any(|certificate| {
            let serial = Serial::of(certificate);
            let mut listing = self.loaded.iter().filter(|crl| crl.revoked_at.contains_key(&serial));
            self.added.contains_key(&serial)
                || listing.any(|crl| concerns(&crl.issuer, &CaName::of(certificate.issuer()), known, &issuer_of_leaf))
        })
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
            return Err(file.unusable("certificate", "it is a CA certificate, not a node's or a client's").into());
        }
        if !issued.iter().all(|it| authorities.iter().any(|authority| has_signed(authority, it))) {
            return Err(file.unusable("certificate", "another CA has signed it").into());
        }
        Ok(issued.iter().map(Serial::of).collect())
    }

    /// The list in PEM, signed by this authority. The CRLs of other issuers follow it unchanged.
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
        let (own, others): (Vec<_>, Vec<_>) = list.loaded.iter().partition(|crl| crl.issuer == self.name);
        // The earlier date of a repeated revocation stays.
        let entries: BTreeMap<_, _> = list.added.iter().chain(own.iter().flat_map(|crl| &crl.revoked_at)).collect();
        let last_number = list.loaded.iter().map(|crl| crl.number.clone()).max().unwrap_or_default();
        let now = SystemTime::now();
        let params = CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + DEFAULT_VALIDITY).into(),
            crl_number: (last_number + 1u8).to_bytes_be().into(),
            issuing_distribution_point: None,
            revoked_certs: entries.into_iter().map(entry).collect(),
            key_identifier_method: self.key_id.clone(),
        };
        let others: String = others.iter().map(|crl| pem::encode("X509 CRL", &crl.der)).collect();
        Ok(params.signed_by(&self.issuer)?.pem()? + &others)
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
mod tests;
