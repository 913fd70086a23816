//! Notices for a whole node when the clock of any node has jumped.
//!
//! A group beside the home group sleeps until its next deadline, and hears no clocks meanwhile. A jump wakes it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use raft_core::NodeId;
use raft_node_api::facts::Facts;
use raft_node_runtime::cluster::route::Router;
use raft_node_runtime::cluster::status;
use tokio::sync::watch;

use crate::state::clock::{Clock, Reading, TOLERANCE};

/// Time between two questions to a node, and how long the node may take to answer.
const INTERVAL: Duration = Duration::from_secs(1);

/// What a node's clock showed at some moment between the question and the arrival of the answer.
#[derive(Clone, Copy)]
struct ClockReading {
    clock: Reading,
    delay: Duration,
}

impl ClockReading {
    fn has_jumped_since(self, earlier: ClockReading) -> bool {
        let expected = earlier.clock.carried_to(self.clock.at);
        expected.abs_diff(self.clock.time) > TOLERANCE + self.delay.max(earlier.delay)
    }
}

/// Asks the members of the `home` group for their clocks, for ever. Sends to `jumps` when one has jumped or is new.
pub(crate) async fn watch(home: &Router, own: &Clock, jumps: watch::Sender<()>) {
    // A clock is compared with its reading at the last jump, so that a drift adds up.
    let mut known = BTreeMap::<NodeId, ClockReading>::new();
    loop {
        let members = home.raft.watch().borrow().membership.members();
        known.retain(|node, _| members.contains(node));
        let answers = join_all(members.iter().map(|node| ask(home, own, *node))).await;
        let mut has_jumped = false;
        for (node, answer) in members.into_iter().zip(answers) {
            if let Some(answer) = answer
                && known.get(&node).is_none_or(|earlier| answer.has_jumped_since(*earlier))
            {
                known.insert(node, answer);
                has_jumped = true;
            }
        }
        if has_jumped {
            jumps.send_replace(());
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn ask(home: &Router, own: &Clock, node: NodeId) -> Option<ClockReading> {
    if node == home.raft.id() {
        return Some(ClockReading { clock: own.read(), delay: Duration::ZERO });
    }
    let asked = Instant::now();
    let found = status::fetch(&home.forwarder, node, (asked + INTERVAL).into()).await.ok()?;
    Some(ClockReading { clock: Reading { time: Facts::of(&found).clock?, at: Instant::now() }, delay: asked.elapsed() })
}
