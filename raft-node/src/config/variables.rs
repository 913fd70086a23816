//! Settings from the environment. Each variable is put into the file's table in place of its key, and is then read and
//! checked as if the file had it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Range;
use std::path::Path;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::text::{is_key_material, most_similar, visible, with_cause};
use super::{ConfigError, Content};

/// Endings of variables that stand for a flag, or that the build reads.
const NO_KEYS: [&str; 3] = ["CONFIG", "ENGINE", "BUILD"];
/// Keys whose variables hold items with commas between them.
const LISTS: [&str; 3] = ["administrators", "readers", "read_from"];
/// Sections of ids and addresses, each of which is one variable.
const ADDRESSES: [&str; 2] = ["peers", "nodes"];

/// How the variables for one kind of file are named.
pub(super) struct Naming {
    pub(super) prefix: &'static str,
    /// The sections whose name follows the prefix.
    pub(super) sections: &'static [&'static str],
    /// The section of all other keys; `None` if they stand before the first section.
    pub(super) plain: Option<&'static str>,
}

impl Naming {
    /// The variable for a key, or `None` if that is a whole section.
    pub(super) fn variable(&self, section: Option<&str>, key: &str) -> Option<String> {
        let name = match section {
            Some(named) if section != self.plain => format!("{named}_{key}"),
            None if self.sections.contains(&key) || self.plain == Some(key) => return None,
            _ => key.to_owned(),
        };
        Some(format!("{}{}", self.prefix, name.to_ascii_uppercase()))
    }
}

/// The variables that set keys of a node's file, or of a client's.
#[derive(Default)]
pub struct Variables {
    known: Vec<Variable>,
    /// An error for each variable that begins like ours, but that no setting has.
    unknown: Vec<ConfigError>,
}

struct Variable {
    name: String,
    section: Option<&'static str>,
    key: String,
    value: OsString,
}

impl Variables {
    /// Picks them from an environment. An empty variable is not set.
    pub(super) fn of<T: Content>(environment: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let Naming { prefix, sections, plain } = T::NAMING;
        let variable = |(name, value): (OsString, OsString)| {
            let name = name.to_string_lossy().into_owned();
            let ending = name.strip_prefix(prefix)?;
            if value.is_empty() || NO_KEYS.contains(&ending) || is_service_link(&name, &value) {
                return None;
            }
            let ending = ending.to_ascii_lowercase();
            let named =
                |section: &&'static str| Some((Some(*section), ending.strip_prefix(section)?.strip_prefix('_')?));
            let rest = (plain.filter(|_| !ADDRESSES.contains(&&*ending)), &*ending);
            let (section, key) = sections.iter().find_map(named).unwrap_or(rest);
            Some(Variable { section, key: key.to_owned(), name, value })
        };
        let mut all = Variables::default();
        for variable in environment.into_iter().filter_map(variable) {
            match variable.if_unknown::<T>() {
                Some(error) => all.unknown.push(error),
                None => all.known.push(variable),
            }
        }
        all
    }

    /// The variables that no setting has. Beside a file they are worth only a warning: scripts that start the program
    /// may have variables of their own.
    pub fn unknown(&self) -> &[ConfigError] {
        &self.unknown
    }

    /// Without a `file`, refuses a variable that no setting has.
    pub(super) fn checked(mut self, file: Option<&Path>) -> Result<Self, ConfigError> {
        self.unknown.pop().filter(|_| file.is_none()).map_or(Ok(self), Err)
    }

    /// Whether none is set.
    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// The variable that sets `key`, which is written like `node.id` or `peers.1`.
    pub(super) fn setting(&self, key: &str) -> Option<&str> {
        let (first, second) = key.split_once('.').unwrap_or((key, ""));
        let sets = |variable: &&Variable| match variable.section {
            Some(section) => section == first && variable.key == second,
            None => variable.key == first,
        };
        self.known.iter().rfind(sets).map(|variable| &*variable.name)
    }

    /// Puts the values into the table of a file.
    pub(super) fn insert(&self, file: &mut DeTable<'_>) -> Result<(), ConfigError> {
        for (index, variable) in self.known.iter().enumerate() {
            let value = variable.parse(&span(index)).map_err(|problem| variable.error(problem))?;
            let table = match variable.section {
                Some(name) => section(file, name),
                None => Some(&mut *file),
            };
            // If the file has something else in place of the section, that is reported when it is read.
            if let Some(table) = table {
                table.remove(&*variable.key);
                table.insert(Spanned::new(span(index), variable.key.clone().into()), Spanned::new(span(index), value));
            }
        }
        Ok(())
    }

    /// Words an error of serde, if a variable has caused it.
    pub(super) fn explain(&self, naming: &Naming, error: &toml::de::Error) -> Option<ConfigError> {
        let (_, variable) = self.known.iter().enumerate().find(|(index, _)| error.span() == Some(span(*index)))?;
        let Some((_, keys)) =
            error.message().rsplit_once(", expected ").filter(|_| error.message().starts_with("unknown field"))
        else {
            return Some(variable.error(error.message()));
        };
        let keys = keys.split('`').skip(1).step_by(2);
        let key = keys.clone().find(|key| variable.key.ends_with(&format!("_{key}")));
        let meant =
            key.or_else(|| most_similar(error.message())).and_then(|key| naming.variable(variable.section, key));
        Some(variable.error(&meant.map_or_else(
            || {
                let known: Vec<_> = keys.filter_map(|key| naming.variable(variable.section, key)).collect();
                format!("no setting has this variable; there are {} and others", known.join(", "))
            },
            |meant| format!("no setting has this variable; did you mean {meant}?"),
        )))
    }
}

impl Variable {
    /// The error, if no setting has this variable. Serde knows the keys, and tells when it reads a table with only this one.
    fn if_unknown<T: Content>(&self) -> Option<ConfigError> {
        let Variable { name, section, key, .. } = self;
        let alone = Variable { name: name.clone(), section: *section, key: key.clone(), value: OsString::new() };
        let (alone, mut table) = (Variables { known: vec![alone], unknown: Vec::new() }, DeTable::new());
        alone.insert(&mut table).ok()?;
        let error = T::deserialize(toml::de::Deserializer::from(Spanned::new(0..0, table))).err()?;
        alone.explain(&T::NAMING, &error).filter(|_| error.message().starts_with("unknown field"))
    }

    fn error(&self, problem: &str) -> ConfigError {
        ConfigError::Parse { path: visible(&self.name).into(), message: visible(&with_cause(problem.to_owned())) }
    }

    fn parse(&self, span: &Range<usize>) -> Result<DeValue<'static>, &'static str> {
        let value = self.value.to_str().ok_or("has characters that are not in UTF-8")?;
        if is_key_material(value) {
            return Err(
                "holds a key or a certificate itself (not shown): keep that in a file, and give the file's path",
            );
        }
        let text = |text: &str| DeValue::String(text.to_owned().into());
        let items = value.split(',').map(str::trim).filter(|item| !item.is_empty());
        if LISTS.contains(&&*self.key) {
            let items = items.filter(|_| value.trim() != "[]");
            return Ok(DeValue::Array(items.map(|item| Spanned::new(span.clone(), text(item))).collect()));
        }
        if !ADDRESSES.contains(&&*self.key) {
            return Ok(text(value));
        }
        let mut addresses = BTreeMap::new();
        for item in items {
            let (id, address) = item.split_once('=').ok_or("must be a list like 1=host-a:7401,2=host-b:7401")?;
            let id = Spanned::new(span.clone(), id.trim().to_owned().into());
            if addresses.insert(id, Spanned::new(span.clone(), text(address))).is_some() {
                return Err("names a node a second time");
            }
        }
        Ok(DeValue::Table(addresses.into_iter().collect()))
    }
}

/// A section of a file, which is added if it is missing.
pub(super) fn section<'a, 'i>(file: &'a mut DeTable<'i>, name: &'static str) -> Option<&'a mut DeTable<'i>> {
    let empty = Spanned::new(0..0, DeValue::Table(DeTable::new()));
    match file.entry(Spanned::new(0..0, name.into())).or_insert(empty).get_mut() {
        DeValue::Table(table) => Some(table),
        _ => None,
    }
}

/// A place that no file has. An error tells by it which variable is meant.
fn span(index: usize) -> Range<usize> {
    usize::MAX - index..usize::MAX
}

/// Whether Kubernetes has set this variable, as it does in every pod for a service named `raft-node` or the like.
fn is_service_link(name: &str, value: &OsString) -> bool {
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.split("_PORT_").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
        || name.ends_with("_PORT") && value.to_string_lossy().contains("://")
}
