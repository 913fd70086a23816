//! Calls members as etcd's tools do: by name and hexadecimal id.
//!
//! Messages of all crates, and those that other nodes send, have an id in decimal. The id of a member that is started as
//! etcd is a hash of 53 bits, which no other number in a text equals. So the finished text is rewritten.

use std::borrow::Cow;
use std::collections::BTreeMap;

use raft_core::NodeId;
use raft_node_api::MemberInfo;

/// A shorter number is taken for no id.
const FEWEST_DIGITS: usize = 10;

/// Writes each id in `names` as `NAME (HEX)`, or as `HEX` if its name is empty. The result is as safe in HTML and in a
/// string of JSON as `text` is.
pub fn in_etcds_words(text: &str, names: &BTreeMap<NodeId, String>) -> String {
    let mut rewritten = String::with_capacity(text.len());
    for piece in text.split_inclusive(|c: char| !c.is_ascii_alphanumeric()) {
        let word = piece.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        // A number of JSON, or a part of a name.
        let stays = rewritten.ends_with("\":") || rewritten.ends_with('-');
        rewritten += &if stays { word.into() } else { rewrite(word, names) };
        rewritten += &piece[word.len()..];
    }
    rewritten
}

fn rewrite<'a>(word: &'a str, names: &BTreeMap<NodeId, String>) -> Cow<'a, str> {
    // `n7` is how `Debug` writes an id.
    let digits = word.strip_prefix('n').unwrap_or(word);
    let Some(id) = digits.parse().ok().filter(|_| digits.len() >= FEWEST_DIGITS) else { return word.into() };
    match names.get(&NodeId(id)) {
        Some(name) if MemberInfo::check_name(name).is_ok() => format!("{name} ({id:x})").into(),
        None if digits == word => word.into(),
        _ => format!("{id:x}").into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_of_members_are_rewritten() {
        let names = [(0xab_0000_0001, "db-1"), (0xab_0000_0002, ""), (0xab_0000_0003, "<b>"), (7, "short")];
        let names = names.map(|(id, name)| (NodeId(id), name.to_owned())).into();
        for (text, expected) in [
            ("Node 734439407617 leads.", "Node db-1 (ab00000001) leads."),
            (r#"{"peer":"734439407618","n":734439407618}"#, r#"{"peer":"ab00000002","n":734439407618}"#),
            ("voters=[n734439407619, n734439407620]", "voters=[ab00000003, ab00000004]"),
            ("ü 7, revision 734439407620, node-734439407617", "ü 7, revision 734439407620, node-734439407617"),
        ] {
            assert_eq!(in_etcds_words(text, &names), expected);
        }
    }
}
