//! The encoding of the small files in a data directory or a backup, which [`raft_net::durable::write`] replaces as a whole.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The number of the `format` in one byte, the `value` in postcard, and the CRC-32C of both, little-endian.
pub fn encode(format: u8, value: &impl Serialize) -> Vec<u8> {
    // Writing to memory does not fail.
    let mut bytes = postcard::serialize_with_flavor(value, vec![format]).unwrap_or_default();
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Reads what [`encode`] has written. `None` if the bytes are damaged, or of another format.
pub fn decode<T: DeserializeOwned>(format: u8, bytes: &[u8]) -> Option<T> {
    let (body, sum) = bytes.split_last_chunk()?;
    let fields = body.strip_prefix(&[format]).filter(|_| crc32c::crc32c(body) == u32::from_le_bytes(*sum))?;
    postcard::from_bytes(fields).ok()
}
