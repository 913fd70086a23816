//! Connects the node's [`Lifecycle`](crate::lifecycle::Lifecycle) with the world: shows it the groups and the transport,
//! and carries its actions out.

use std::sync::Arc;
use std::time::SystemTime;

use raft_core::{GroupId, Instant, NodeId, Raft as Core};
use raft_net::founding::{Answer, Asker, Question, Rules, Stated};
use raft_net::{Reports, Transport};
use raft_storage::StorageError;
use tokio::sync::{oneshot, watch};

use super::{Groups, Host, activate};
use crate::base::disk_id::DiskId;
use crate::founding::record::Record;
use crate::lifecycle::event::{Action, Environment, Event, Gate, Inquiry, Notice, PeerReport};
use crate::lifecycle::refuses_peer;
use crate::peers::admission::Doorkeeper;
use crate::peers::roster::Addresses;
use crate::workers::inbox::{Inbox, LifecycleNews, News};
use crate::workers::new_cluster;
use crate::workers::writer::Order;

/// Topic of the [`PeerReport`]s.
const TOPIC: u8 = b'f';

impl<T: Transport> Host<T> {
    /// Has the built-in transport refuse peers and pass on inquiries for the lifecycle.
    pub(super) fn connect_lifecycle(&self) {
        let Some(transport) = self.tools.reports.as_ref().map(Reports::foundings) else { return };
        let (doorkeeper, inbox) = (self.tools.doorkeeper.clone(), self.tools.inbox.clone());
        transport.judge_by(Arc::new(TransportRules { own: transport.own(), doorkeeper, inbox }));
    }

    pub(super) fn lifecycle_news(&mut self, now: Instant, news: LifecycleNews) {
        match news {
            LifecycleNews::Asked { asker, question, reply } => {
                let sender = (asker.node, DiskId(question.data_dir));
                let is_member = asker.has_same_name && self.tools.doorkeeper.would_admit(sender);
                let inquiry = Inquiry { from: asker.node, question, is_member, looks_alike: asker.looks_alike };
                self.step_with_reply(now, Event::Asked(inquiry), Some(reply));
            }
            LifecycleNews::Answered { peer, address, answer } => {
                self.step_lifecycle(now, Event::Answered { peer, address, answer });
            }
            LifecycleNews::Stored(result) => self.step_lifecycle(now, Event::Stored(result)),
        }
    }

    pub(super) fn step_lifecycle(&mut self, now: Instant, event: Event) {
        self.step_with_reply(now, event, None);
    }

    fn step_with_reply(&mut self, now: Instant, event: Event, mut reply: Option<oneshot::Sender<Answer>>) {
        let node = HostView { groups: &self.groups, transport: self.tools.reports.as_ref() };
        for action in self.outlets.lifecycle.step(now, event, &node) {
            match action {
                Action::SetGate(group, gate) => self.set_gate(now, group, gate),
                Action::Store(record) => self.store(record),
                Action::State(stated) => self.tools.reports.iter().for_each(|it| it.foundings().state(stated)),
                Action::DeleteBootstrapRequest => self.delete_bootstrap_request(),
                Action::Ask { peer, address, question } => self.ask(peer, address, question),
                // The asking node may be gone.
                Action::Answer(answer) => drop(reply.take().map(|reply| reply.send(answer))),
                Action::Report(report) => self.report(report),
                Action::Publish(standing) => drop(self.standing.send_replace(standing)),
                Action::Log(notice) => self.log(notice),
                Action::Stop(cause) => drop(self.outlets.failure.get_or_insert(cause)),
            }
        }
    }

    fn set_gate(&mut self, now: Instant, id: GroupId, gate: Gate) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        if gate.takes_inputs() && !group.takes_part() {
            group.driver.restart_election_timer(now);
        }
        group.own.gate = gate;
        activate(&mut self.active, group);
    }

    fn store(&self, record: Record) {
        let (Some(dir), inbox) = (self.tools.data_dir.clone(), self.tools.inbox.clone()) else { return };
        self.order(move || {
            inbox.send(News::Lifecycle(LifecycleNews::Stored(record.write(&dir))));
            Ok(())
        });
    }

    fn delete_bootstrap_request(&self) {
        if let (Some(dir), Some(_)) = (self.tools.data_dir.clone(), &self.tools.reports) {
            self.order(move || new_cluster::delete(&dir));
        }
    }

    /// Has the writer do `work` ahead of later writes of the log.
    fn order(&self, work: impl FnOnce() -> Result<(), StorageError> + Send + 'static) {
        // If the writer is gone, the loop will hear of that.
        drop(self.tools.writer.send(Order::Peers(Box::new(work))));
    }

    fn ask(&self, peer: NodeId, address: String, question: Question) {
        let Some(transport) = self.tools.reports.as_ref().map(Reports::foundings) else { return };
        let inbox = self.tools.inbox.clone();
        tokio::spawn(async move {
            let answer = transport.ask(peer, &address, question).await;
            inbox.send(News::Lifecycle(LifecycleNews::Answered { peer, address, answer }));
        });
    }

    fn report(&self, report: PeerReport) {
        if let Some(transport) = &self.tools.reports {
            // Writing to memory does not fail.
            transport.on_topic(TOPIC).exchange(&postcard::to_vec(&report).unwrap_or_default().into());
        }
    }

    fn log(&self, notice: Notice) {
        let advice = self.tools.advice;
        match notice {
            Notice::Bound(id) => {
                tracing::info!(founding = %id, "this node belongs to the cluster with this cluster UUID");
            }
            Notice::Awaits(group, missing) => {
                let addresses = self.groups.get(&group).map_or_default(|it| it.raft.addresses().borrow().clone());
                tracing::warn!(group = %group.name(), "{}", advice.awaits_founders(&missing, &addresses));
            }
            Notice::SoughtBy(peer) => tracing::error!("{}", advice.is_sought(self.tools.id, peer)),
            Notice::KeptOutBy(peer) => tracing::error!(%peer,
                "this node is empty, and does not bootstrap: a cluster that does not admit it runs at this peer's address"),
            Notice::BarredBy(group, peer) => tracing::error!(group = %group.name(), %peer,
                "nothing is on the disk, and others know this node with another data directory: it takes no part"),
            Notice::Late => {
                tracing::info!("the cluster is bootstrapped already: this node campaigns once it has the log");
            }
            Notice::CannotStore(error) => {
                let dir = self.tools.data_dir.clone().unwrap_or_default();
                tracing::warn!(dir = %dir.display(), %error, "cannot store the cluster UUID; the node keeps trying");
            }
        }
    }
}

/// The [`Environment`] of a running node.
struct HostView<'a> {
    groups: &'a Groups,
    /// `None` with a transport of the user's.
    transport: Option<&'a Reports>,
}

impl Environment for HostView<'_> {
    fn core(&self, group: GroupId) -> Option<&Core> {
        self.groups.get(&group).map(|group| group.driver.core())
    }

    fn open_groups(&self) -> Vec<GroupId> {
        self.groups.keys().copied().collect()
    }

    fn addresses(&self) -> Addresses {
        self.groups.get(&GroupId::FIRST).map_or_default(|home| home.raft.addresses().borrow().clone())
    }

    fn stated_by(&self, peer: NodeId) -> Option<Stated> {
        self.transport?.foundings().stated_by(peer)
    }

    fn reports(&self) -> Vec<PeerReport> {
        let received = self.transport.map_or_default(|transport| transport.on_topic(TOPIC).received());
        received.values().flatten().filter_map(|bytes| postcard::from_bytes(bytes).ok()).collect()
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::now()
    }
}

/// What the transport's tasks ask of the node.
#[derive(Debug)]
struct TransportRules {
    own: watch::Receiver<Stated>,
    doorkeeper: Doorkeeper,
    inbox: Inbox,
}

impl Rules for TransportRules {
    fn admit(&self, peer: NodeId, stated: Stated) -> Result<(), String> {
        let own = *self.own.borrow();
        if refuses_peer(own, stated, self.doorkeeper.is_member(peer)) {
            return Err(format!(
                "node {peer} was started to bootstrap a cluster, and is no member of the one that runs here"
            ));
        }
        Ok(())
    }

    fn answer(&self, asker: Asker, question: Question, reply: oneshot::Sender<Answer>) {
        self.inbox.send(News::Lifecycle(LifecycleNews::Asked { asker, question, reply }));
    }
}
