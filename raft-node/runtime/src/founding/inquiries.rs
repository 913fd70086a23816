//! Asks who is at the addresses of the members that are not connected.
//!
//! A refusal does not tell whether the other node's cluster has data, or was recovered from this node's. And a node
//! with another id or name does not even complete the handshake of a peer.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::NodeId;
use raft_net::founding::{Foundings, Question, Stated};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::peers::roster::Addresses;
use crate::peers::status::Standing;
use crate::workers::inbox::{Inbox, News};

/// Longest time between two rounds of inquiries. A refusal begins a round sooner.
const INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two rounds.
const PAUSE: Duration = Duration::from_millis(100);

/// The task of a node that sends the answers to its loop.
pub(crate) struct Inquiries {
    pub(crate) id: NodeId,
    /// The random number of the log.
    pub(crate) data_dir: u128,
    pub(crate) transport: Foundings,
    pub(crate) addresses: watch::Receiver<Addresses>,
    pub(crate) standing: watch::Receiver<Standing>,
    pub(crate) inbox: Inbox,
}

impl Inquiries {
    /// Runs until the node's loop has ended.
    pub(crate) async fn run(mut self) {
        let own = self.transport.own();
        let mut running = BTreeMap::<NodeId, JoinHandle<()>>::new();
        // A founder asks at once. A member first gives its peers time to connect.
        if *own.borrow() == Stated::Founder {
            self.standing.mark_changed();
        }
        while !matches!(timeout(INTERVAL, self.standing.changed()).await, Ok(Err(_))) {
            running.retain(|_, inquiry| !inquiry.is_finished());
            let stated = *own.borrow();
            let addresses = self.addresses.borrow().clone();
            for (peer, address) in addresses {
                let is_missing = peer != self.id && self.transport.stated_by(peer).is_none();
                if is_missing && stated != Stated::Nothing {
                    running.entry(peer).or_insert_with(|| self.ask(peer, address, stated));
                }
            }
            sleep(PAUSE).await;
        }
    }

    fn ask(&self, peer: NodeId, address: String, own: Stated) -> JoinHandle<()> {
        let question = Question { data_dir: self.data_dir, founding: own.id() };
        let (transport, inbox) = (self.transport.clone(), self.inbox.clone());
        tokio::spawn(async move {
            if let Some(answer) = transport.ask(peer, &address, question).await {
                inbox.send(News::Answered { peer, address, answer });
            }
        })
    }
}
