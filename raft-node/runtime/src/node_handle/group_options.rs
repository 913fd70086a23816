//! The settings with which a [`Node`](crate::Node) opens a group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::{Config, GroupId, NodeId};

#[cfg(doc)]
use crate::Raft;
use crate::base::defaults;
use crate::event_loop::open::Plan;
use crate::snapshot::policy::SnapshotPolicy;
use crate::workers::writer::Begin;

/// How long nothing must happen in a group before it goes to sleep.
const QUIESCE_AFTER: Duration = Duration::from_secs(1);
/// Followers hear of commits at multiples of this, in all groups at once, unless an append comes first.
const COMMITS_ANNOUNCED_EVERY: Duration = Duration::from_millis(10);

/// Changes settings of the protocol.
type Tune = Box<dyn FnOnce(&mut Config) + Send>;

/// Settings of a group.
///
/// Give all its nodes the same settings, except for [`join`](Self::join). Only the snapshot policy may differ, and
/// settings of the protocol that concern a single node, such as its priority.
#[must_use = "options do nothing by themselves"]
pub struct GroupOptions {
    founders: Option<Vec<NodeId>>,
    addresses: BTreeMap<NodeId, String>,
    founder_disks: BTreeMap<NodeId, u64>,
    join: bool,
    quiesce: bool,
    snapshots: SnapshotPolicy,
    tune: Tune,
}

impl Default for GroupOptions {
    fn default() -> Self {
        GroupOptions {
            founders: None,
            addresses: BTreeMap::new(),
            founder_disks: BTreeMap::new(),
            join: false,
            quiesce: true,
            snapshots: SnapshotPolicy::default(),
            tune: Box::new(|_| {}),
        }
    }
}

impl GroupOptions {
    /// Default settings. The founders are this node and all [peers](crate::NodeBuilder::peers) of the node's configuration.
    ///
    /// A node without peers founds no group with these: say [`join`](Self::join), or name the node in
    /// [`founders`](Self::founders). A group that is on the disk opens either way.
    pub fn new() -> Self {
        GroupOptions::default()
    }

    /// Sets the voters with which the group begins. All its nodes must be given the same: groups with one id and
    /// different founders are separate groups, and refuse each other's entries.
    ///
    /// They are stored when the group is first opened; from then on the membership is in the group's log. Their
    /// addresses are those of [`NodeBuilder::peers`](crate::NodeBuilder::peers), or else of [`addresses`](Self::addresses).
    pub fn founders(mut self, founders: impl IntoIterator<Item = NodeId>) -> Self {
        self.founders = Some(founders.into_iter().collect());
        self
    }

    /// Gives the addresses of [`founders`](Self::founders) that are not among the node's peers, because they were started
    /// later than this node. Give them whenever the group is opened.
    pub fn addresses(mut self, addresses: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        self.addresses.extend(addresses);
        self
    }

    /// Names the [data directories](crate::Node::disk_id) that the group's founders had when it began. Give them whenever the
    /// group is opened.
    ///
    /// Otherwise the node takes the first directory that it meets under a founder's id for the founder's, until the log has
    /// the right one. It keeps one such record for each id, and so cannot tell a replaced node from its predecessor while it
    /// has a group of each.
    pub fn founder_disks(mut self, disks: impl IntoIterator<Item = (NodeId, u64)>) -> Self {
        self.founder_disks.extend(disks);
        self
    }

    /// Whether this node joins an existing group instead of founding it.
    ///
    /// It then waits until the group's leader is told to add it ([`Raft::change_membership`]). A group that was
    /// [vacated](crate::Node::vacate_group) returns only with this. Has no effect on another group that is opened again.
    pub fn join(mut self, join: bool) -> Self {
        self.join = join;
        self
    }

    /// Whether the group [sleeps](raft_core::Config::quiesce_after) when idle, and then costs nothing. Default: yes.
    ///
    /// It falls asleep after a second without activity, or after four heartbeat intervals if that is longer.
    /// [`tune`](Self::tune) can set another time. With `false`, the group sleeps only if `tune` says so.
    pub fn quiesce(mut self, quiesce: bool) -> Self {
        self.quiesce = quiesce;
        self
    }

    /// When the group's log is compacted.
    pub fn snapshot_policy(mut self, policy: SnapshotPolicy) -> Self {
        self.snapshots = policy;
        self
    }

    /// Changes settings of the protocol, such as timeouts and limits. Several calls add up, in their order.
    pub fn tune(mut self, tune: impl FnOnce(&mut Config) + Send + 'static) -> Self {
        let before = self.tune;
        self.tune = Box::new(|config| {
            before(config);
            tune(config);
        });
        self
    }

    /// Whether [`join`](Self::join) is set.
    pub fn joins(&self) -> bool {
        self.join
    }

    pub(crate) fn snapshots(&self) -> &SnapshotPolicy {
        &self.snapshots
    }

    /// The settings of the protocol that a home group gets. The changes so far are made once, and their result is kept.
    pub(crate) fn home_config(&mut self, id: NodeId) -> Config {
        let mut config = defaults::config(id, GroupId::FIRST);
        std::mem::replace(&mut self.tune, Box::new(|_| {}))(&mut config);
        let kept = config.clone();
        self.tune = Box::new(|config| *config = kept);
        config
    }

    /// For a group that is one of many. `peers` are those of the node's configuration.
    pub(super) fn plan(self, id: NodeId, group: GroupId, peers: &BTreeMap<NodeId, String>) -> Plan {
        let config = Config {
            align_timers: true,
            commit_notification_delay: COMMITS_ANNOUNCED_EVERY,
            keep_spare_entries: false,
            ..defaults::config(id, group)
        };
        self.plan_from(config, peers)
    }

    /// For the home group. It stays awake, because the rules of the founding id count on a lost leader being missed in time.
    pub(crate) fn plan_home(self, id: NodeId, peers: &BTreeMap<NodeId, String>) -> Plan {
        self.quiesce(false).plan_from(defaults::config(id, GroupId::FIRST), peers)
    }

    fn plan_from(self, mut config: Config, peers: &BTreeMap<NodeId, String>) -> Plan {
        let configured = peers.keys().copied().chain([config.id]);
        (self.tune)(&mut config);
        if self.quiesce {
            config.quiesce_after.get_or_insert(QUIESCE_AFTER.max(config.heartbeat_interval.saturating_mul(4)));
        }
        let begin = match self.founders {
            _ if self.join => Begin::Join,
            Some(founders) => Begin::Named(in_order(founders)),
            None => Begin::Configured(in_order(configured)),
        };
        Plan {
            config,
            begin,
            policy: self.snapshots,
            addresses: self.addresses,
            founder_disks: self.founder_disks,
            home_log: None,
        }
    }
}

/// The `ids` in order, each once.
fn in_order(ids: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
    BTreeSet::from_iter(ids).into_iter().collect()
}

impl std::fmt::Debug for GroupOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupOptions")
            .field("founders", &self.founders)
            .field("join", &self.join)
            .finish_non_exhaustive()
    }
}
