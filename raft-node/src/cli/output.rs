//! What the client commands print.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use data_encoding::BASE64;
use raft_node::client::Page;
use serde_json::{Map, Value};

use super::ClientArgs;

/// Ignores a broken pipe. If the reader of the output stops early, this changes neither what the command has done nor
/// its exit code.
fn written(result: io::Result<()>) -> Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => Ok(result?),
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
    let _ = writeln!(io::stderr(), "{text}");
}

/// JSON for programs, text for people.
pub(super) fn line(args: &ClientArgs, json_value: &Value, text: &str) -> Result<()> {
    if args.json { json(json_value) } else { self::text(text) }
}

/// Prints news on standard error while the command goes on, as JSON if that was asked for.
pub(super) fn notice(args: &ClientArgs, kind: &str, text: &str) {
    let line = if args.json { serde_json::json!({ kind: text }).to_string() } else { format!("{kind}: {text}") };
    // The command goes on if it cannot be printed.
    let _ = writeln!(io::stderr(), "{line}");
}

/// Prints a line for people.
pub(super) fn text(text: &str) -> Result<()> {
    written(writeln!(io::stdout(), "{text}"))
}

/// Prints a JSON document on one line.
pub(super) fn json(value: &Value) -> Result<()> {
    written(writeln!(io::stdout(), "{value}"))
}

/// Prints a value as it is. On a terminal, a line end follows, so that the prompt begins on a new line.
pub(super) fn raw(value: &[u8]) -> Result<()> {
    let mut out = io::stdout();
    let end: &[u8] = if out.is_terminal() && !value.ends_with(b"\n") { b"\n" } else { b"" };
    written(out.write_all(value).and_then(|()| out.write_all(end)).and_then(|()| out.flush()))
}

/// Prints rows with aligned columns. The first row is the heading.
pub(super) fn columns<const N: usize>(rows: &[[String; N]]) -> Result<()> {
    written(io::stdout().write_all(aligned(rows).as_bytes()))
}

/// The same table as a text.
pub(super) fn aligned<const N: usize>(rows: &[[String; N]]) -> String {
    let widths: [usize; N] = std::array::from_fn(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let mut table = String::new();
    for row in rows {
        let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        table.push_str(cells.join("  ").trim_end());
        table.push('\n');
    }
    table
}

/// Prints a page as lines of `key revision value`, with tabs in between and everything unprintable escaped.
pub(super) fn table(page: &Page) -> Result<()> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    let mut lines = page
        .items
        .iter()
        .map(|item| writeln!(out, "{}\t{}\t{}", item.key.escape_ascii(), item.revision, printable(&item.value)));
    let all = lines.try_for_each(|line| line);
    written(all.and_then(|()| out.flush()))?;
    if page.more {
        hint("there are more keys: raise --limit, or go on after the last one");
    }
    Ok(())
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

fn printable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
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
    }
}
