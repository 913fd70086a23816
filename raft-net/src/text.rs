//! Text that comes from the network, made fit for a terminal or a log.

use std::fmt::Write as _;

/// Longest explanation from the other end of a connection that is kept, in characters: enough for two sentences.
const EXCERPT: usize = 300;

/// `text` with an escape, like `\n` or `\u{1b}`, for each character that would act on a terminal or forge a line of a
/// log: control characters (C0 and C1), line separators, and the marks that change the direction of writing.
///
/// All other text stays as it is, so it does no harm to call this twice.
///
/// ```
/// assert_eq!(raft_net::harmless("\x1b[2JGrüße\n"), r"\u{1b}[2JGrüße\n");
/// ```
pub fn harmless(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control()
            || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
        {
            // Writing to a string does not fail.
            let _ = write!(shown, "{}", c.escape_default());
        } else {
            shown.push(c);
        }
    }
    shown
}

/// The beginning of an explanation from the other end of a connection, in printable ASCII.
pub(crate) fn excerpt(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    let shown = |c: char| if c == ' ' || c.is_ascii_graphic() { c } else { '?' };
    let mut kept: String = text.chars().take(EXCERPT).map(shown).collect();
    if text.chars().nth(EXCERPT).is_some() {
        kept.push_str("...");
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_acts_on_a_terminal_is_escaped() {
        let raw = "\x1b]0;title\x07\r\n\t\0\x7f\u{9b}\u{85}\u{202e}\u{2066}\u{2028}";
        let shown = r"\u{1b}]0;title\u{7}\r\n\t\u{0}\u{7f}\u{9b}\u{85}\u{202e}\u{2066}\u{2028}";
        assert_eq!([raw, shown].map(harmless), [shown; 2]);
        let text = "Grüße, 東京, שלום, 👩‍💻, \"C:\\temp\", it's `x`";
        assert_eq!(harmless(text), text);
    }

    #[test]
    fn an_excerpt_is_short() {
        let long = excerpt(&[b'x'; 5000]);
        assert_eq!((long.len(), long.ends_with("x...")), (EXCERPT + 3, true));
        assert_eq!(excerpt(&[b'x'; EXCERPT]).len(), EXCERPT);
    }
}
