//! The configuration file of a client.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use raft_core::NodeId;
use serde::Deserialize;

use super::value::{Id, millis};
use super::{ConfigError, Content, Naming, Source, TlsFiles, Variables};

/// What the client commands of `raft-node` need to know, validated.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientFile {
    /// Name of the cluster.
    pub cluster: String,
    /// Its nodes, as this client reaches them (`host:port`).
    pub nodes: BTreeMap<NodeId, String>,
    /// Certificates.
    pub tls: TlsFiles,
    /// Time limit for a request in all, if the file has one.
    pub timeout: Option<Duration>,
    /// See [`ClientConfig::read_from`](raft_node_client::ClientConfig::read_from).
    pub read_from: BTreeSet<NodeId>,
}

/// The comments on these fields are text of `docs/reference/configuration.md`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClientToml {
    /// The cluster's name.
    cluster: String,
    /// How long a request may take, including retries. `--timeout` overrides it.
    #[serde(default, deserialize_with = "millis")]
    timeout_ms: Option<u64>,
    /// The ids of the nodes that answer reads. With an empty list, reads go where writes go.
    #[serde(default)]
    read_from: Vec<Id>,
    /// One line `ID = "HOST:PORT"` for each node, as this client reaches it. One node is enough, because the client
    /// learns the others.
    nodes: BTreeMap<String, String>,
    /// The same keys as for a node, with a client's certificate. A client reads the files at its start.
    tls: TlsFiles,
}

impl Content for ClientToml {
    const SECTION: &str = "nodes";
    const OTHER_SECTION: &str = "node";
    const MIXED_UP: &str =
        "looks like a node's file, but a client's is needed, with `[nodes]` and a client's certificate";
    const NAMING: Naming = Naming { prefix: "RAFT_CLIENT_", sections: &["tls"], plain: None };
}

impl Variables {
    /// The variables of an environment that set keys of a client's file.
    pub fn of_client(environment: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        Self::of::<ClientToml>(environment)
    }
}

impl ClientFile {
    /// Reads and validates the file at `path`.
    ///
    /// # Errors
    /// [`ConfigError`] names the file, the key and the fix.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let source = Source::of_file(path);
        Self::validate(&source, source.read()?)
    }

    /// The same from a text; `path` is for messages, and relative paths are relative to it.
    ///
    /// # Errors
    /// [`ConfigError`] names the file, the key and the fix.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let source = Source::of_file(path);
        Self::validate(&source, source.parse(text)?)
    }

    /// The settings of the program: variables override the file, if there is one.
    #[doc(hidden)]
    pub fn of_program(file: Option<&Path>, variables: Variables) -> Result<Self, ConfigError> {
        let source = Source { file, variables: variables.checked(file)? };
        Self::validate(&source, source.read()?)
    }

    /// Like [`of_program`](Self::of_program), with the `text` of a file that has been read.
    #[doc(hidden)]
    pub fn of_program_text(file: &Path, text: &str, variables: Variables) -> Result<Self, ConfigError> {
        let source = Source { file: Some(file), variables: variables.checked(Some(file))? };
        Self::validate(&source, source.parse(text)?)
    }

    fn validate(source: &Source<'_>, file: ClientToml) -> Result<Self, ConfigError> {
        let cluster = file.cluster.trim().to_owned();
        if let Err(error) = raft_net::CertifiedName::node(cluster.as_str(), NodeId(1)).dns_name() {
            return Err(source.invalid("cluster", format!("cannot be used: {error}")));
        }
        if file.timeout_ms == Some(0) {
            return Err(source.invalid("timeout_ms", "is 0, but must be at least 1 (ms)"));
        }
        let nodes = source.addresses("nodes", file.nodes)?;
        let read_from: BTreeSet<_> = file.read_from.into_iter().map(|id| NodeId(id.0)).collect();
        if let Some(node) = read_from.iter().find(|node| !nodes.contains_key(node)) {
            return Err(source.invalid("read_from", format!("names node {node}, which needs an address in `[nodes]`")));
        }
        Ok(ClientFile {
            cluster,
            nodes,
            read_from,
            tls: source.tls_files(file.tls)?,
            timeout: file.timeout_ms.map(Duration::from_millis),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "
        cluster = \"demo\"
        timeout_ms = 250
        read_from = [1]
        [nodes]
        1 = \"127.0.0.1:7401\"
        [tls]
        ca = \"ca.pem\"
        cert = \"client.pem\"
        key = \"client.key\"
    ";

    fn parse(text: &str) -> Result<ClientFile, String> {
        ClientFile::parse(Path::new("dir/client.toml"), text).map_err(|e| e.to_string())
    }

    #[test]
    fn a_good_file_is_understood() {
        let file = parse(GOOD).unwrap();
        assert_eq!((file.cluster.as_str(), file.timeout), ("demo", Some(Duration::from_millis(250))));
        assert_eq!(file.nodes[&NodeId(1)], "127.0.0.1:7401");
        assert_eq!(file.read_from, [NodeId(1)].into());
        assert_eq!(file.tls.key, Path::new("dir/client.key"));
    }

    #[test]
    fn a_file_of_the_other_kind_is_recognised() {
        use super::super::{NodeConfig, Overrides};
        assert!(parse("[node]\nid = 1").unwrap_err().contains("looks like a node's file"));
        assert!(!parse(&format!("{GOOD}[node]")).unwrap_err().contains("looks like"));
        let error = NodeConfig::parse(Path::new("client.toml"), GOOD, Overrides::default()).unwrap_err();
        assert!(error.to_string().contains("looks like a client's file"), "{error}");
    }

    #[test]
    fn complaints_name_the_key_and_the_fix() {
        for (original, replacement, expected) in [
            ("cluster = \"demo\"", "cluster = \"\"", "`cluster` cannot be used"),
            ("timeout_ms = 250", "timeout_ms = 0", "`timeout_ms` is 0, but must be at least 1"),
            ("[1]", "[1, 2]", "`read_from` names node 2, which needs an address"),
            ("timeout_ms", "timeout", "unknown field `timeout`"),
            ("1 = \"127.0.0.1:7401\"", "1 = \"127.0.0.1\"", "`nodes.1` is `127.0.0.1`, but must be an address"),
            ("1 = \"127.0.0.1:7401\"", "", "`nodes` must name at least one node"),
        ] {
            let error = parse(&GOOD.replace(original, replacement)).unwrap_err();
            assert!(error.starts_with("dir/client.toml: ") && error.contains(expected), "{error}");
        }
    }
}
