//! From the bytes of a file to its sections, and what to say if it is not TOML of the expected shape.
//!
//! No message quotes a line of the file: it may be a private key that was given by mistake.

use std::char::REPLACEMENT_CHARACTER;
use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsFd as _;
use std::path::Path;

use raft_node_runtime::cluster::address::{PLACEHOLDER, has_placeholder};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::variables::{self, Naming};
use super::{ConfigError, Content, Source};

/// Most bytes of a file. A device or a pipe may have no end.
const MAX_FILE_BYTES: u64 = 16 << 20;
const NOT_UTF_8: &str = "has characters that are not in UTF-8: save the file as UTF-8";
const PASTED_KEY: &str = "holds a key or a certificate itself (not shown): \
                          keep that in a file of its own, and write the file's path into `[tls]`";

/// Reads a file in UTF-8, or in UTF-16 with a byte order mark. Bytes that cannot be decoded become
/// [`REPLACEMENT_CHARACTER`], which does no harm in a comment, and which the caller refuses in a value.
///
/// # Errors
/// It cannot be read, or is too long.
pub fn read(path: &Path) -> io::Result<String> {
    // Standard input cannot be opened by its name if it is a socket, or another user's pipe.
    let file = if path == Path::new("/dev/stdin") {
        File::from(io::stdin().as_fd().try_clone_to_owned()?)
    } else {
        File::open(path)?
    };
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(|error| match error.kind() {
        kind @ io::ErrorKind::IsADirectory => io::Error::new(kind, "is a directory, but a TOML file is needed"),
        _ => error,
    })?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        let why = format!("has more than {} MiB, so it is no configuration file", MAX_FILE_BYTES >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
    Ok(text.into_owned())
}

/// Rewrites what our files may have beyond TOML: a byte order mark, any kind of line end, and integers from 2^63 on,
/// which become text. Settings, comments and line numbers stay, and so do errors.
pub fn strict_toml(text: &str) -> String {
    let mut text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let mut large: Vec<_> =
        DeTable::parse(&text).map_or_default(|table| table.get_ref().values().flat_map(large_integers).collect());
    large.sort_by_key(|number| Reverse(number.span().start));
    for number in large {
        text.replace_range(number.span(), &format!("\"{}\"", number.get_ref()));
    }
    text
}

/// The integers from 2^63 on that are anywhere in `value`.
fn large_integers(value: &Spanned<DeValue<'_>>) -> Vec<Spanned<u64>> {
    match value.get_ref() {
        DeValue::Integer(number) => match u64::from_str_radix(number.as_str(), number.radix()) {
            Ok(large) if i64::try_from(large).is_err() => vec![Spanned::new(value.span(), large)],
            _ => Vec::new(),
        },
        DeValue::Array(items) => items.iter().flat_map(large_integers).collect(),
        DeValue::Table(table) => table.values().flat_map(large_integers).collect(),
        _ => Vec::new(),
    }
}

impl Source<'_> {
    /// Parses a file, with the variables in place of its keys. The error names line, key, cause and remedy.
    pub(super) fn parse<T: Content>(&self, text: &str) -> Result<T, ConfigError> {
        let in_file = |message: String| ConfigError::Parse { path: self.origin(), message: visible(&message) };
        let text = strict_toml(text);
        let mut table = DeTable::parse(&text).map_err(|error| in_file(syntax_error(&text, &error)))?;
        let sections = table.get_mut();
        if sections.is_empty() && self.variables.is_empty() {
            return Err(in_file(format!("is empty, but needs at least `[{}]` and `[tls]`", T::SECTION)));
        }
        if sections.contains_key(T::OTHER_SECTION) && !sections.contains_key(T::SECTION) {
            return Err(in_file(T::MIXED_UP.to_owned()));
        }
        for (key, value) in sections.iter_mut() {
            prepare(key.get_ref(), value.get_mut()).map_err(in_file)?;
        }
        let naming = (!self.variables.is_empty()).then_some(T::NAMING);
        if let Some(naming) = &naming {
            // So that a missing key is reported, which has a variable, and not a missing section.
            for name in naming.plain.into_iter().chain(["tls"]) {
                variables::section(sections, name);
            }
            self.variables.insert(sections)?;
        }
        T::deserialize(toml::de::Deserializer::from(table)).map_err(|error| {
            let of_variable = self.variables.explain(&T::NAMING, &error);
            of_variable.unwrap_or_else(|| in_file(shape_error(&text, error, naming.as_ref())))
        })
    }
}

/// Refuses text that no later message may repeat. Turns floats into text, where `1.000` differs from `1.0`.
fn prepare(key: &str, value: &mut DeValue<'_>) -> Result<(), String> {
    match value {
        DeValue::String(text) if is_key_material(text) => return Err(format!("`{key}` {PASTED_KEY}")),
        DeValue::String(text) if text.contains(REPLACEMENT_CHARACTER) => return Err(format!("`{key}` {NOT_UTF_8}")),
        DeValue::Float(number) => *value = DeValue::String(number.as_str().to_owned().into()),
        DeValue::Array(items) => items.iter_mut().try_for_each(|item| prepare(key, item.get_mut()))?,
        DeValue::Table(table) => {
            for (inner, value) in table.iter_mut() {
                prepare(&format!("{key}.{}", inner.get_ref()), value.get_mut())?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// The lines up to the one with the error, which is the last.
fn lines_up_to<'a>(text: &'a str, error: &toml::de::Error) -> Vec<&'a str> {
    let start = error.span().map_or(0, |span| span.start);
    let breaks = text.bytes().take(start).filter(|byte| *byte == b'\n').count();
    text.split('\n').take(breaks + 1).collect()
}

fn without_comment(line: &str) -> &str {
    let line = line.trim_ascii();
    if line.starts_with('#') { "" } else { line.split(" #").next().unwrap_or(line).trim_ascii() }
}

/// Whether a line, or the value in it, is the beginning of a key or a certificate.
fn has_key_material(line: &str) -> bool {
    let value = line.split_once('=').map_or("", |(_, value)| value.trim().trim_matches(['"', '\'']));
    is_key_material(line) || is_key_material(value)
}

fn syntax_error(text: &str, error: &toml::de::Error) -> String {
    let mut lines = lines_up_to(text, error);
    // The parser may stumble only over a later line of a key.
    let pasted_key = lines.iter().position(|line| has_key_material(without_comment(line)));
    lines.truncate(pasted_key.map_or(lines.len(), |index| index + 1));
    let line = lines.last().map_or("", |line| line.trim_ascii());
    let code = without_comment(line);
    let is_name = |name: &&str| {
        (1..=40).contains(&name.len()) && name.bytes().all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'.'))
    };
    let (key, value) = code.split_once('=').map(|(key, value)| (key.trim(), value.trim_ascii())).unzip();
    let section = lines.iter().rev().find_map(|line| line.trim().strip_prefix('[')?.split(']').next()).filter(is_name);
    let place = match (section, key.filter(is_name)) {
        (Some(section), Some(key)) => format!("line {}, `{section}.{key}`,", lines.len()),
        (None, Some(key)) => format!("line {}, `{key}`,", lines.len()),
        (_, None) => format!("line {}", lines.len()),
    };
    let cause = if text.contains('\0') {
        return "is not text in UTF-8, or in UTF-16 with a byte order mark, but a TOML file is needed".to_owned();
    } else if text.trim_start().starts_with("-----BEGIN") {
        return "is a key or a certificate (not shown), but a TOML file is needed, which names it in `[tls]`"
            .to_owned();
    } else if pasted_key.is_some() {
        PASTED_KEY.to_owned()
    } else if error.message().starts_with("duplicate key") {
        "repeats a key or a section: keep one of the two".to_owned()
    } else if code.contains(REPLACEMENT_CHARACTER) {
        NOT_UTF_8.to_owned()
    } else if let Some(c) = code.chars().find(|c| is_invisible(*c)).or(line.chars().find(|c| is_control(*c))) {
        let what = if matches!(c, '\u{a0}' | '\u{202f}') { "a no-break space" } else { "an invisible character" };
        format!("has {what} (U+{:04X}): remove it, or type a plain space", u32::from(c))
    } else if has_placeholder(code) {
        format!("is not TOML: {PLACEHOLDER}")
    } else {
        mistake(code, value).map_or_else(|| format!("is not TOML: {}", error.message()), str::to_owned)
    };
    format!("{place} {cause}")
}

/// The usual mistakes in a line without its comment. `value` is what follows the `=`.
fn mistake(code: &str, value: Option<&str>) -> Option<&'static str> {
    let is_switch = |word: &str| ["true", "false", "yes", "no", "on", "off"].contains(&&*word.to_ascii_lowercase());
    Some(match value {
        _ if code.contains(['“', '”', '„', '‘', '’', '«', '»']) => {
            "has typographic quotes: type straight ones (\")"
        }
        _ if code.starts_with("```") => "is a code fence of Markdown: remove it, and the one at the end",
        _ if code.starts_with(';') || code.starts_with("//") => "is not TOML, whose comments begin with `#`",
        _ if code.starts_with('{') => "looks like JSON, but the file must be TOML: `[section]`, then `key = value`",
        None if code == "---" || code.ends_with(':') || code.contains(": ") => {
            "looks like YAML, but the file must be TOML: `[section]`, then `key = value`"
        }
        Some("") => "has no value, perhaps from a variable that was not set: give one, or leave the key out",
        Some(value) if value.contains('\\') => "has a backslash, which begins an escape in TOML: write paths with `/`",
        Some(value) if is_switch(value) && !matches!(value, "true" | "false") => "must be true or false, in lower case",
        Some(value) if !value.contains(['"', '\'']) && DeValue::parse(value).is_err() => {
            "is no plain number, so it needs quotes, like \"32MiB\", \"400ms\" or \"host:7401\""
        }
        _ => return None,
    })
}

/// Words an error of serde: a key is unknown or missing, or its value is refused. With a `naming`, variables are in use.
fn shape_error(text: &str, mut error: toml::de::Error, naming: Option<&Naming>) -> String {
    // Without the input, the error prints the key in place of the line.
    error.set_input(None);
    let printed = error.to_string();
    let key = printed.strip_prefix(error.message()).and_then(|rest| rest.trim().strip_prefix("in "));
    let mut message = error
        .message()
        .replace("expected a sequence", "expected a list in square brackets")
        .replace("expected a string", "expected text in quotes")
        .replace("expected path string", "expected a path in quotes")
        .replace("expected a map", "expected a section");
    if let Some((start, _)) = message.split_once("expected struct ") {
        message = format!("{start}expected a section");
    }
    if message.starts_with("missing field") {
        let (section, missing) = (key.map(|key| key.trim_matches('`')), message.split('`').nth(1));
        let variable = naming.zip(missing).and_then(|(naming, missing)| naming.variable(section, missing));
        let remedy = variable.map_or_else(|| "add it".to_owned(), |variable| format!("set {variable}"));
        return format!("{message}{}: {remedy}", key.map_or_default(|key| format!(" in {key}")));
    }
    if message.starts_with("unknown ")
        && let Some(meant) = most_similar(&message)
    {
        message = format!("{message}; did you mean `{meant}`?");
    }
    let key = key.map_or_default(|key| format!(", {key}"));
    with_cause(format!("line {}{key}: {message}", lines_up_to(text, &error).len()))
}

/// Of the names in backticks, the one that is most like the first, if any is much like it.
pub(super) fn most_similar(message: &str) -> Option<&str> {
    let mut names = message.split('`').skip(1).step_by(2);
    let written = names.next()?.to_lowercase();
    let alike = names.map(|name| (strsim::jaro_winkler(&written, name), name)).filter(|(score, _)| *score > 0.85);
    alike.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, name)| name)
}

/// Adds to a message that repeats a value that the value is a placeholder, if it is one.
pub(super) fn with_cause(message: String) -> String {
    let is_untold = has_placeholder(&message) && !message.contains(PLACEHOLDER);
    if is_untold { format!("{message}; {PLACEHOLDER}") } else { message }
}

/// Whether `text` looks like a key or a certificate: PEM, PEM in base64 as in a secret of Kubernetes, or PEM without
/// its first and last line.
pub fn is_key_material(text: &str) -> bool {
    let is_base64 = text.len() >= 60 && text.chars().all(|c| c.is_ascii_alphanumeric() || "+/= \r\n\\".contains(c));
    let begins_as_der = ["MI", "MH", "MF", "MC4", "ME"].iter().any(|start| text.trim_start().starts_with(start));
    ["-----BEGIN", "-----END", "LS0tLS1CRUdJT"].iter().any(|mark| text.contains(mark)) || is_base64 && begins_as_der
}

fn is_control(c: char) -> bool {
    c.is_control() && c != '\t'
}

/// Controls, and characters that look like a space or like nothing.
fn is_invisible(c: char) -> bool {
    is_control(c)
        || c.is_whitespace() && !c.is_ascii()
        || matches!(c, '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// `message` with escapes for what could not be seen in it.
pub fn visible(message: &str) -> String {
    message.chars().map(|c| if is_invisible(c) { c.escape_default().to_string() } else { c.to_string() }).collect()
}
