//! The clusters that are measured in turn with this build's.

use std::fmt;
use std::path::{Path, PathBuf};

use super::{ENGINES, OURS};

/// A cluster beside ours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rival {
    /// The cluster of another build of this project.
    Build {
        /// What it is called in tables.
        name: String,
        /// The program of its nodes.
        program: PathBuf,
    },
    /// A cluster of this build, with this storage engine for the log.
    Engine(&'static str),
    /// A cluster of etcd, which the load generator starts.
    Etcd,
}

impl Rival {
    /// Understands a value of `--against`.
    pub fn parse(text: &str) -> Result<Rival, String> {
        if text == "etcd" {
            return Ok(Rival::Etcd);
        }
        if let Some(engine) = ENGINES.iter().find(|engine| **engine == text) {
            return Ok(Rival::Engine(engine));
        }
        let (name, file) = text.split_once('=').unwrap_or((text, text));
        let program = Path::new(file).canonicalize().map_err(|error| format!("{file}: {error}"))?;
        if name.is_empty() || !program.is_file() {
            return Err("must be the path of a program, or NAME=PATH, or journal, rocksdb, etcd".to_owned());
        }
        Ok(Rival::Build { name: name.to_owned(), program })
    }

    /// Like [`parse`](Self::parse), for the trials that compare only with etcd or with another program.
    pub(super) fn parse_program(text: &str) -> Result<Rival, String> {
        match Rival::parse(text)? {
            Rival::Engine(_) => Err("must be etcd or a program: --engine chooses the engine of the log".to_owned()),
            Rival::Build { name, .. } if name == OURS => Err(format!("`{OURS}` is the name of our own cluster")),
            rival => Ok(rival),
        }
    }

    /// What it is called in tables, if the cluster runs our program; `None` for etcd.
    pub fn name(&self) -> Option<&str> {
        match self {
            Rival::Build { name, .. } => Some(name),
            Rival::Engine(engine) => Some(engine),
            Rival::Etcd => None,
        }
    }
}

/// As a value of `--against`.
impl fmt::Display for Rival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rival::Build { name, program } => write!(f, "{name}={}", program.display()),
            Rival::Engine(engine) => f.write_str(engine),
            Rival::Etcd => f.write_str("etcd"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rival_is_a_program_or_etcd() {
        assert_eq!(Rival::parse("etcd"), Ok(Rival::Etcd));
        assert_eq!(Rival::parse("journal"), Ok(Rival::Engine("journal")));
        let program = std::env::current_exe().expect("a program").canonicalize().expect("a path");
        let parsed = Rival::parse(&format!("old={}", program.display()));
        assert_eq!(parsed, Ok(Rival::Build { name: "old".into(), program }));
        for bad in ["/there/is/no/such/program", "=/bin/sh", "/"] {
            assert!(Rival::parse(bad).is_err(), "{bad}");
        }
        for bad in ["", "x=", "journal", "this build=/bin/sh"] {
            assert!(Rival::parse_program(bad).is_err(), "{bad}");
        }
    }
}
