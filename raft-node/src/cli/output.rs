//! What the client commands print.
//!
//! Text in any script is printed as it is. Characters that would command a terminal are escaped here, for all callers.
//!
//! An error is written as `"cause\nremedy"`. Its second line is [indented](labelled) on standard error, follows a
//! semicolon in the server's text log, and stays in the string in JSON. A text that a node sends to a client is written as
//! `"cause; remedy"`, because the client escapes all line breaks in what it receives.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use data_encoding::BASE64;
use raft_core::NodeId;
use raft_node::client::Page;
use raft_node_cluster::monitoring::text::{escape, is_control, one_line};
use raft_node_runtime::cluster::verify::list;
use serde_json::{Map, Value};
use unicode_width::UnicodeWidthStr as _;

use super::ClientArgs;

/// Ignores a broken pipe. If the reader of the output stops early, this changes neither what the command has done nor
/// its exit code.
pub(super) fn written(result: io::Result<()>) -> Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result.context("cannot write to standard output"),
    }
}

/// Runs `say` on a thread of its own, and waits no longer than `patience`: the reader of the output may have stalled.
///
/// Fails if no thread can be started.
pub(super) fn say_within(patience: Duration, say: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let (said, is_said) = mpsc::channel();
    let speaker = move || {
        say();
        let _ = said.send(());
    };
    thread::Builder::new().spawn(speaker)?;
    let _ = is_said.recv_timeout(patience);
    Ok(())
}

/// Prints a hint for people on standard error.
pub(super) fn hint(text: &str) {
    // The command goes on if it cannot be printed.
    let _ = writeln!(io::stderr(), "{}", lines(text.as_bytes()));
}

/// Prints what a command has done: JSON for programs, text for people.
pub(super) fn line(args: &ClientArgs, json_value: &Value, text: &str) -> Result<()> {
    let printed = if args.json { json(json_value) } else { self::text(text) };
    printed.with_context(|| format!("the command was carried out ({text})"))
}

/// Prints news on standard error while the command goes on, as JSON if that was asked for.
pub(super) fn notice(args: &ClientArgs, kind: &str, text: &str) {
    let line = if args.json { json_line(&serde_json::json!({ kind: text })) } else { labelled(kind, text) };
    // The command goes on if it cannot be printed.
    let _ = writeln!(io::stderr(), "{line}");
}

/// A message with its kind before it. Further lines are indented, so that none passes for a message of its own.
pub(super) fn labelled(kind: &str, text: &str) -> String {
    format!("{kind}: {}", lines(text.as_bytes()).replace('\n', "\n  "))
}

/// A line for each text, after the nodes that have it.
pub(super) fn by_node<'a>(texts: impl IntoIterator<Item = (NodeId, &'a str)>) -> String {
    let mut lines: Vec<(Vec<NodeId>, &str)> = Vec::new();
    for (node, text) in texts {
        match lines.iter_mut().find(|(_, known)| *known == text) {
            Some((nodes, _)) => nodes.push(node),
            None => lines.push((vec![node], text)),
        }
    }
    lines.iter().map(|(nodes, text)| format!("node {}: {text}", list(nodes))).collect::<Vec<_>>().join("\n")
}

/// Prints a line for people.
pub(super) fn text(text: &str) -> Result<()> {
    written(writeln!(io::stdout(), "{}", lines(text.as_bytes())))
}

/// Prints a JSON document on one line.
pub(super) fn json(value: &Value) -> Result<()> {
    written(writeln!(io::stdout(), "{}", json_line(value)))
}

/// A JSON document on one line. JSON itself demands escapes only for the controls below the space.
pub(super) fn json_line(value: &Value) -> String {
    let mut line = String::new();
    for c in value.to_string().chars() {
        // Writing to a string does not fail.
        let _ = if is_control(c) { write!(line, "\\u{:04x}", u32::from(c)) } else { line.write_char(c) };
    }
    line
}

/// Prints a value: byte for byte into a file or a pipe; on a terminal with escapes, and with a line end before the prompt.
pub(super) fn raw(value: &[u8]) -> Result<()> {
    let mut out = io::stdout();
    if out.is_terminal() {
        return written(writeln!(out, "{}", lines(value.strip_suffix(b"\n").unwrap_or(value))));
    }
    written(out.write_all(value).and_then(|()| out.flush()))
}

/// Prints rows with aligned columns. The first row is the heading.
pub(super) fn columns<const N: usize>(rows: &[[String; N]]) -> Result<()> {
    written(io::stdout().write_all(aligned(rows).as_bytes()))
}

/// The same table as a text.
pub(super) fn aligned<const N: usize>(rows: &[[String; N]]) -> String {
    let rows: Vec<[String; N]> = rows.iter().map(|row| row.each_ref().map(|cell| one_line(cell))).collect();
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].width()).max().unwrap_or(0));
    let mut table = String::new();
    for row in rows {
        let padded = |(cell, width): (&String, usize)| format!("{cell}{}", " ".repeat(width - cell.width()));
        let cells: Vec<String> = row.iter().zip(widths).map(padded).collect();
        table.push_str(cells.join("  ").trim_end());
        table.push('\n');
    }
    table
}

/// Prints a page as lines of `key revision value`, with tabs in between and everything unprintable escaped.
pub(super) fn table(page: &Page) -> Result<()> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    let mut lines = page.items.iter().map(|item| writeln!(out, "{}", row(&item.key, item.revision, &item.value)));
    let all = lines.try_for_each(|line| line);
    written(all.and_then(|()| out.flush()))?;
    if page.more {
        hint("there are more keys: raise --limit, or go on after the last one");
    }
    Ok(())
}

/// One line of a [`table`].
pub(super) fn row(key: &[u8], revision: u64, value: &[u8]) -> String {
    format!("{}\t{revision}\t{}", reversible(key), printable(value))
}

/// A key as an object. What is not UTF-8 is given as base64 under another name.
pub(super) fn key_value(key: &[u8], revision: u64, value: &[u8]) -> Value {
    let mut object = Map::new();
    insert_bytes(&mut object, "key", key);
    object.insert("revision".into(), revision.into());
    insert_bytes(&mut object, "value", value);
    Value::Object(object)
}

fn insert_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.into(), text.into()),
        Err(_) => object.insert(format!("{name}_base64"), BASE64.encode(bytes).into()),
    };
}

/// A path as one word for a shell.
pub(super) fn quoted(path: &Path) -> String {
    let text = one_line(&path.to_string_lossy());
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Text that keeps its tabs and its line ends, those of Windows too.
fn lines(bytes: &[u8]) -> String {
    let line = |line: &[u8]| escape(line.strip_suffix(b"\r").unwrap_or(line), |c| is_control(c) && c != '\t');
    bytes.split(|byte| *byte == b'\n').map(line).collect::<Vec<_>>().join("\n")
}

/// One line from which the bytes can be told: backslashes are doubled.
fn reversible(bytes: &[u8]) -> String {
    escape(bytes, |c| is_control(c) || c == '\\')
}

/// A value in a line of a scan. Backslashes are doubled only if something else needs an escape.
fn printable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(is_control) => text.to_owned(),
        _ => reversible(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_safe_for_any_bytes() {
        let text = key_value(b"k", 3, "\u{fc}\n".as_bytes());
        assert_eq!(text.to_string(), "{\"key\":\"k\",\"revision\":3,\"value\":\"\u{fc}\\n\"}");
        let binary = key_value(b"\xff", 1, b"\xfe");
        assert_eq!(binary.to_string(), r#"{"key_base64":"/w==","revision":1,"value_base64":"/g=="}"#);
    }

    #[test]
    fn lines_stay_lines() {
        assert_eq!(printable("\u{fc} x".as_bytes()), "\u{fc} x");
        assert_eq!(printable(b"a\nb"), "a\\nb");
        assert_eq!(printable(b"\xff"), "\\xff");
        assert_eq!(printable("東京\n\\".as_bytes()), r"東京\n\\");
    }

    #[test]
    fn columns_are_aligned_by_width_and_cells_stay_in_them() {
        let rows = [["東京", "a"], ["e\u{301}", "b"], ["\n", "\x1b[2J\u{202e}"]].map(|row| row.map(str::to_owned));
        assert_eq!(aligned(&rows), "東京  a\ne\u{301}     b\n\\n    \\x1b[2J\\xe2\\x80\\xae\n");
    }

    #[test]
    fn a_message_cannot_command_the_terminal_or_forge_another() {
        assert_eq!(labelled("error", "ü\x1b]0;\x07\r\nerror: no\rx"), "error: ü\\x1b]0;\\x07\n  error: no\\rx");
        let value = Value::from("ü\u{7f}\u{9b}\u{202e}");
        assert_eq!(json_line(&value), r#""ü\u007f\u009b\u202e""#);
        assert_eq!(serde_json::from_str::<Value>(&json_line(&value)).unwrap(), value);
    }
}
