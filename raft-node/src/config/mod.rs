//! The configuration files of a node and of a client.
//!
//! Both are TOML. Relative paths in a file are relative to the file. A key that does not exist is an error, as is a
//! value that cannot work: the message names the file, the key, and what to do about it. Sizes and times are plain numbers
//! (bytes, milliseconds) or have units (`"32MiB"`, `"1.5s"`).
//!
//! A node's file must have `[node]` and `[tls]`. An initial member also needs `[peers]`, and a node that joins a running
//! cluster does not. A client's file must have `cluster`, `[nodes]` and `[tls]`.
//!
//! `docs/reference/configuration.md` in the repository lists every key, with its meaning and its default.

mod access;
mod client;
mod describe;
#[cfg(feature = "program")]
#[doc(hidden)]
pub mod drop_in;
mod etcd;
mod node;
mod path;
mod text;
mod value;
mod variables;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

pub use client::ClientFile;
pub use etcd::EtcdConfig;
pub use node::{EngineName, Limits, LogFormat, LogSettings, NodeConfig, Overrides};
use raft_core::NodeId;
pub use raft_net::TlsFiles;
pub use raft_node_kv::access::{Access, Right};
use raft_node_runtime::cluster::address;
pub use raft_node_runtime::cluster::address::is_address;
use serde::de::DeserializeOwned;

use self::variables::{Naming, Variables};

/// What the flags of the program `raft-node` share with the files. No part of the library's interface.
#[doc(hidden)]
pub mod flags {
    pub use raft_node_runtime::cluster::address::{
        is_same as is_same_address, parse_listen_address, parse_peer_address,
    };

    pub use super::etcd::{MAX_CONNECTIONS, MAX_REQUEST_BYTES};
    pub use super::path::{check_path, is_descriptor, is_stream};
    pub use super::text::{is_key_material, read as read_text, strict_toml, visible};
    pub use super::value::parse_time;
    pub use super::variables::Variables;
}

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What the operating system says.
        source: io::Error,
    },
    /// The file is not TOML of the expected shape.
    #[error("{}: {message}", path.display())]
    Parse {
        /// The file.
        path: PathBuf,
        /// Line, key and problem.
        message: String,
    },
    /// A value cannot work.
    #[error("{}: `{key}` {problem}", path.display())]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The key, with its section.
        key: String,
        /// What is wrong, and what to do about it.
        problem: String,
    },
}

/// The content of a node's file, or of a client's. The two are easily mixed up.
trait Content: DeserializeOwned {
    /// A section that this kind of file must have, and the other must not.
    const SECTION: &str;
    /// The same for the other kind.
    const OTHER_SECTION: &str;
    /// What to say about a file of the other kind.
    const MIXED_UP: &str;
    /// The names of the variables that set its keys.
    const NAMING: Naming;
}

/// Where the settings come from: a file, variables that override its keys, or both.
struct Source<'a> {
    file: Option<&'a Path>,
    variables: Variables,
}

impl<'a> Source<'a> {
    fn of_file(path: &'a Path) -> Self {
        Source { file: Some(path), variables: Variables::default() }
    }

    /// What a message begins with, unless it is about one variable.
    fn origin(&self) -> PathBuf {
        self.file.unwrap_or(Path::new("the environment")).to_owned()
    }

    fn invalid(&self, key: impl AsRef<str>, problem: impl Into<String>) -> ConfigError {
        let problem = text::visible(&text::with_cause(problem.into()));
        let path = self.variables.setting(key.as_ref()).map_or_else(|| self.origin(), PathBuf::from);
        ConfigError::Invalid { path, key: text::visible(key.as_ref()), problem }
    }

    fn read<T: Content>(&self) -> Result<T, ConfigError> {
        let text = self.file.map(text::read).transpose();
        self.parse(&text.map_err(|source| ConfigError::Read { path: self.origin(), source })?.unwrap_or_default())
    }

    fn address<T>(&self, key: &str, text: &str, parse: fn(&str) -> Result<T, String>) -> Result<T, ConfigError> {
        parse(text).map_err(|problem| self.invalid(key, format!("{}, but {problem}", address::quoted(text))))
    }

    /// Resolves the paths of `[tls]`.
    fn tls_files(&self, files: TlsFiles) -> Result<TlsFiles, ConfigError> {
        Ok(TlsFiles {
            ca: self.file("tls.ca", &files.ca)?,
            cert: self.file("tls.cert", &files.cert)?,
            key: self.file("tls.key", &files.key)?,
            crl: files.crl.map(|crl| self.file("tls.crl", &crl)).transpose()?,
        })
    }

    /// Parses a table of node ids and addresses.
    fn addresses(
        &self,
        section: &str,
        table: BTreeMap<String, String>,
    ) -> Result<BTreeMap<NodeId, String>, ConfigError> {
        let mut addresses = BTreeMap::<_, String>::new();
        for (id, address) in table {
            let key = format!("{section}.{id}");
            let id = match id.trim().parse() {
                Ok(0) | Err(_) => return Err(self.invalid(key, "must be a node id, a number from 1 on")),
                Ok(id) => NodeId(id),
            };
            let address = self.address(&key, &address, address::parse_peer_address)?;
            if let Some((other, _)) = addresses.iter().find(|(_, other)| address::is_same(other, &address)) {
                return Err(self.invalid(key, format!("is `{address}`, which is the address of node {other}")));
            }
            if addresses.insert(id, address).is_some() {
                return Err(self.invalid(key, format!("names node {id} a second time")));
            }
        }
        if addresses.is_empty() {
            return Err(self.invalid(section, "must name at least one node, like 1 = \"127.0.0.1:7401\""));
        }
        Ok(addresses)
    }
}

#[cfg(test)]
mod tests;
