//! The log of slow and large requests. It says who has asked for which keys, and never shows a value.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use raft_net::harmless;
use raft_net::ports::LogLimit;

const SLOW: Duration = Duration::from_millis(100);
/// A request or a reply is large from so many bytes on.
pub const LARGE_BYTES: usize = 512 << 10;
/// Most bytes of a key, or characters of a name, in a line.
const SHOWN: usize = 256;

/// The bound of a range that stands for none.
const UNBOUNDED: &[u8] = &[0];

/// Under load all requests are slow. These must not hide the large ones, which may be the cause.
static SLOW_LINES: LogLimit = LogLimit::new(10);
static LARGE_LINES: LogLimit = LogLimit::new(20);

/// Who has made a request.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    /// The user of its token, or the name in its certificate.
    pub user: Option<&'a str>,
    /// Where it has connected from, if that is known.
    pub address: Option<SocketAddr>,
}

impl Requester<'_> {
    pub(super) fn shown_user(self) -> String {
        shown_name(self.user.unwrap_or_default())
    }

    pub(super) fn shown_address(self) -> Option<String> {
        self.address.map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()).to_string())
    }
}

/// What a log may show of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The kind of request.
    pub method: &'static str,
    /// Its key, or the start of its range; of a transaction, the first one. Empty if it has none.
    pub key: Bytes,
    /// The end of its range. Empty for a single key.
    pub range_end: Bytes,
}

impl Summary {
    /// For a request without keys.
    pub fn of(method: &'static str) -> Self {
        Summary { method, ..Summary::default() }
    }

    /// The range in words, if it has no end.
    pub(super) fn open_range(&self) -> Option<String> {
        (self.range_end == UNBOUNDED).then(|| shown_range(&self.key, &self.range_end))
    }
}

/// What a request has taken.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// From the arrival of the whole request until its reply was ready.
    pub took: Duration,
    /// The size of the request.
    pub request_bytes: usize,
    /// The size of the reply; 0 if there was none.
    pub reply_bytes: usize,
}

impl Load {
    /// Whether the request is slow or large.
    #[inline]
    pub fn is_notable(self) -> bool {
        self.took >= SLOW || self.is_large()
    }

    fn is_large(self) -> bool {
        self.request_bytes.max(self.reply_bytes) >= LARGE_BYTES
    }
}

/// Logs a request whose `load` [is notable](Load::is_notable), unless there have been too many such lines.
#[cold]
pub fn log(requester: Requester<'_>, load: Load, summary: impl FnOnce() -> Summary) {
    let (limit, kind) = if load.is_large() { (&LARGE_LINES, "large") } else { (&SLOW_LINES, "slow") };
    let Some(suppressed) = limit.admit() else { return };
    let summary = summary();
    let range = summary.open_range();
    tracing::warn!(
        target: "requests",
        user = requester.shown_user(),
        address = requester.shown_address(),
        method = summary.method,
        key = shown_key(&summary.key).filter(|_| range.is_none()),
        range_end = shown_key(&summary.range_end).filter(|_| range.is_none()),
        range,
        request_bytes = load.request_bytes,
        reply_bytes = load.reply_bytes,
        took_ms = load.took.as_millis() as u64,
        suppressed = (suppressed > 0).then_some(suppressed),
        "{kind} request"
    );
}

/// The beginning of a key in printable ASCII, with escapes like `\n` and `\xff`. `None` for an empty one.
pub fn shown_key(key: &[u8]) -> Option<String> {
    if key.is_empty() {
        return None;
    }
    let ellipsis = if key.len() > SHOWN { "..." } else { "" };
    Some(format!("{}{ellipsis}", key[..key.len().min(SHOWN)].escape_ascii()))
}

/// A key, or a range of keys, in words.
pub fn shown_range(start: &[u8], end: &[u8]) -> String {
    let first = shown_key(start).unwrap_or_default();
    match shown_key(end) {
        None => format!("the key `{first}`"),
        Some(end_key) if end != UNBOUNDED => format!("the keys from `{first}` before `{end_key}`"),
        Some(_) if start <= UNBOUNDED => "all keys".to_owned(),
        Some(_) => format!("the keys from `{first}` on"),
    }
}

/// The beginning of a name that a client has chosen, made [`harmless`].
pub fn shown_name(name: &str) -> String {
    match name.char_indices().nth(SHOWN) {
        Some((end, _)) => harmless(&name[..end]) + "...",
        None => harmless(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_names_are_escaped_and_short() {
        assert_eq!(shown_key(b"a\n\x1b[2J\xff").unwrap(), r"a\n\x1b[2J\xff");
        assert_eq!(shown_key(&[b'k'; 5000]).unwrap().len(), SHOWN + 3);
        assert_eq!(shown_name("é\n"), r"é\n");
        assert_eq!(shown_name(&"é".repeat(5000)).chars().count(), SHOWN + 3);
    }

    #[test]
    fn a_range_without_an_end_is_put_in_words() {
        assert_eq!(shown_range(b"a", b""), "the key `a`");
        assert_eq!(shown_range(b"a", b"b"), "the keys from `a` before `b`");
        assert_eq!(shown_range(b"a", b"\0"), "the keys from `a` on");
        assert_eq!(shown_range(b"\0", b"\0"), "all keys");
        let up_to = |end| Summary { range_end: Bytes::from_static(end), ..Summary::of("Range") }.open_range();
        assert_eq!(up_to(b"\0").unwrap(), "all keys");
        assert_eq!(up_to(b"b"), None);
    }

    #[test]
    fn only_a_slow_or_large_request_is_notable() {
        let ordinary = Load { took: SLOW / 2, request_bytes: 1000, reply_bytes: 1000 };
        assert!(!ordinary.is_notable());
        assert!(Load { took: SLOW, ..ordinary }.is_notable());
        assert!(Load { request_bytes: LARGE_BYTES, ..ordinary }.is_notable());
        assert!(Load { reply_bytes: LARGE_BYTES, ..ordinary }.is_notable());
    }
}
