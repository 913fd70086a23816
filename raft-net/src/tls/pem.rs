//! Reads certificates and keys from files in PEM or DER, and says what is wrong with any other file.
//!
//! Any file may hold a key, whatever it was given as. So no error quotes a file, or a parser that has read one.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::der_parser::parse_der;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate, X509CertificationRequest};

use crate::tls::algorithms::provider;
use crate::tls::explain::{contains, unsupported};
use crate::tls::identity::TlsError;

/// Longest file that is read, in bytes. A bundle of all public authorities has a few hundred KiB.
const MAX_FILE: u64 = 16 << 20;

/// What comes before the seed in an Ed25519 key that ring 0.16 has made.
const ED25519_OF_RING: &[u8] = b"\x30\x53\x02\x01\x01\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

const BEGIN: &str = "-----BEGIN";
const BEGIN_IN_BASE64: &str = "LS0tLS1CRUdJTi";
/// How certificates and keys begin in base64.
const DER_IN_BASE64: [&str; 4] = ["MI", "MH", "MC4C", "MFEC"];
const CERTIFICATE: &str = "a certificate";
const KEY: &str = "a private key";
const REVOCATIONS: &str = "a CRL";
const ENCRYPTED: &str =
    "an encrypted key, and there is no way to enter a passphrase: decrypt it with `openssl pkey -in FILE -out NEW`";
const REQUEST: &str = "a certificate signing request (CSR), which the CA has yet to sign";
const PKCS7: &str = "a PKCS#7 bundle: convert it with `openssl pkcs7 -print_certs`";
const SSH: &str = "an SSH key, which TLS cannot use";

/// The contents of a file, or a text in memory.
pub(crate) struct Source {
    /// The file, or `in memory`.
    pub(crate) origin: String,
    bytes: Vec<u8>,
}

impl Source {
    /// Fails with the path, as it may be shown, and the cause.
    pub(crate) fn read(path: &Path) -> Result<Self, (PathBuf, io::Error)> {
        let mut bytes = Vec::new();
        match File::open(path).and_then(|file| file.take(MAX_FILE).read_to_end(&mut bytes)) {
            Ok(size) if size as u64 == MAX_FILE => {
                Err((path.to_owned(), io::Error::other("it is too large to hold a certificate or key")))
            }
            Ok(0) if path.metadata().is_ok_and(|file| !file.is_file()) => {
                let cause = "it is empty: a pipe can be read only once, so what is needed twice must be a regular file";
                Err((path.to_owned(), io::Error::other(cause)))
            }
            Ok(_) => Ok(Source { origin: path.display().to_string(), bytes }),
            Err(error) if is_contents(&path.to_string_lossy()) => {
                let cause = "this is the text of a key or certificate: put it into a file, and give the file's name";
                Err(("(not shown)".into(), io::Error::new(error.kind(), cause)))
            }
            Err(error) => Err((path.to_owned(), error)),
        }
    }

    pub(crate) fn in_memory(text: &str) -> Self {
        Source { origin: "in memory".to_owned(), bytes: text.into() }
    }

    /// All certificates; at least one. `what` is their purpose.
    pub(crate) fn certificates(&self, what: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let found = self.all(what, CERTIFICATE)?;
        if found.iter().any(|der| !matches!(X509Certificate::from_der(der), Ok(([], _)))) {
            return Err(self.unusable(what, "it holds a corrupt certificate: has a line been lost or changed?"));
        }
        Ok(found.into_iter().map(CertificateDer::from).collect())
    }

    /// All revocation lists, in DER; at least one.
    pub(crate) fn revocation_lists(&self, what: &'static str) -> Result<Vec<Vec<u8>>, TlsError> {
        let lists = self.all(what, REVOCATIONS)?;
        // Neither reader notices what follows in the other form, and a list that is passed over revokes nothing.
        let in_der: usize = der_objects(&self.bytes).iter().map(|object| object.der.len()).sum();
        let rest = &self.bytes[in_der..];
        let begins_list = |at| CertificateRevocationList::from_der(&rest[at..]).is_ok();
        let is_whole = if in_der > 0 { rest.trim_ascii().is_empty() } else { !(0..rest.len()).any(begins_list) };
        if !is_whole {
            return Err(self.unusable(what, "it mixes DER and PEM, or a CRL in DER is truncated"));
        }
        Ok(lists)
    }

    /// The first private key, if the TLS library can sign with it, and the first of `certificates` that it belongs to.
    pub(crate) fn key(
        &self,
        certificates: &[CertificateDer<'_>],
    ) -> Result<(PrivateKeyDer<'static>, Option<usize>), TlsError> {
        let what = "private key";
        let mut der = self.all(what, KEY)?.swap_remove(0);
        // ring 0.16 wrote the public key with a wrong tag, which AWS-LC refuses. The seed is enough.
        if let Some(seed) = der.strip_prefix(ED25519_OF_RING).and_then(|rest| rest.get(..32)) {
            der = ed25519_key(seed);
        }
        let refused = || self.unusable(what, key_fault(&der));
        let key = PrivateKeyDer::try_from(der.clone()).map_err(|_| refused())?;
        let signer = provider().key_provider.load_private_key(key.clone_key()).map_err(|_| refused())?;
        let is_own = |certificate: &CertificateDer<'_>| {
            X509Certificate::from_der(certificate)
                .is_ok_and(|(_, parsed)| signer.public_key().as_deref() == Some(parsed.public_key().raw))
        };
        Ok((key, certificates.iter().position(is_own)))
    }

    pub(crate) fn unusable(&self, what: &'static str, reason: impl Into<String>) -> TlsError {
        TlsError::Pem { what, origin: self.origin.clone(), reason: reason.into() }
    }

    /// All items of this kind; at least one.
    fn all(&self, what: &'static str, kind: &'static str) -> Result<Vec<Vec<u8>>, TlsError> {
        let (text, ..) = encoding_rs::UTF_8.decode(&self.bytes);
        // Without its zeros, ASCII is the same in UTF-8 and UTF-16.
        let ascii: Vec<u8> = self.bytes.iter().copied().filter(|byte| *byte != 0).collect();
        if text.contains(BEGIN) && String::from_utf8_lossy(&ascii).matches(BEGIN).count() > text.matches(BEGIN).count()
        {
            return Err(self.unusable(what, "it mixes UTF-8 and UTF-16, as after `>>` in PowerShell: save it as UTF-8"));
        }
        let mut held: Vec<_> = section_labels(&text).filter_map(|(label, _)| kind_of_label(label)).collect();
        let found = if held.is_empty() {
            let objects = der_objects(&self.bytes);
            held.extend(objects.iter().map(|object| object.kind));
            objects.iter().filter(|object| object.kind == kind).map(|object| object.der.to_vec()).collect()
        } else {
            pem_sections(&text, kind)
        };
        // The parser skips what it does not recognise. A bundle must not lose an authority or a revocation that way.
        if found.len() < held.iter().filter(|held| **held == kind).count() {
            return Err(self.unusable(what, why_unreadable(&text, kind)));
        }
        if found.is_empty() {
            // A certificate beside an encrypted key is not what is wrong with the file.
            let reason = match held.into_iter().min_by_key(|other| [CERTIFICATE, KEY].contains(other)) {
                Some(other @ (CERTIFICATE | KEY)) => format!("it holds {other}, not {kind}"),
                Some(other) => format!("it holds {other}"),
                None => why_neither_pem_nor_der(&self.bytes, &text, kind),
            };
            return Err(self.unusable(what, reason));
        }
        Ok(found)
    }
}

/// The Ed25519 key with this `seed` of 32 bytes, in PKCS #8 (RFC 8410, section 7).
pub(super) fn ed25519_key(seed: &[u8]) -> Vec<u8> {
    [b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20", seed].concat()
}

/// A section in the form of RFC 7468.
pub(crate) fn encode(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(|line| BASE64.encode(line)).collect();
    format!("{BEGIN} {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// The label of a key's section.
pub(crate) fn label(key: &PrivateKeyDer<'_>) -> &'static str {
    match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    }
}

/// Whether what was given as the name of a file is its contents: PEM, base64 of that, or base64 of DER.
fn is_contents(name: &str) -> bool {
    let name = name.replace("\\n", "").replace(char::is_whitespace, "");
    let is_der =
        |(at, _)| name[at..].bytes().take_while(|c| c.is_ascii_alphanumeric() || b"+/".contains(c)).count() >= 64;
    name.contains(BEGIN)
        || name.contains(BEGIN_IN_BASE64)
        || DER_IN_BASE64.iter().any(|start| name.match_indices(start).any(is_der))
}

/// The contents of the sections of this kind that can be read.
fn pem_sections(text: &str, kind: &str) -> Vec<Vec<u8>> {
    let is_wanted = |section: SectionKind| match section {
        SectionKind::Certificate => kind == CERTIFICATE,
        SectionKind::PrivateKey | SectionKind::RsaPrivateKey | SectionKind::EcPrivateKey => kind == KEY,
        SectionKind::Crl => kind == REVOCATIONS,
        _ => false,
    };
    let sections = <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()).flatten();
    sections.filter(|(section, _)| is_wanted(*section)).map(|(_, der)| der).collect()
}

/// The label of each section that a person would see in the text, with its line. Comments do not count.
fn section_labels(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let is_comment = |line: &str| ["#", ";", "//"].iter().any(|mark| line.trim_start().starts_with(mark));
    text.split(['\n', '\r']).filter(move |line| !is_comment(line)).flat_map(|line| {
        let labels = line.split("BEGIN ").skip(1);
        let labels = labels.filter_map(|rest| rest.split(|c: char| !c.is_ascii_alphanumeric() && c != ' ').next());
        labels.map(move |label| (label, line))
    })
}

/// `None` for sections that only accompany others, like `EC PARAMETERS`.
fn kind_of_label(label: &str) -> Option<&'static str> {
    Some(match label.trim() {
        "CERTIFICATE" | "X509 CERTIFICATE" => CERTIFICATE,
        "ENCRYPTED PRIVATE KEY" => ENCRYPTED,
        "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => KEY,
        "DSA PRIVATE KEY" => "a DSA key, which is not supported",
        "OPENSSH PRIVATE KEY" => SSH,
        "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => REQUEST,
        "PUBLIC KEY" | "RSA PUBLIC KEY" => "only a public key",
        "TRUSTED CERTIFICATE" => {
            "a certificate with OpenSSL's trust settings: remove them with `openssl x509 -in FILE`"
        }
        "PKCS7" | "CMS" => PKCS7,
        "X509 CRL" => REVOCATIONS,
        _ => return None,
    })
}

/// Why the parser has not read a section of this kind.
fn why_unreadable(text: &str, kind: &str) -> String {
    let is_misplaced = |(label, line): (&str, &str)| line.trim_end_matches(' ') != format!("{BEGIN} {label}-----");
    if kind == KEY && text.contains("Proc-Type: 4,ENCRYPTED") {
        format!("it holds {ENCRYPTED}")
    } else if section_labels(text).any(is_misplaced) {
        format!(
            "it holds {kind} whose `{BEGIN} ...-----` is not alone on its line: restore the line breaks, and remove \
             indentation, quotes and invisible characters"
        )
    } else if text.contains("BEGIN X509 CERTIFICATE") {
        "it has the obsolete label `X509 CERTIFICATE`: write `CERTIFICATE`".to_owned()
    } else {
        format!("it holds {kind} that is truncated or corrupt")
    }
}

fn why_neither_pem_nor_der(bytes: &[u8], text: &str, kind: &str) -> String {
    let text = text.trim_start();
    let held = if text.is_empty() {
        return "it is empty".to_owned();
    } else if text.starts_with(BEGIN_IN_BASE64) {
        "PEM that is encoded once more: decode it with `base64 -d`"
    } else if DER_IN_BASE64.iter().any(|start| text.starts_with(start)) {
        "base64 without the lines `-----BEGIN ...` and `-----END ...`"
    } else if ["ssh-", "ecdsa-sha2-", "PuTTY-"].iter().any(|start| text.starts_with(start)) {
        SSH
    } else if bytes.starts_with(b"\xfe\xed\xfe\xed") {
        "a Java key store: export its contents as PEM"
    } else if matches!(bytes, [0x30, 0x81 | 0x82, ..]) {
        "DER that is truncated, corrupt, or neither a certificate nor a private key"
    } else if text.contains('\0') {
        "binary data, or UTF-16 without a byte order mark: save PEM as UTF-8"
    } else {
        return format!("it does not hold {kind}, in PEM (`{BEGIN} ...`) or in DER");
    };
    format!("it holds {held}")
}

struct DerObject<'a> {
    /// What it is, in words.
    kind: &'static str,
    der: &'a [u8],
}

/// The objects in DER with which `bytes` begin.
fn der_objects(mut bytes: &[u8]) -> Vec<DerObject<'_>> {
    let mut objects = Vec::new();
    while let Ok((rest, object)) = parse_der(bytes) {
        let der = &bytes[..bytes.len() - rest.len()];
        let version = object.as_sequence().ok().and_then(|fields| fields.first()?.as_u32().ok());
        let kind = if X509Certificate::from_der(der).is_ok() {
            CERTIFICATE
        } else if X509CertificationRequest::from_der(der).is_ok() {
            REQUEST
        } else if CertificateRevocationList::from_der(der).is_ok() {
            REVOCATIONS
        } else if version == Some(3) {
            "a PKCS#12 archive (.p12, .pfx): convert it with `openssl pkcs12 -in FILE -nodes -out NEW`"
        } else if version.is_some() {
            KEY
        } else if contains(der, b"\x2a\x86\x48\x86\xf7\x0d\x01\x05") {
            ENCRYPTED
        } else if contains(der, b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02") {
            PKCS7
        } else {
            break;
        };
        objects.push(DerObject { kind, der });
        bytes = rest;
    }
    objects
}

/// Why the TLS library cannot sign with this key.
fn key_fault(der: &[u8]) -> String {
    const SUPPORTED: &str = "use the curve P-256, P-384 or P-521, Ed25519, or RSA with 2048 to 8192 bits";
    if parse_der(der).is_err() {
        "it holds a corrupt key: has a line been lost or changed?".to_owned()
    } else if let Some(algorithm) = unsupported(der) {
        format!("the key uses {algorithm}, which is not supported: {SUPPORTED}")
    } else if let Some(bits) = rsa_bits(der).filter(|bits| !(2048..=8192).contains(bits)) {
        format!("an RSA key of {bits} bits is not supported: {SUPPORTED}")
    } else {
        format!("the key is corrupt, or has an unsupported type or curve: {SUPPORTED}")
    }
}

/// Size of the modulus of an RSA key, in PKCS #1 or PKCS #8.
fn rsa_bits(der: &[u8]) -> Option<u64> {
    let fields = |der| parse_der(der).ok()?.1.as_sequence().ok().cloned();
    let key = match &fields(der)?[..] {
        [_, _, inner] => fields(inner.as_slice().ok()?)?,
        key => key.to_vec(),
    };
    match &key[..] {
        [_, modulus, _, _, _, _, _, _, _] => Some(modulus.as_biguint().ok()?.bits()),
        _ => None,
    }
}
