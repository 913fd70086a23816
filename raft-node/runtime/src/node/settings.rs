//! The one description of a node, from which every builder and the server start it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_core::{Config, NodeId};
use raft_net::{NetSettings, TlsIdentity};
use raft_node_client::Dialler;
use raft_storage::{Identity, Pace, StoreOptions};
use tokio::sync::watch;

use crate::base::advice::Advice;
use crate::base::error::StartError;
use crate::node_handle::group_options::GroupOptions;
use crate::port::bootstrap::Bootstrap;
use crate::port::limits::ServiceLimits;

/// Default of [`NodeSettings::max_cached_bytes`]: as much as two groups may have.
const MAX_CACHED_BYTES: usize = 64 << 20;

/// Reads the files of a state machine at the given pace, and reports corruption itself. Returns whether it has read all.
pub type ScrubPass = Box<dyn FnMut(Pace<'_>) -> bool + Send>;

/// All that describes a node, except for its state machines.
///
/// Each builder is these settings and a few fields of its own. A field means what the setter of that name on
/// [`Builder`](crate::Builder) or [`NodeBuilder`](crate::NodeBuilder) says.
#[non_exhaustive]
pub struct NodeSettings {
    /// The node's id, and the name of its cluster.
    pub identity: Option<Identity>,
    /// A name for people.
    pub name: String,
    /// The directory for the log and the snapshots.
    pub data_dir: Option<PathBuf>,
    /// Where the node listens for peers and clients.
    pub listen: Option<SocketAddr>,
    /// Further addresses to listen at: see [`NetConfig::listen_at_each`](raft_net::NetConfig::listen_at_each).
    pub listen_at_each: Vec<SocketAddr>,
    /// Whether no peer can be admitted. A one-node cluster then bootstraps without waiting for former members.
    pub is_unreachable: bool,
    /// The certificate and the key with which the node starts.
    pub tls: Option<TlsIdentity>,
    /// Certificates and keys that replace those.
    pub renewed_tls: Option<watch::Receiver<TlsIdentity>>,
    /// The addresses of nodes. This one may be among them.
    pub peers: BTreeMap<NodeId, String>,
    /// The network's limits, its congestion control, and its use of TCP.
    pub net: NetSettings,
    /// The limits of the port, for a node from [`Node::launch`](crate::Node::launch).
    pub service_limits: ServiceLimits,
    /// The log's engine, and its options.
    pub storage: StoreOptions,
    /// The budget for the logs of all groups together.
    pub max_log_bytes: Option<u64>,
    /// The rate of the scrub in bytes per second, or 0 for no scrub.
    pub scrub_rate: u64,
    /// The pause before each pass of the scrub.
    pub scrub_pause: Duration,
    /// What each pass of the scrub reads beside the log and the snapshots.
    pub scrub_also: Option<ScrubPass>,
    /// The settings of the home group, if the node gets one.
    pub home: GroupOptions,
    /// There if the node takes an administrator's request to bootstrap. Its program must then start it again when that
    /// [comes](Bootstrap::requested).
    pub bootstrap: Option<Bootstrap>,
    /// Whether groups can be opened beside the home group. They need limits that they share.
    pub has_other_groups: bool,
    /// The memory for the newest entries of all groups together, on a node that has other groups.
    pub max_cached_bytes: usize,
    /// The number of threads for the state machines.
    pub applier_threads: usize,
    /// Whether a recovery or a restore asks no other node.
    pub is_forced: bool,
    /// Whether the stages of writes are timed.
    pub timings: bool,
    /// Which commands the node's messages name.
    pub advice: &'static dyn Advice,
}

impl Default for NodeSettings {
    fn default() -> Self {
        NodeSettings {
            identity: None,
            name: String::new(),
            data_dir: None,
            listen: None,
            listen_at_each: Vec::new(),
            is_unreachable: false,
            tls: None,
            renewed_tls: None,
            peers: BTreeMap::new(),
            net: NetSettings::default(),
            service_limits: ServiceLimits::default(),
            storage: StoreOptions::default(),
            max_log_bytes: None,
            scrub_rate: 0,
            scrub_pause: Duration::ZERO,
            scrub_also: None,
            home: GroupOptions::new(),
            bootstrap: None,
            has_other_groups: false,
            max_cached_bytes: MAX_CACHED_BYTES,
            applier_threads: 1,
            is_forced: false,
            timings: false,
            advice: Default::default(),
        }
    }
}

impl NodeSettings {
    /// The node's id, and the name of its cluster.
    ///
    /// # Errors
    /// They are not set.
    pub fn identity(&self) -> Result<&Identity, StartError> {
        self.identity.as_ref().ok_or(StartError::Missing("identity"))
    }

    /// The data directory.
    ///
    /// # Errors
    /// It is not set.
    pub fn data_dir(&self) -> Result<&Path, StartError> {
        self.data_dir.as_deref().ok_or(StartError::Missing("data_dir"))
    }

    /// The certificate and the key with which the node starts.
    ///
    /// # Errors
    /// They are not set.
    pub fn tls(&self) -> Result<&TlsIdentity, StartError> {
        self.tls.as_ref().ok_or(StartError::Missing("tls"))
    }

    /// Replaces the settings of the home group by what `change` makes of them.
    pub fn change_home(&mut self, change: impl FnOnce(GroupOptions) -> GroupOptions) {
        self.home = change(std::mem::take(&mut self.home));
    }

    /// The home group's settings of the protocol, after all calls of [`GroupOptions::tune`] so far.
    ///
    /// # Errors
    /// The node has no identity yet.
    pub fn home_config(&mut self) -> Result<Config, StartError> {
        let id = self.identity()?.node;
        Ok(self.home.home_config(id))
    }

    /// Makes options for further groups, with the home group's snapshot policy and its settings of the protocol.
    ///
    /// # Errors
    /// The node has no identity yet.
    pub fn options_as_at_home(&mut self) -> Result<impl Fn() -> GroupOptions + Send + Sync + use<>, StartError> {
        let home = self.home_config()?;
        let snapshots = self.home.snapshots().clone();
        Ok(move || {
            let home = home.clone();
            GroupOptions::new().snapshot_policy(snapshots.clone()).tune(move |config| {
                let Config { seed, align_timers, keep_spare_entries, .. } = *config;
                let commit_notification_delay = config.commit_notification_delay.max(home.commit_notification_delay);
                *config = Config { seed, align_timers, keep_spare_entries, commit_notification_delay, ..home };
            })
        })
    }

    /// How the node calls the others while it does not run, with its newest certificate. It states no founding id.
    ///
    /// # Errors
    /// There is no certificate.
    pub fn dialler(&self) -> Result<Dialler, StartError> {
        let first = self.tls()?;
        let renewed = self.renewed_tls.as_ref().map(|renewed| renewed.borrow().clone());
        let tls = renewed.filter(|renewed| renewed.name() == first.name()).unwrap_or_else(|| first.clone());
        Ok(Dialler::new(self.net.clone(), tls))
    }

    /// Makes this node and its peers the home group's initial members. Without peers, the node bootstraps alone.
    pub(super) fn name_initial_members(&mut self) {
        let own = self.identity.as_ref().map(|identity| identity.node);
        let members: Vec<_> = self.peers.keys().copied().chain(own).collect();
        self.change_home(|home| home.founders(members));
    }
}

impl std::fmt::Debug for NodeSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeSettings").field("identity", &self.identity).finish_non_exhaustive()
    }
}
