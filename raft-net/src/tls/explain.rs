//! Why a certificate is refused or a connection has ended, in words for an operator.

use quinn::ConnectionError;
use rustls::{AlertDescription, CertificateError};
use time::OffsetDateTime;

use crate::text::{excerpt, harmless};
use crate::tls::names::CertifiedName;

/// Why a connection or its handshake has ended, in words. "It" is the other end.
///
/// Anybody can make up the reason with which a handshake is closed. The error's own `Display` prints that as it is; here
/// it is reduced to a few hundred printable ASCII characters.
pub fn explain(error: &ConnectionError) -> String {
    let certificate = match error {
        ConnectionError::TransportError(own) => alert(own.code.into(), &excerpt(own.reason.as_bytes()), true),
        ConnectionError::ConnectionClosed(close) => alert(close.error_code.into(), &excerpt(&close.reason), false),
        _ => None,
    };
    certificate.unwrap_or_else(|| excerpt(error.to_string().as_bytes()))
}

/// Explains a TLS alert (RFC 9001, section 4.8). `is_own`: this end has raised it.
///
/// QUIC keeps only the alert and the text of the TLS library's error. So times and names are picked from that `text`.
fn alert(code: u64, text: &str, is_own: bool) -> Option<String> {
    let alert = AlertDescription::from(u8::try_from(code.checked_sub(0x100)?).ok()?);
    let (certificate, judge, clock) = if is_own {
        ("its certificate", "this end", "this machine's clock")
    } else {
        ("it refuses this end's certificate, which", "it", "its clock")
    };
    let is_early = text.contains("not valid yet");
    let times: Vec<u64> = text.split(' ').filter_map(|word| word.parse().ok()).collect();
    let names: Vec<CertifiedName> = text.split('"').filter_map(CertifiedName::from_dns_name).collect();
    let fault = match (alert, &times[..], &names[..]) {
        (AlertDescription::CertificateExpired, [now, bound, ..], _) => out_of_date(is_early, *bound, clock, *now),
        (AlertDescription::CertificateExpired, ..) => format!("has expired or is not valid yet, by {clock}"),
        (AlertDescription::DecryptError, ..) if text.contains("Unsupported") => {
            format!("is signed with an algorithm that {judge} does not support")
        }
        // Authorities may have the same name. Then it is the signature that fails.
        (AlertDescription::UnknownCA | AlertDescription::DecryptError, ..) => {
            format!("is signed by another CA than the one that {judge} trusts")
        }
        (AlertDescription::BadCertificate, _, [meant, found]) => format!("is for {found}, not for {meant}"),
        (AlertDescription::UnsupportedCertificate, ..) => {
            "lacks an extended key usage: nodes need serverAuth and clientAuth, clients clientAuth".to_owned()
        }
        (AlertDescription::BadCertificate | AlertDescription::CertificateUnknown, ..) => {
            format!("cannot be used: {text}")
        }
        (AlertDescription::CertificateRequired, ..) if is_own => return Some("it has shown no certificate".to_owned()),
        (AlertDescription::NoApplicationProtocol, ..) => {
            let upgrade = "Upgrade nodes older than 0.4.0 to 0.4.0 first, or stop all nodes and upgrade them together";
            return Some(format!("it speaks another protocol, or another version of it. {upgrade}"));
        }
        _ => return None,
    };
    Some(format!("{certificate} {fault}"))
}

/// What is wrong with a certificate whose validity begins (`is_early`) or ends at `bound`. Times are Unix seconds.
pub(crate) fn out_of_date(is_early: bool, bound: u64, clock: &str, now: u64) -> String {
    let what = if is_early { "is not valid yet: it is not valid before" } else { "has expired at" };
    format!("{what} {}, and {clock} says {}", date(bound), date(now))
}

/// What a verifier has found wrong with the form or the signature of a certificate, which is "it".
pub(crate) fn malformed(error: &CertificateError) -> String {
    const SIGNATURES: &str =
        "sign with SHA-256, SHA-384 or SHA-512, and a CA key of P-256, P-384, P-521, Ed25519 or RSA";
    match error {
        CertificateError::Expired => "its validity ends before it begins".to_owned(),
        CertificateError::BadSignature => {
            "it is signed by another CA with the same name, or the CA's RSA key has fewer than 2048 bits".into()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { signature_algorithm_id: id, .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { public_key_algorithm_id: id, .. } => {
            let algorithm = unsupported(id).unwrap_or("an algorithm");
            format!("it is signed using {algorithm}, which is not supported: {SIGNATURES}")
        }
        CertificateError::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::CaUsedAsEndEntity) => "it is marked as a CA: issue it with CA:FALSE".into(),
            Some(webpki::Error::EndEntityUsedAsCa) => "an intermediate certificate is not marked as a CA".into(),
            Some(webpki::Error::PathLenConstraintViolated) => "the CA allows no chain of this length".into(),
            Some(webpki::Error::NameConstraintViolation) => "the CA may not sign one of its names".into(),
            Some(webpki::Error::UnsupportedCertVersion) => {
                "its chain is not all of X.509 version 3: without extensions, OpenSSL makes version 1".into()
            }
            Some(webpki::Error::UnsupportedCriticalExtension) => "it has an unknown critical extension".into(),
            _ => format!("it is malformed ({other})"),
        },
        other => format!("it is malformed ({})", harmless(&other.to_string())),
    }
}

pub(crate) fn date(seconds: u64) -> String {
    match i64::try_from(seconds).map(OffsetDateTime::from_unix_timestamp) {
        Ok(Ok(at)) => format!("{} {:02}:{:02}:{:02} UTC", at.date(), at.hour(), at.minute(), at.second()),
        _ => "a time after the year 9999".to_owned(),
    }
}

/// Algorithms that tools offer and that cannot be used here, by their encoded object identifiers.
const UNSUPPORTED: [(&[u8], &str); 15] = [
    (b"\x06\x05\x2b\x81\x04\x00\x21", "the curve P-224"),
    (b"\x06\x05\x2b\x81\x04\x00\x0a", "the curve secp256k1"),
    (b"\x06\x09\x2b\x24\x03\x03\x02\x08", "a Brainpool curve"),
    (b"\x06\x07\x2a\x86\x48\xce\x3d\x01\x01", "explicit curve parameters in place of the curve's name"),
    (b"\x06\x03\x2b\x65\x71", "Ed448"),
    (b"\x06\x03\x2b\x65\x6e", "X25519"),
    (b"\x06\x07\x2a\x86\x48\xce\x38\x04", "DSA"),
    (b"\x06\x09\x60\x86\x48\x01\x65\x03\x04\x03\x02", "DSA"),
    (b"\x06\x07\x2a\x86\x48\xce\x3d\x04\x01", "ECDSA with SHA-1"),
    (b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x01", "ECDSA with SHA-224"),
    (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x04", "RSA with MD5"),
    (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x05", "RSA with SHA-1"),
    (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0e", "RSA with SHA-224"),
    (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", "RSA-PSS with these parameters"),
    (b"\x06\x08\x2a\x81\x1c\xcf\x55\x01", "SM2"),
];

/// The name of an unsupported algorithm whose identifier occurs in `der`.
pub(crate) fn unsupported(der: &[u8]) -> Option<&'static str> {
    UNSUPPORTED.iter().find(|(identifier, _)| contains(der, identifier)).map(|(_, name)| *name)
}

pub(crate) fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quinn::{ApplicationClose, ConnectionClose, TransportErrorCode, VarInt};
    use rustls::pki_types::UnixTime;

    use super::*;

    fn closed(alert: u8, reason: impl Into<Bytes>) -> ConnectionError {
        let error_code = TransportErrorCode::crypto(alert);
        ConnectionError::ConnectionClosed(ConnectionClose { error_code, frame_type: None, reason: reason.into() })
    }

    #[test]
    fn no_reason_is_passed_on_raw() {
        const RAW: &str = "\x1b[2J\u{9b}\nforged";
        let application = ApplicationClose { error_code: VarInt::from_u32(0), reason: RAW.into() };
        for error in (0..=255).map(|alert| closed(alert, RAW)).chain([ConnectionError::ApplicationClosed(application)])
        {
            let text = explain(&error);
            assert!(!text.contains(char::is_control), "{text:?}");
        }
    }

    #[test]
    fn a_clock_that_is_behind_is_shown_beside_the_date() {
        let at = |seconds| UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));
        let early = CertificateError::NotValidYetContext { time: at(60), not_before: at(1_700_000_000) };
        assert_eq!(
            explain(&closed(AlertDescription::CertificateExpired.into(), rustls::Error::from(early).to_string())),
            "it refuses this end's certificate, which is not valid yet: it is not valid before 2023-11-14 22:13:20 UTC, \
             and its clock says 1970-01-01 00:01:00 UTC"
        );
        assert_eq!(date(u64::MAX), "a time after the year 9999");
    }
}
