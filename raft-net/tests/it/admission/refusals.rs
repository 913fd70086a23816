//! Refused nodes: they hear why, try again, and hear when they are admitted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft_core::NodeId;
use raft_net::{CloseCode, Inbound, NetConfig, PeerCheck, Transport, Unwelcome};
use testkit::Site;

use crate::support::{Node, SiteExt as _, append, heartbeat};

/// A peer check that refuses everybody until it is opened.
#[derive(Clone, Default)]
struct Door(Arc<AtomicBool>);

impl Door {
    fn check(&self) -> PeerCheck {
        let open = self.0.clone();
        PeerCheck(Arc::new(move |peer, _| {
            open.load(Ordering::Relaxed).then_some(()).ok_or(Unwelcome::Another(format!("not you,\n\x1b[31m{peer}")))
        }))
    }

    fn open(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// With a short backoff: a refused node soon tries again.
fn config(site: &Site, id: u64) -> NetConfig {
    let mut config = site.config(id);
    config.limits.dial_backoff_max = Duration::from_millis(100);
    config
}

impl Node {
    /// The next answer of the peer `of`: whether it admits this node.
    async fn verdict(&mut self, of: NodeId) -> Inbound {
        loop {
            match self.next().await {
                Inbound::LinkReset { .. } => {}
                Inbound::Messages { messages, .. } => panic!("{messages:?}"),
                verdict => {
                    let (Inbound::Accepted { peer } | Inbound::Refused { peer, .. }) = &verdict else { panic!() };
                    assert_eq!(*peer, of);
                    return verdict;
                }
            }
        }
    }

    async fn is_let_in(&mut self, by: NodeId) {
        while self.verdict(by).await != (Inbound::Accepted { peer: by }) {}
    }
}

/// Whichever of the two dials: the refused node hears why, again and again, and in the end that it is admitted. It
/// admits the other one all the time.
#[tokio::test]
async fn who_is_refused_hears_why_and_is_let_in_when_the_other_has_changed_its_mind() {
    for refused in [1_u64, 2] {
        let (site, door, other) = (Site::new(), Door::default(), 3 - refused);
        let mut config_of_other = config(&site, other);
        config_of_other.peer_check = door.check();
        let (mut host, mut guest) = (Node::start(config_of_other), Node::start(config(&site, refused)));
        host.set_peer(guest.id, guest.address);
        guest.set_peer(host.id, host.address);
        for _ in 0..3 {
            let reason = format!("not you,??[31m{refused}");
            let refusal = Inbound::Refused { peer: host.id, code: CloseCode::WrongIncarnation, reason };
            assert_eq!(guest.verdict(host.id).await, refusal);
        }
        door.open();
        guest.is_let_in(host.id).await;
        // The refused node has admitted the other one from the beginning.
        host.is_let_in(guest.id).await;
        guest.send(heartbeat(refused, other, 1));
        guest.send(append(refused, other, 1, 10));
        assert_eq!(host.messages(2).await.len(), 2);
    }
}

/// All tasks of both nodes run on the test's thread, so none of them would run during a check on that thread.
#[tokio::test]
async fn a_check_that_waits_for_the_disk_holds_up_only_its_peer() {
    let (site, disk) = (Site::new(), Arc::new(tokio::sync::Mutex::new(())));
    let (hanging, (checks, mut checked)) = (disk.clone().lock_owned().await, tokio::sync::mpsc::unbounded_channel());
    let mut slow = config(&site, 2);
    slow.peer_check = PeerCheck(Arc::new(move |_, _| {
        let _ = checks.send(());
        drop(disk.blocking_lock());
        Ok(())
    }));
    let (mut host, mut guest) = (Node::start(slow), Node::start(config(&site, 1)));
    host.set_peer(guest.id, guest.address);
    guest.set_peer(host.id, host.address);
    checked.recv().await.unwrap();
    guest.link_reset(host.id).await;
    guest.send(heartbeat(1, 2, 1));
    let verdict = tokio::time::timeout(Duration::from_millis(100), guest.verdict(host.id)).await;
    assert!(verdict.is_err(), "{verdict:?}");
    host.assert_no_messages();
    drop(hanging);
    guest.is_let_in(host.id).await;
    assert_eq!(host.messages(1).await.len(), 1);
}

/// A removed node with a higher id is no longer dialled: it has to knock to learn of its removal.
#[tokio::test]
async fn a_node_that_is_no_peer_any_more_hears_of_it_and_of_its_return() {
    for removed in [1_u64, 2] {
        let (site, other) = (Site::new(), 3 - removed);
        let (mut host, mut guest) = (Node::start(config(&site, other)), Node::start(config(&site, removed)));
        guest.set_peer(host.id, host.address);
        for _ in 0..2 {
            let Inbound::Refused { code, reason, .. } = guest.verdict(host.id).await else { panic!("it is no peer") };
            assert_eq!((code, reason), (CloseCode::WrongNode, format!("node {removed} is not a peer")));
        }
        host.set_peer(guest.id, guest.address);
        guest.is_let_in(host.id).await;
        host.is_let_in(guest.id).await;
        // Now it is removed while it is connected.
        host.transport.set_peers(&[].into());
        let refusal = guest.verdict(host.id).await;
        assert!(matches!(refusal, Inbound::Refused { code: CloseCode::Removed, .. }), "{refusal:?}");
    }
}
