//! Which member of which cluster a node is. The first start decides that, and keeps it in the file `identity`.
//!
//! A cluster's name is `etcd-FOUNDERS-ORIGIN`: hashes of the founders' ids, and of the token or the restored data. So
//! founders agree on it without a word, and refuse each other unless they begin alike. A lone founder adds a random
//! part, so the members of a cluster that it has founded before never take it for one of theirs.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use anyhow::{Context as _, Result, anyhow};
use raft_core::NodeId;
use raft_net::durable;
use raft_node::config::NodeConfig;
use raft_node_etcd::url::{hash, member_id};
use raft_node_runtime::small_file;
use serde::{Deserialize, Serialize};

use crate::daemon::layout::IDENTITY;

/// The address in etcd's default peer URL.
pub(crate) const DEFAULT_ADDRESS: &str = "localhost:2380";

/// See [`small_file::encode`].
const FORMAT: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) cluster: String,
    pub(crate) id: NodeId,
    /// The addresses of the members at the first start, this node's included.
    pub(crate) peers: BTreeMap<NodeId, String>,
    /// See [`DropIn`](raft_node::config::drop_in::DropIn).
    pub(super) has_begun_alone: bool,
}

impl Identity {
    /// For a founder at `address`. `origin` says what the cluster begins with.
    pub(super) fn of_founder(address: &str, others: &[String], origin: &str) -> Self {
        let all = others.iter().map(String::as_str).chain([address]);
        let peers: BTreeMap<_, _> = all.map(|address| (member_id(address), address.to_owned())).collect();
        let founders = peers.keys().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let random = if others.is_empty() { format!("-{:016x}", rand::random::<u64>()) } else { String::new() };
        let cluster = format!("etcd-{:016x}-{:016x}{random}", hash(&founders), hash(origin));
        Identity { cluster, id: member_id(address), peers, has_begun_alone: false }
    }

    /// Whether both stand for the same member of the same cluster. The random part of a lone founder's name does not count.
    pub(super) fn is_like(&self, other: &Identity) -> bool {
        let are_alone = self.peers.len() == 1 && other.peers.len() == 1;
        let parts = if are_alone { 3 } else { usize::MAX };
        self.id == other.id && self.cluster.split('-').take(parts).eq(other.cluster.split('-').take(parts))
    }

    pub(crate) fn read(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(IDENTITY);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let wrong = || {
            anyhow!(
                "{} is corrupt, or from a newer version\n\
                 if other members run, replace this one as after a lost disk (docs/etcd/etcd-mode.md); otherwise \
                 restore a snapshot",
                path.display()
            )
        };
        Self::decode(&bytes).map(Some).ok_or_else(wrong)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        small_file::decode(FORMAT, bytes)
    }

    /// Atomically and durably.
    pub(super) fn write(&self, dir: &Path) -> Result<()> {
        durable::write(&dir.join(IDENTITY), small_file::encode(FORMAT, self), durable::ORDINARY)
            .with_context(|| format!("cannot write {}", dir.join(IDENTITY).display()))
    }

    /// Replaces the placeholders in the settings.
    pub(super) fn apply(&self, config: &mut NodeConfig) {
        config.id = self.id;
        config.raft.id = self.id;
        config.cluster.clone_from(&self.cluster);
        config.peers.clone_from(&self.peers);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founders_agree_on_the_name_only_if_they_begin_alike() {
        let [a, b, c] = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let name = |own: &str, others: &[&String], origin| {
            Identity::of_founder(own, &others.iter().copied().cloned().collect::<Vec<_>>(), origin).cluster
        };
        assert_eq!(name(&a, &[&b, &c], "x"), name(&c, &[&b, &a], "x"));
        assert_ne!(name(&a, &[&b, &c], "x"), name(&a, &[&b], "x"));
        assert_ne!(name(&a, &[&b, &c], "x"), name(&a, &[&b, &c], "y"));
        assert_ne!(name(&a, &[], "x"), name(&a, &[], "x"));
    }

    #[test]
    fn only_other_members_or_another_token_make_another_identity() {
        let of = |own, others: &[&str], origin| {
            Identity::of_founder(own, &others.iter().map(|other| (*other).to_owned()).collect::<Vec<_>>(), origin)
        };
        for (case, one, other, expected) in [
            ("the same flags", of("a:1", &["b:1", "c:1"], "x"), of("a:1", &["c:1", "b:1"], "x"), true),
            ("the same flags of a lone member", of("a:1", &[], "x"), of("a:1", &[], "x"), true),
            ("a peer's address", of("a:1", &["b:1"], "x"), of("a:1", &["b:2"], "x"), false),
            ("another place in the list", of("a:1", &["b:1"], "x"), of("b:1", &["a:1"], "x"), false),
            ("the token", of("a:1", &[], "x"), of("a:1", &[], "y"), false),
            ("it is alone no more", of("a:1", &[], "x"), of("a:1", &["b:1"], "x"), false),
        ] {
            assert_eq!(one.is_like(&other), expected, "{case}");
        }
    }

    #[test]
    fn the_file_has_a_fixed_format_and_any_damage_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let peers = [(NodeId(7), "a:1".to_owned())].into();
        let identity = Identity { cluster: "c".into(), id: NodeId(7), peers, has_begun_alone: true };
        identity.write(dir.path()).unwrap();
        let bytes = fs::read(dir.path().join(IDENTITY)).unwrap();
        assert_eq!(&bytes[..bytes.len() - 4], b"\x01\x01c\x07\x01\x07\x03a:1\x01");
        assert_eq!(Identity::read(dir.path()).unwrap(), Some(identity));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!((Identity::decode(&flipped), Identity::decode(&bytes[..at])), (None, None));
        }
    }
}
