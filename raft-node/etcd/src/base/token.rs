//! Tokens as clients have them: 128 random bits in hexadecimal, a dot, and the index of the entry that has their digest.

use aws_lc_rs::digest::{SHA256, digest};
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};

/// The headers that may have a token.
static HEADERS: [HeaderName; 3] =
    [HeaderName::from_static("token"), AUTHORIZATION, HeaderName::from_static("grpc-metadata-token")];

pub(crate) struct Secret(u128);

impl Secret {
    pub(crate) fn random() -> Secret {
        Secret(rand::random())
    }

    pub(crate) fn digest(&self) -> [u8; 32] {
        digest(&SHA256, &self.0.to_be_bytes()).as_ref().try_into().expect("that is the length of a SHA-256")
    }

    pub(crate) fn token(&self, index: u64) -> String {
        format!("{:032x}.{index}", self.0)
    }
}

/// The token of a request, if it has one.
pub(crate) fn find(headers: &HeaderMap) -> Option<&[u8]> {
    let values = HEADERS.iter().filter_map(|name| headers.get(name));
    let token = values.map(HeaderValue::as_bytes).find(|value| !value.is_empty())?;
    match token.split_at_checked("Bearer ".len()) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case(b"Bearer ") => Some(token),
        _ => Some(token),
    }
}

/// Its secret, and its index.
pub(crate) fn parse(token: &[u8]) -> Option<(Secret, u64)> {
    let (secret, index) = str::from_utf8(token).ok()?.split_once('.')?;
    Some((Secret(u128::from_str_radix(secret, 16).ok()?), index.parse().ok()?))
}
