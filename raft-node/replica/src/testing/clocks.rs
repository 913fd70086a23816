//! The clocks of a test cluster. They count only for the [agreed time](crate::App#time), and not for elections or timeouts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use futures_util::future::select_ok;
use raft_core::{GroupId, NodeId};
use raft_node_client::retry::Failure;
use raft_node_runtime::cluster::route::Repeat;

use super::{TestCluster, TestError, Tested};
use crate::ReplicaError;
use crate::application::stamp;
use crate::handle::{Member, Replica};
use crate::peers::route::catch_up;
use crate::peers::timekeeper::{self, NoTick};
use crate::state::clock::unix_nanos;

/// By how many nanoseconds the clocks of the nodes are ahead of the system's.
#[derive(Default)]
pub(super) struct Offsets {
    common: i128,
    /// In addition to the common offset.
    own: BTreeMap<NodeId, i128>,
}

impl Offsets {
    pub(super) fn of(&self, id: NodeId) -> i128 {
        self.common + self.own.get(&id).unwrap_or(&0)
    }
}

impl<A: Tested> TestCluster<A> {
    /// Moves the clocks of all nodes forward, and waits until the leader has applied the new [time](crate::App#time). So a
    /// [`read`](crate::Replica::read) at any node then sees what the deadlines up to that time have done.
    ///
    /// # Errors
    /// There is no leader, or the time is not on.
    pub async fn advance_time(&mut self, by: Duration) -> Result<(), TestError> {
        let groups: BTreeSet<GroupId> = self
            .replicas()
            .filter(|replica| replica.shared.clock.is_used)
            .map(|replica| replica.router.raft.group())
            .collect();
        for group in &groups {
            // The agreed time may be ahead of the clocks, and the leader must know it to go on from there.
            catch_up(&mut self.leader_of(*group).await?.router.begin(Repeat::Harmless)).await?;
        }
        self.clock_offsets.common += i128::from(stamp::nanos(by));
        self.replicas().for_each(|replica| replica.shared.clock.advance(by));
        self.have_clocks_heard();
        for group in groups {
            self.tick(group).await?;
        }
        Ok(())
    }

    async fn tick(&self, group: GroupId) -> Result<(), TestError> {
        loop {
            let leader = self.leader_of(group).await?;
            let mut attempts = leader.router.begin(Repeat::Harmless);
            leader.shared.clock.wait_until_on(&attempts).await?;
            loop {
                match timekeeper::tick(&leader.router.raft, &leader.shared.clock).await {
                    Ok(()) => return Ok(()),
                    Err(NoTick::Unheard(why)) => {
                        attempts.after(Failure::RefusedForNow(why.to_string())).await.map_err(ReplicaError::from)?;
                    }
                    Err(NoTick::Request(_)) => break,
                }
            }
        }
    }

    /// The replicas of all groups, on all nodes that run.
    fn replicas(&self) -> impl Iterator<Item = Arc<Member>> {
        self.running.values().flat_map(|home| self.replicas_beside(home))
    }

    /// The `home` group, and the copies that run on its node.
    fn replicas_beside(&self, home: &Replica<A::Home>) -> Vec<Arc<Member>> {
        let copies = A::copies(&self.nodes[&home.id()]).into_iter().map(|copy| copy.member);
        copies.filter(|copy| copy.router.raft.watch().has_changed().is_ok()).chain([home.member.clone()]).collect()
    }

    /// Like [`leader`](Self::leader), for any group.
    async fn leader_of(&self, group: GroupId) -> Result<Arc<Member>, TestError> {
        loop {
            let copies = self.connected().flat_map(|home| self.replicas_beside(home));
            let copies: Vec<_> = copies.filter(|copy| copy.router.raft.group() == group).collect();
            if copies.is_empty() {
                return Err(TestError::TooFew);
            }
            let asked =
                copies.iter().map(|copy| async { catch_up(&mut copy.router.begin(Repeat::Harmless)).await }.boxed());
            let leader = select_ok(asked).await?.0;
            if let Some(copy) = copies.iter().find(|copy| copy.router.raft.id() == leader) {
                return Ok(copy.clone());
            }
        }
    }

    /// Sets the clock of one node, forward or back. It runs on from there, also after a restart of the node.
    ///
    /// The agreed time follows only the clocks of a majority.
    pub fn set_clock(&mut self, id: NodeId, time: SystemTime) {
        let offset = unix_nanos(time) - unix_nanos(SystemTime::now());
        self.clock_offsets.own.insert(id, offset - self.clock_offsets.common);
        for replica in self.replicas().filter(|replica| replica.router.raft.id() == id) {
            replica.shared.clock.set_offset(offset);
        }
        self.have_clocks_heard();
    }

    /// So that the very next stamp counts the clocks as they are now.
    fn have_clocks_heard(&self) {
        self.replicas().for_each(|replica| replica.shared.clock.doubt());
    }
}
