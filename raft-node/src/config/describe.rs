//! From a node's file to what the library needs in order to start that node.

use raft_net::renewal::Renewal;
use raft_net::{TlsError, TlsIdentity};
use raft_node_runtime::server::Bootstrap;
use raft_node_runtime::{NodeSettings, SnapshotPolicy};
use raft_storage::Identity;
use tokio::sync::watch;

use super::NodeConfig;

impl NodeConfig {
    /// Loads the node's certificate.
    ///
    /// # Errors
    /// The files cannot be used, or the certificate is revoked or is not that of this node.
    pub fn certificate(&self) -> Result<Renewal<TlsIdentity>, TlsError> {
        let renewal = self.tls.renewal()?;
        renewal.current().borrow().expect_node(&self.cluster, self.id)?;
        Ok(renewal)
    }

    /// What the node needs for the request of `raft-node new-cluster`.
    pub fn bootstrap(&self) -> Bootstrap {
        Bootstrap::new(self.initial_members.clone(), self.data_dir.clone())
    }

    /// Puts these settings, and the certificate in `tls`, into those of a `node`. If the file leaves the storage engine or all of
    /// `[snapshot]` at the default, the node keeps its own.
    pub fn describe(&self, node: &mut NodeSettings, tls: watch::Receiver<TlsIdentity>) {
        node.identity = Some(Identity::new(&self.cluster, self.id));
        node.name.clone_from(&self.name);
        node.data_dir = Some(self.data_dir.clone());
        node.listen = Some(self.listen);
        node.tls = Some(tls.borrow().clone());
        node.renewed_tls = Some(tls);
        node.service_limits = self.limits.service;
        node.peers.clone_from(&self.peers);
        node.net = self.net_settings();
        node.storage.engine = self.engine.or(node.storage.engine);
        node.storage.journal.direct_io = self.direct_io;
        node.storage.rocksdb.direct_io = self.direct_io;
        node.scrub_rate = self.scrub_bytes_per_second;
        node.scrub_pause = self.scrub_pause;
        node.timings = self.timings;
        node.change_home(|home| home.join(self.join));
        if self.snapshot != SnapshotPolicy::default() {
            node.change_home(|home| home.snapshot_policy(self.snapshot.clone()));
        }
        if self.tunes_raft {
            let settings = self.raft.clone();
            node.change_home(|home| home.tune(move |config| replace(config, &settings)));
        }
    }
}

fn replace(config: &mut raft_core::Config, settings: &raft_core::Config) {
    // The seed of the timeouts stays the one that was drawn.
    let seed = config.seed;
    // Another node may forward a transaction that is longer than any native command.
    let max_entry_bytes = settings.max_entry_bytes.max(config.max_entry_bytes);
    *config = raft_core::Config { seed, max_entry_bytes, ..settings.clone() };
}
