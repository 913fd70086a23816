//! The settings as they were given, on the command line and in variables, and their values as Go reads them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow};
use raft_node::config::flags::{check_path, is_key_material, parse_time, visible};

use super::table::{self, Class, Flag, Kind, MAY_BE_EMPTY};

/// etcd's commands that start a proxy, and what to use instead.
const PROXIES: [(&str, &str); 2] = [
    ("gateway", "list all members in the clients, or put a TCP proxy such as HAProxy in front of the members"),
    (
        "grpc-proxy",
        "list all members in the clients, or run this command with etcd's own program in front of the members",
    ),
];

/// A flag is unknown or malformed, so the exit code is 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Usage(String);

/// One setting is refused, or has a value that cannot work.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct WrongSetting {
    name: String,
    message: String,
}

#[derive(Debug, PartialEq, Eq)]
struct Value {
    text: String,
    /// The flag, the variable or the key, as a message names it.
    origin: String,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Given {
    /// By the names in the table. Only that of [`MAY_BE_EMPTY`] is ever empty.
    values: BTreeMap<&'static str, Value>,
    /// The variables or keys that no flag has.
    pub(super) unknown: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CommandLine {
    Help,
    Version,
    Start(Given),
    /// `--check`, perhaps with a snapshot of etcd.
    Check(Given, Option<PathBuf>),
}

impl CommandLine {
    /// `words` lacks the program's name. A flag overrides its variable.
    pub(crate) fn parse(words: &[OsString], environment: &[(OsString, OsString)]) -> Result<Self, Usage> {
        if let Some((command, instead)) = PROXIES.iter().find(|(name, _)| words.first().is_some_and(|it| it == name)) {
            return Err(Usage(format!("`etcd {command}` is not supported: {instead}")));
        }
        let mut given = Given::of_environment(environment)?;
        let mut words =
            words.iter().map(|word| word.to_str().ok_or_else(|| Usage("a flag is not in UTF-8".into()))).peekable();
        let mut check = None;
        while let Some(word) = words.next().transpose()? {
            if word == "--" && words.len() == 0 {
                break;
            }
            let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
            let Some(name) = name.strip_prefix("--").or(name.strip_prefix('-')).filter(|_| !is_key_material(name))
            else {
                let shown = if is_key_material(word) { "(not shown)".to_owned() } else { visible(name) };
                return Err(Usage(format!("`{shown}` is not a flag; a switch takes its value after `=`")));
            };
            let flag = match (name, table::find(name)) {
                ("h" | "help", _) => return Ok(CommandLine::Help),
                ("version", _) => return Ok(CommandLine::Version),
                ("check", _) => {
                    let is_file = |word: &Result<&str, _>| word.as_ref().is_ok_and(|word| !word.starts_with('-'));
                    let file = value.or_else(|| words.next_if(is_file)?.ok());
                    check = Some(file.map(snapshot_path).transpose()?);
                    continue;
                }
                (_, Some(flag)) => flag,
                (_, None) => return Err(Usage(format!("flag provided but not defined: -{}", visible(name)))),
            };
            let value = match value {
                Some(value) => value,
                None if flag.kind == Kind::Switch => "true",
                None => words.next().transpose()?.ok_or_else(|| Usage(format!("flag needs an argument: -{name}")))?,
            };
            given.set(flag, value, format!("--{name}"))?;
        }
        Ok(match check {
            Some(snapshot) => CommandLine::Check(given, snapshot),
            None => CommandLine::Start(given),
        })
    }
}

fn snapshot_path(text: &str) -> Result<PathBuf, Usage> {
    let path = PathBuf::from(text);
    check_path(&path).map(|()| path).map_err(|problem| Usage(format!("--check takes a snapshot, but {problem}")))
}

fn parse_switch(text: &str) -> Option<bool> {
    match &*text.to_ascii_lowercase() {
        "1" | "t" | "true" | "y" | "yes" | "on" => Some(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

impl Given {
    fn of_environment(environment: &[(OsString, OsString)]) -> Result<Self, Usage> {
        let mut given = Given::default();
        for (name, value) in environment.iter().filter(|(_, value)| !value.is_empty()) {
            let name = name.to_string_lossy();
            let Some(ending) = name.strip_prefix("ETCD_") else { continue };
            match (table::find(&ending.to_ascii_lowercase().replace('_', "-")), value.to_str()) {
                (Some(flag), Some(value)) => given.set(flag, value, name.into_owned())?,
                (Some(_), None) => return Err(Usage(format!("{name} is not in UTF-8"))),
                (None, _) => given.unknown.push(visible(&name)),
            }
        }
        Ok(given)
    }

    /// An empty value is none, except for [`MAY_BE_EMPTY`].
    pub(super) fn set(&mut self, flag: Flag, text: &str, origin: String) -> Result<(), Usage> {
        let text = match (text.trim(), flag.kind) {
            ("", _) if flag.name != MAY_BE_EMPTY => {
                self.values.remove(flag.name);
                return Ok(());
            }
            (text, _) if is_key_material(text) => {
                return Err(Usage(format!(
                    "{origin} holds a key or a certificate itself (not shown), but takes a file's path"
                )));
            }
            (text, Kind::Switch) => {
                parse_switch(text).ok_or_else(|| Usage(format!("{origin} must be true or false")))?.to_string()
            }
            (text, _) => text.to_owned(),
        };
        self.values.insert(flag.name, Value { text, origin });
        Ok(())
    }

    /// Fails for the first setting that is refused. Returns those that are ignored.
    pub(super) fn screen(&self) -> Result<Vec<&str>> {
        let mut ignored = Vec::new();
        for (flag, value) in table::all().filter_map(|flag| Some((flag, self.values.get(flag.name)?))) {
            match flag.class {
                Class::Refused(why) if self.list(flag.name).iter().any(|item| *item != flag.default) => {
                    let message = format!("{} is not supported: {why}", value.origin);
                    return Err(WrongSetting { name: flag.name.to_owned(), message }.into());
                }
                Class::Ignored => ignored.push(&*value.origin),
                Class::Used(_) | Class::Refused(_) => {}
            }
        }
        Ok(ignored)
    }

    /// The settings that were given, apart from one.
    pub(crate) fn origins_but(&self, name: &str) -> Vec<String> {
        self.values.iter().filter(|(other, _)| **other != name).map(|(_, value)| value.origin.clone()).collect()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// How a message names a setting.
    pub(super) fn origin(&self, name: &str) -> String {
        self.values.get(name).map_or_else(|| format!("--{name}"), |value| value.origin.clone())
    }

    /// `problem` is the rest of the sentence "it is so and so, but ...".
    pub(super) fn invalid(&self, name: &str, problem: impl std::fmt::Display) -> anyhow::Error {
        // A URL may have a password.
        let shown =
            self.text(name).rsplit_once('@').map_or(self.text(name).to_owned(), |(_, rest)| format!("...@{rest}"));
        let message = format!("{} is `{}`, but {problem}", self.origin(name), visible(&shown));
        WrongSetting { name: name.to_owned(), message }.into()
    }

    /// Goes back to the default of a setting. Returns `false` if it has that already.
    pub(crate) fn remove(&mut self, wrong: &WrongSetting) -> bool {
        self.values.remove(&*wrong.name).is_some()
    }

    /// The value, or else the default.
    pub(super) fn text(&self, name: &str) -> &str {
        let default = || table::find(name).expect("the table has every flag that is asked for").default;
        self.values.get(name).map_or_else(default, |value| &value.text)
    }

    pub(super) fn list(&self, name: &str) -> Vec<&str> {
        self.text(name).split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.text(name) == "true"
    }

    pub(crate) fn path(&self, name: &str) -> Result<Option<PathBuf>> {
        let path = self.has(name).then(|| PathBuf::from(self.text(name)));
        path.as_deref().map(check_path).transpose().map_err(|problem| anyhow!("{}: {problem}", self.origin(name)))?;
        Ok(path)
    }

    pub(super) fn number(&self, name: &str, range: RangeInclusive<u64>) -> Result<u64> {
        let origin = self.origin(name);
        let text = self.text(name).replace('_', "");
        // Templates make floats of numbers in YAML.
        let decimal = || text.strip_suffix(".0").unwrap_or(&text).parse();
        let number = text.strip_prefix("0x").map_or_else(decimal, |digits| u64::from_str_radix(digits, 16));
        let number = number.map_err(|_| Usage(format!("{origin} must be a whole number")))?;
        match (range.contains(&number), *range.end()) {
            (true, _) => Ok(number),
            (false, u64::MAX) => Err(self.invalid(name, format!("must be at least {}", range.start()))),
            (false, most) => Err(self.invalid(name, format!("must be from {} to {most}", range.start()))),
        }
    }

    pub(super) fn duration(&self, name: &str) -> Result<Duration> {
        let wrong = || Usage(format!("{} must be a time with its unit, like 5s or 1h30m", self.origin(name)));
        Ok(parse_time(self.text(name)).ok_or_else(wrong)?)
    }
}
