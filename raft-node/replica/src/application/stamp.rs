//! The bytes that carry the agreed time. They lie on disks, so a change needs a new tag.
//!
//! ```text
//! entry     STAMP | time | a command, with or without a session; or TICK
//! snapshot  SNAPSHOT_HEAD | time | a snapshot as it is without the time
//! time      nanoseconds since the Unix epoch, u64 LE
//! ```
//!
//! A library before 0.3.0 passes over an entry with a tag that it does not know, and would then differ from the other nodes.
//! So both tags begin with bytes at which such a library stops.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;

/// The tag of a command, and then 0xc1, with which no value of `MessagePack` begins.
const STAMP: [u8; 7] = *b"\xf5ac1\xc1t1";
/// The head of a snapshot that requires the highest version of the application, and then a tag.
const SNAPSHOT_HEAD: [u8; 20] = *b"\xf5aversn1\xff\xff\xff\xff\xf5atime01";

/// A time as it is stored. Times after the year 2554 count as that year.
pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

pub(crate) fn stamped(time: Duration, proposal: &[u8]) -> Bytes {
    [&STAMP[..], &nanos(time).to_le_bytes(), proposal].concat().into()
}

/// The time of an entry, if it has one, and the rest of the entry.
pub(crate) fn split(payload: &[u8]) -> (Option<Duration>, &[u8]) {
    match payload.strip_prefix(&STAMP).and_then(<[u8]>::split_first_chunk) {
        Some((time, rest)) => (Some(Duration::from_nanos(u64::from_le_bytes(*time))), rest),
        None => (None, payload),
    }
}

/// What a snapshot begins with. Without a time that is nothing, so that older libraries read the snapshot.
pub(crate) fn snapshot_head(time: Option<Duration>) -> Vec<u8> {
    time.map_or_default(|time| [&SNAPSHOT_HEAD[..], &nanos(time).to_le_bytes()].concat())
}

/// The time of a snapshot, if it has one, and the rest of the snapshot.
pub(crate) fn read_snapshot_head(data: &mut dyn Read) -> io::Result<(Option<Duration>, impl Read)> {
    let mut head = Vec::new();
    data.take(SNAPSHOT_HEAD.len() as u64).read_to_end(&mut head)?;
    let mut time = None;
    if head == SNAPSHOT_HEAD {
        let mut nanos = [0; 8];
        data.read_exact(&mut nanos)?;
        time = Some(Duration::from_nanos(u64::from_le_bytes(nanos)));
        head.clear();
    }
    Ok((time, io::Cursor::new(head).chain(data)))
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;
    use crate::application::format::{self, Entry};

    const TIME: Duration = Duration::from_nanos(258);

    #[test]
    fn the_stored_bytes_stay_as_they_are() {
        let tick = stamped(TIME, &format::TICK);
        assert_eq!(tick, &b"\xf5ac1\xc1t1\x02\x01\0\0\0\0\0\0\xf5at1"[..]);
        assert_eq!(split(&tick), (Some(TIME), &format::TICK[..]));
        assert_eq!(split(&tick[..14]), (None, &tick[..14]));
        assert_eq!(snapshot_head(Some(TIME)), b"\xf5aversn1\xff\xff\xff\xff\xf5atime01\x02\x01\0\0\0\0\0\0");
        assert_eq!(snapshot_head(None), b"");
    }

    /// These calls are all that a library before 0.3.0 does with an entry and with the head of a snapshot.
    #[test]
    fn an_older_library_stops_at_a_time_whatever_its_application_is() {
        let tick = stamped(TIME, &format::TICK);
        assert_eq!(Entry::of(&tick), Entry::Command);
        assert!(format::decode::<IgnoredAny>(format::COMMAND, &tick[..]).is_err());
        assert_eq!(format::read_version_head(&mut &snapshot_head(Some(TIME))[..]).unwrap().0, u32::MAX);
    }
}
