//! When a backup was made, and of which cluster: the section that follows the header in format 2 of a [file](super::file).
//!
//! ```text
//! seconds since 1970 u64 | is the store u8 | length of the name u8 | cluster's name | crc32c u32
//! ```

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Bytes before the name.
pub(super) const FIXED: usize = 10;
/// Bytes after the name.
const CHECKSUM: usize = 4;
/// The last second of the year 9999. No later time can be printed as a date.
const MAX_SECONDS: u64 = 253_402_300_799;

/// When a backup was made, and of which cluster. This is for people: a restore does not depend on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provenance {
    /// At most [`MAX_SECONDS`].
    seconds: u64,
    is_store: bool,
    /// At most 255 bytes. Empty if the name is unknown.
    cluster: String,
}

impl Provenance {
    /// For a backup that begins now. `is_store` says that its state is known to be the server's key-value store.
    pub fn now(cluster: &str, is_store: bool) -> Self {
        let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let cluster = cluster[..cluster.floor_char_boundary(u8::MAX.into())].to_owned();
        Provenance { seconds: seconds.min(MAX_SECONDS), is_store, cluster }
    }

    /// When the backup began, by the clock of the machine that wrote it.
    pub fn created(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.seconds)
    }

    /// The cluster's name. A node with a transport of the user's does not know it.
    pub fn cluster(&self) -> Option<&str> {
        (!self.cluster.is_empty()).then_some(&self.cluster)
    }

    /// Whether the state is known to be the server's key-value store.
    pub fn is_store(&self) -> bool {
        self.is_store
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.seconds.to_be_bytes().to_vec();
        bytes.extend_from_slice(&[self.is_store.into(), self.cluster.len() as u8]);
        bytes.extend_from_slice(self.cluster.as_bytes());
        let crc = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_be_bytes());
        bytes
    }

    /// The number of bytes that follow the `fixed` ones.
    pub(super) fn length_after(fixed: &[u8; FIXED]) -> usize {
        usize::from(fixed[FIXED - 1]) + CHECKSUM
    }

    /// `None` if the bytes are corrupt.
    pub(super) fn decode(fixed: &[u8; FIXED], rest: &[u8]) -> Option<Self> {
        let (name, crc) = rest.split_last_chunk::<CHECKSUM>()?;
        let [seconds @ .., is_store, _] = *fixed;
        let seconds = u64::from_be_bytes(seconds);
        let cluster = str::from_utf8(name).ok()?.to_owned();
        let is_whole = crc32c::crc32c_append(crc32c::crc32c(fixed), name) == u32::from_be_bytes(*crc);
        (is_whole && seconds <= MAX_SECONDS).then_some(Provenance { seconds, is_store: is_store != 0, cluster })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(bytes: &[u8]) -> Option<Provenance> {
        let (fixed, rest) = bytes.split_first_chunk()?;
        assert_eq!(Provenance::length_after(fixed), rest.len());
        Provenance::decode(fixed, rest)
    }

    #[test]
    fn the_layout_is_fixed() {
        let provenance = Provenance { seconds: 0x6000_0001, is_store: true, cluster: "prod".into() };
        let fields = b"\0\0\0\0\x60\0\0\x01\x01\x04prod";
        let bytes = [&fields[..], &crc32c::crc32c(fields).to_be_bytes()].concat();
        assert_eq!(provenance.encode(), bytes);
        assert_eq!(decoded(&bytes), Some(provenance));
    }

    #[test]
    fn a_long_name_is_cut_and_a_time_without_a_date_is_refused() {
        let long = decoded(&Provenance::now(&"é".repeat(200), false).encode()).unwrap();
        assert_eq!(long.cluster(), Some(&*"é".repeat(127)));
        assert_eq!(decoded(&Provenance::now("", false).encode()).unwrap().cluster(), None);
        assert_eq!(decoded(&Provenance { seconds: MAX_SECONDS + 1, ..long }.encode()), None);
    }
}
