//! Finds the keys of etcd's API v2, which a conversion cannot carry over.
//!
//! They are not in etcd's database. A file `*.snap` has them in the folder `/1` of its tree, and the log has the requests
//! that came later. Where it is not certain that a key is gone, it counts as present.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

/// The folder of the tree in which clients write. The others belong to etcd itself.
const KEYS: &str = "/1/";

/// A request of the API v2, as an entry of the log has it.
#[derive(Message)]
pub(super) struct Request {
    #[prost(string, tag = "2")]
    pub(super) method: String,
    #[prost(string, tag = "3")]
    pub(super) path: String,
    #[prost(bool, tag = "5")]
    pub(super) is_folder: bool,
    #[prost(string, tag = "6")]
    pub(super) expected_value: String,
    #[prost(uint64, tag = "7")]
    pub(super) expected_index: u64,
    #[prost(bool, tag = "12")]
    pub(super) is_recursive: bool,
}

impl Request {
    /// `None` if the `entry` is anything else than a request for a client's key.
    pub(super) fn of_entry(entry: Bytes) -> Option<Request> {
        Request::decode(entry).ok().filter(|request| !request.method.is_empty() && request.path.starts_with(KEYS))
    }

    fn is_conditional(&self) -> bool {
        !self.expected_value.is_empty() || self.expected_index != 0
    }
}

#[derive(Deserialize)]
struct V2Tree {
    #[serde(rename = "Root")]
    root: V2Node,
}

#[derive(Deserialize)]
struct V2Node {
    /// `None` for a key.
    #[serde(rename = "Children")]
    children: Option<BTreeMap<String, V2Node>>,
}

/// The paths of the keys that exist.
#[derive(Default)]
pub(super) struct Keys(BTreeSet<String>);

impl Keys {
    /// The keys in the `tree` of a snapshot. `None` if it cannot be decoded.
    pub(super) fn of_tree(tree: &[u8]) -> Option<Keys> {
        let V2Tree { root } = serde_json::from_slice(tree).ok()?;
        let (mut keys, mut unvisited) = (Keys::default(), vec![(String::new(), root)]);
        while let Some((path, node)) = unvisited.pop() {
            match node.children {
                Some(children) => {
                    unvisited.extend(children.into_iter().map(|(name, child)| (format!("{path}/{name}"), child)));
                }
                None if path.starts_with(KEYS) => drop(keys.0.insert(path)),
                None => {}
            }
        }
        Some(keys)
    }

    pub(super) fn apply(&mut self, request: &Request) {
        let folder = format!("{}/", request.path);
        match &*request.method {
            "PUT" if !request.is_folder => drop(self.0.insert(request.path.clone())),
            // etcd chooses the name of the new key.
            "POST" if !request.is_folder => drop(self.0.insert(folder)),
            "DELETE" if !request.is_conditional() => {
                self.0.remove(&request.path);
                if request.is_recursive {
                    let within = self.0.range(folder.clone()..).take_while(|path| path.starts_with(&folder));
                    for path in within.cloned().collect::<Vec<_>>() {
                        self.0.remove(&path);
                    }
                }
            }
            _ => {}
        }
    }

    /// One of the keys, as a client names it.
    pub(super) fn example(&self) -> Option<String> {
        Some(format!("/{}", self.0.first()?.strip_prefix(KEYS)?))
    }
}
