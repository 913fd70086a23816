//! Text for people, which the status page and the commands share.

use raft_core::NodeId;
use raft_node_api::protocol::{Lag, NodeStatus};
use raft_node_runtime::disk::Disk;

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

/// How far the follower `id` is behind this `leader`, as the end of a sentence.
pub fn lag(leader: &NodeStatus, id: NodeId) -> String {
    let Lag { entries, bytes, is_guess, needs_snapshot, silent_ms } = leader.lags.get(&id).copied().unwrap_or_default();
    // Until the follower has acknowledged an entry, the leader counts from index 0, whatever the follower has.
    let is_unknown = leader.followers.get(&id) == Some(&0);
    let behind = match entries {
        // A silent follower may have lost what it had: do not say that it is up to date.
        0 if silent_ms > 0 => return silence(silent_ms),
        0 => "is up to date".to_owned(),
        _ if is_unknown && needs_snapshot => "is behind the start of the log".to_owned(),
        _ if is_unknown => "has an unknown lag".to_owned(),
        _ => {
            let plural = if entries == 1 { "entry" } else { "entries" };
            let size = match (bytes, is_guess) {
                (0, true) => String::new(),
                (_, true) => format!(" (about {})", size(bytes)),
                (_, false) => format!(" ({})", size(bytes)),
            };
            format!("is behind by {entries} {plural}{size}")
        }
    };
    if silent_ms > 0 { format!("{} and {behind}", silence(silent_ms)) } else { behind }
}

/// The remedy for a `disk` that is short of space, if to shrink a store of `store_bytes` would not help.
pub(super) fn remedy_for_other_files(disk: Disk, store_bytes: Option<u64>) -> Option<String> {
    /// A store with less than this part of the used space is not what fills the disk.
    const SMALL_PART: u64 = 10;
    if disk.scarce_inodes.is_some() {
        return Some("delete other files from that file system".to_owned());
    }
    let small = store_bytes.filter(|bytes| *bytes < disk.size.saturating_sub(disk.free) / SMALL_PART)?;
    Some(format!("the store takes only {}: delete other files, or enlarge the disk", size(small)))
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

    fn text(matched: u64, of_follower: Lag) -> String {
        let id = NodeId(2);
        let (followers, lags) = ([(id, matched)].into(), [(id, of_follower)].into());
        lag(&NodeStatus { followers, lags, ..NodeStatus::default() }, id)
    }

    fn behind(entries: u64, silent_ms: u64) -> Lag {
        Lag { entries, silent_ms, ..Lag::default() }
    }

    #[test]
    fn a_silent_follower_is_not_said_to_be_up_to_date() {
        assert_eq!(text(5, behind(0, 0)), "is up to date");
        assert_eq!(text(5, behind(0, 4321)), "not heard for 4.3 s");
        assert_eq!(text(5, behind(7, 83_000)), "not heard for 83 s and is behind by 7 entries (0 B)");
        assert_eq!(text(5, Lag { is_guess: true, ..behind(1, 0) }), "is behind by 1 entry");
    }

    #[test]
    fn a_follower_that_has_acknowledged_nothing_gets_no_figure() {
        assert_eq!(text(0, behind(633, 4321)), "not heard for 4.3 s and has an unknown lag", "a dead former leader");
        let after_restore = Lag { needs_snapshot: true, ..behind(6_372_484_515_773, 0) };
        assert_eq!(text(0, after_restore), "is behind the start of the log");
    }
}
