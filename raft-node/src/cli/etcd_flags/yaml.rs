//! etcd's `--config-file`. Its keys are the names of the flags, apart from two sections for TLS.

use std::fmt;

use anyhow::{Result, anyhow, bail};
use raft_node::config::flags::{is_key_material, visible};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_saphyr::granit_parser::ErrorKind;
use serde_saphyr::{DuplicateKeyPolicy, Error, ExternalMessageSource};

use super::given::Given;
use super::table::{self, Class, Flag, Kind, MAY_BE_EMPTY};

const CLIENT_SECTION: &str = "client-transport-security";
const PEER_SECTION: &str = "peer-transport-security";

/// No message quotes the file, which may be a private key that was given by mistake.
pub(crate) fn read(text: &str) -> Result<Given> {
    if text.trim_start().starts_with("-----BEGIN") {
        bail!("it holds a key or a certificate (not shown), but must have etcd's settings in YAML");
    }
    let text = text.trim_start_matches('\u{feff}');
    if text.trim().is_empty() {
        // With the defaults, the member would bootstrap a new cluster in another directory.
        bail!("it is empty\nrestore the file, or leave out --config-file to start with the defaults");
    }
    let options = serde_saphyr::options! { duplicate_keys: DuplicateKeyPolicy::LastWins };
    let file: Option<YamlFile> = serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let place = error.location().map_or_default(|at| format!("line {}, column {}: ", at.line(), at.column()));
        anyhow!("{place}{}", cause(&error, text))
    })?;
    let mut given = Given::default();
    for Setting { key, found } in file.map_or_default(|file| file.0) {
        let key = if is_key_material(&key) { "(not shown)".to_owned() } else { visible(&key) };
        match found {
            Some((_, value)) if value.contains(char::REPLACEMENT_CHARACTER) => {
                bail!("`{key}` is not in UTF-8: save the file as UTF-8")
            }
            Some((flag, value)) => given.set(flag, &value, format!("`{key}`")).map_err(|error| anyhow!("{error}"))?,
            None => given.unknown.push(format!("`{key}`")),
        }
    }
    Ok(given)
}

/// The library's own messages may quote the file.
fn cause(error: &Error, text: &str) -> String {
    let line = error.location().and_then(|at| text.lines().nth((at.line() as usize).saturating_sub(1)));
    if line.is_some_and(|line| line.contains('\u{a0}')) {
        return "the line has a no-break space (U+00A0)\ntype a plain space instead".to_owned();
    }
    match error.without_snippet() {
        Error::ExternalMessage { source, .. } if let ExternalMessageSource::Parser(error) = &**source => {
            syntax_error(error.kind())
        }
        Error::MultipleDocuments { .. } => "a second YAML document begins\nremove the `---` between the two".to_owned(),
        Error::UnknownAnchor { .. } => {
            "a YAML alias has no anchor\nput a value that begins with `*` in quotes".to_owned()
        }
        _ => "this is not of the form `name: value`, or the value has the wrong type".to_owned(),
    }
}

fn syntax_error(kind: &ErrorKind) -> String {
    match kind {
        ErrorKind::TabNotAllowed
        | ErrorKind::TabInBlockIndentation
        | ErrorKind::TabAtBlockScalarStart
        | ErrorKind::TabInIndentation
        | ErrorKind::TabInPlainScalar => "YAML allows no tab here\nindent with spaces".to_owned(),
        // It names a rule of the syntax, and at most one character of the file.
        other => format!("this is not YAML: {other}"),
    }
}

struct Setting {
    key: String,
    found: Option<(Flag, String)>,
}

struct YamlFile(Vec<Setting>);

impl<'de> Deserialize<'de> for YamlFile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Section(None)).map(YamlFile)
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Items {
    One(String),
    Many(Vec<String>),
}

/// Reads the keys of a section, or those outside any.
struct Section(Option<&'static str>);

impl Section {
    fn flag(&self, key: &str) -> Option<Flag> {
        let name = match (self.0, key) {
            (None, "reuse-port" | "reuse-address") => format!("socket-{key}"),
            (Some(CLIENT_SECTION), "allowed-cn" | "allowed-hostname") => format!("client-cert-{key}"),
            (Some(CLIENT_SECTION), "crl-file") => format!("client-{key}"),
            (Some(PEER_SECTION), "allowed-cn" | "allowed-hostname") => format!("peer-cert-{key}"),
            (Some(PEER_SECTION), _) => format!("peer-{key}"),
            _ => key.to_owned(),
        };
        table::find(&name)
    }
}

impl<'de> DeserializeSeed<'de> for Section {
    type Value = Vec<Setting>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for Section {
    type Value = Vec<Setting>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("keys and values")
    }

    fn visit_none<E>(self) -> Result<Self::Value, E> {
        Ok(Vec::new())
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let (mut settings, mut in_sections) = (Vec::new(), Vec::new());
        while let Some(key) = map.next_key::<String>()? {
            // To etcd, the case does not matter.
            let lower = key.to_ascii_lowercase();
            if let Some(name) =
                [CLIENT_SECTION, PEER_SECTION].into_iter().find(|name| *name == lower && self.0.is_none())
            {
                in_sections.extend(map.next_value_seed(Section(Some(name)))?);
                continue;
            }
            let found = match self.flag(&lower) {
                Some(flag) => Some((flag, value(&mut map, flag)?)),
                None => map.next_value::<IgnoredAny>().map(|_| None)?,
            };
            settings.push(Setting { key: self.0.map_or(key.clone(), |section| format!("{section}.{key}")), found });
        }
        // etcd reads the keys for TLS only in the sections, so no other key may undo them.
        settings.extend(in_sections);
        Ok(settings)
    }
}

/// The value as the command line would have it. It is read as text, so a name like `007` stays what it is.
fn value<'de, A: MapAccess<'de>>(map: &mut A, flag: Flag) -> Result<String, A::Error> {
    if flag.class == Class::Ignored {
        return Ok(map.next_value::<Option<IgnoredAny>>()?.map_or_default(|_| "true".to_owned()));
    }
    if flag.kind == Kind::List {
        return Ok(match map.next_value()? {
            None => String::new(),
            Some(Items::One(text)) => text,
            Some(Items::Many(items)) => items.join(","),
        });
    }
    // A key without a value leaves the default.
    let unset = if flag.name == MAY_BE_EMPTY { flag.default } else { "" };
    let text = map.next_value::<Option<String>>()?.unwrap_or_else(|| unset.to_owned());
    let is_nanoseconds = flag.kind == Kind::Duration && text.parse::<u64>().is_ok();
    Ok(if is_nanoseconds { format!("{text}ns") } else { text })
}
