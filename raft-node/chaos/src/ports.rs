//! Which node a UDP port belongs to. Nodes forward requests from a port that the system has chosen.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use raft_core::NodeId;

/// The last process of each node. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Processes(Arc<Mutex<BTreeMap<NodeId, u32>>>);

impl Processes {
    pub(crate) fn insert(&self, node: NodeId, pid: u32) {
        self.0.lock().insert(node, pid);
    }

    /// The node whose process has a UDP socket at this port.
    pub(crate) fn owner(&self, port: u16) -> Option<NodeId> {
        // See proc_pid_net(5): the second column is the local address, and the tenth the inode.
        let tables = ["/proc/net/udp", "/proc/net/udp6"].map(|table| fs::read_to_string(table).unwrap_or_default());
        let port = format!(":{port:04X}");
        let rows = tables.iter().flat_map(|table| table.lines()).map(str::split_whitespace);
        let sockets: Vec<String> = rows
            .filter_map(|mut row| row.nth(1).filter(|local| local.ends_with(&port)).and(row.nth(7)))
            .map(|inode| format!("socket:[{inode}]"))
            .collect();
        if sockets.is_empty() {
            return None;
        }
        let has_socket = |pid: u32| {
            let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            let mut targets = files.filter_map(|file| fs::read_link(file.path()).ok());
            targets.any(|target| sockets.iter().any(|socket| target == Path::new(socket)))
        };
        self.0.lock().iter().find(|(_, pid)| has_socket(**pid)).map(|(node, _)| *node)
    }
}
