//! Text for people, which the status page and the commands share.

use raft_node_api::protocol::Lag;

/// Whether a character commands a terminal, breaks the line, or reorders the text around it.
pub fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes the characters that `is_escaped` picks, and bytes that are not UTF-8, as escapes like `\n` and `\x1b`.
pub fn escape(bytes: &[u8], is_escaped: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    let escapes = |text: &mut String, bytes: &[u8]| text.extend(bytes.escape_ascii().map(char::from));
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_escaped(c) { escapes(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()) } else { text.push(c) }
        }
        escapes(&mut text, chunk.invalid());
    }
    text
}

/// Text that stays on its line.
pub fn one_line(text: &str) -> String {
    escape(text.as_bytes(), is_control)
}

pub fn lacks(lag: &Lag) -> String {
    match *lag {
        // A silent follower may have lost what it had: do not say that it has everything.
        Lag { entries: 0, silent_ms, .. } if silent_ms > 0 => silence(silent_ms),
        Lag { silent_ms, .. } if silent_ms > 0 => {
            format!("{} and {}", silence(silent_ms), lacks(&Lag { silent_ms: 0, ..*lag }))
        }
        Lag { entries: 0, .. } => "has everything".to_owned(),
        Lag { entries, bytes, is_guess, .. } => {
            let plural = if entries == 1 { "entry" } else { "entries" };
            let size = match (bytes, is_guess) {
                (0, true) => String::new(),
                (_, true) => format!(" (about {})", size(bytes)),
                (_, false) => format!(" ({})", size(bytes)),
            };
            format!("lacks {entries} {plural}{size}")
        }
    }
}

fn silence(millis: u64) -> String {
    match millis {
        0..10_000 => format!("not heard for {:.1} s", millis as f64 / 1e3),
        _ => format!("not heard for {} s", millis / 1000),
    }
}

/// Formats a number of bytes for people.
pub fn size(bytes: u64) -> String {
    match bytes {
        0..=9_999 => format!("{bytes} B"),
        10_000..=9_999_999 => format!("{} KiB", bytes >> 10),
        10_000_000..=9_999_999_999 => format!("{} MiB", bytes >> 20),
        _ => format!("{} GiB", bytes >> 30),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_follower_that_is_silent_it_is_not_said_that_it_has_everything() {
        let lag = |entries, silent_ms| Lag { entries, silent_ms, ..Lag::default() };
        assert_eq!(lacks(&lag(0, 0)), "has everything");
        assert_eq!(lacks(&lag(0, 4321)), "not heard for 4.3 s");
        assert_eq!(lacks(&lag(7, 83_000)), "not heard for 83 s and lacks 7 entries (0 B)");
        assert_eq!(lacks(&Lag { is_guess: true, ..lag(1, 0) }), "lacks 1 entry");
    }
}
