//! The clocks of a test cluster. They count only for the [agreed time](crate::App#time), and not for elections or timeouts.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use raft_core::NodeId;
use raft_node_cluster::Miss;
use raft_node_cluster::route::Repeat;

use super::{TestCluster, TestError};
use crate::clock::unix_nanos;
use crate::replicated::Replicated;
use crate::timekeeper::NoTick;
use crate::{ReplicaError, stamp, timekeeper};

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

impl<A: Replicated> TestCluster<A> {
    /// Moves the clocks of all nodes forward, and waits until the leader has applied the new [time](crate::App#time). So a
    /// [`read`](crate::Replica::read) at any node then sees what the deadlines up to that time have done.
    ///
    /// # Errors
    /// There is no leader, or the time is not on.
    pub async fn advance_time(&mut self, by: Duration) -> Result<(), TestError> {
        if !A::USES_TIME {
            return Ok(());
        }
        // The agreed time may be ahead of the clocks, and the leader must know it to go on from there.
        self.leader().await?.ready().await?;
        self.clock_offsets.common += i128::from(stamp::nanos(by));
        self.running.values().for_each(|node| node.node.shared.clock.advance(by));
        self.have_clocks_heard();
        loop {
            let leader = self.leader().await?.node;
            let mut attempts = leader.router.begin(Repeat::Harmless);
            leader.shared.clock.wait_until_on(&attempts).await?;
            loop {
                match timekeeper::tick(&leader.router.raft, &leader.shared.clock).await {
                    Ok(()) => return Ok(()),
                    Err(NoTick::Unheard(why)) => {
                        attempts.after(Miss::RefusedForNow(why.to_string())).await.map_err(ReplicaError::from)?;
                    }
                    Err(NoTick::Request(_)) => break,
                }
            }
        }
    }

    /// Sets the clock of one node, forward or back. It runs on from there, also after a restart of the node.
    ///
    /// The agreed time follows only the clocks of a majority.
    pub fn set_clock(&mut self, id: NodeId, time: SystemTime) {
        let offset = unix_nanos(time) - unix_nanos(SystemTime::now());
        self.clock_offsets.own.insert(id, offset - self.clock_offsets.common);
        if let Some(node) = self.running.get(&id) {
            node.node.shared.clock.set_offset(offset);
        }
        self.have_clocks_heard();
    }

    /// So that the very next stamp counts the clocks as they are now.
    fn have_clocks_heard(&self) {
        self.running.values().for_each(|node| node.node.shared.clock.doubt());
    }
}
