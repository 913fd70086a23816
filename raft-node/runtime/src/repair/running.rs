//! What a running node does for repairs: it keeps its record, admits a node that comes back, and comes back itself.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{LogIndex, NodeId, Status, Term};
use raft_node_api::protocol::{MemberChange, Response};
use raft_node_client::Dialler;
use tokio::time::{Instant, sleep};

use super::cause::Cause;
use super::peers::Peers;
use super::plan::{self, RepairObstacle};
use super::record::{Former, Phase, RepairRecord};
use super::shared::{PAUSE, Repair, Repairs, now};
use super::{files, place};
use crate::handle::Raft;

/// Time between two measurements of the files that are set aside, and between two attempts to write the record.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(5);

impl Repair {
    /// The verdict on a `change` of the home group that `node` asks for, if that change is a step of its repair. With
    /// `Ok` the change is to be made. An error is the response, also to a request that only keeps the node's place.
    pub(crate) fn judge_change(
        &self,
        node: NodeId,
        is_member: bool,
        leads: bool,
        change: &MemberChange,
    ) -> Option<Result<(), Response>> {
        let this = &self.0;
        if !is_member {
            return place::allows(this.record.lock().place, node, change, now()).then_some(Ok(()));
        }
        let asked = place::asked_for(node, change, now()).filter(|_| this.repairs != Repairs::Never)?;
        let mut record = this.record.lock();
        Some(Err(match place::grant(record.place, asked, leads, now()) {
            Ok(place) if this.tried.lock().place == Some(*record.place.insert(place)) => Response::Done(Bytes::new()),
            Ok(_) => {
                this.place_given.notify_one();
                Response::Busy { retry_after: PAUSE }
            }
            Err(other) => Response::Refused { later: true, why: format!("node {other} is being repaired") },
        }))
    }

    /// Runs until the node has stopped.
    pub(crate) async fn run(self, raft: Raft) {
        let Some(dialler) = raft.dialler() else { return };
        let first = self.record();
        let own = async {
            if let Phase::Joining(Some(former)) = &first.phase {
                self.come_back(&raft, &dialler, former).await;
            } else if self.0.repairs == Repairs::WithRestarts && self.watch(&raft, &dialler, &first).await.is_some() {
                self.0.restart.notify_one();
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _ = raft.stopped() => {}
            () = self.keep_record(&raft) => {}
            () = own => {}
        }
    }

    /// Returns when the node is to be stopped and started again.
    pub async fn restart_wanted(&self) {
        self.0.restart.notified().await;
    }

    /// Brings the record up to date before an orderly stop. Otherwise it may miss the last change of the members, and
    /// forbid a repair because there were too few.
    pub(crate) async fn before_stop(&self, raft: &Raft) {
        let Ok(status) = raft.status().await else { return };
        follow(&mut self.0.record.lock(), &status, raft);
        if let Err(error) = self.update(|_| {}).await {
            tracing::warn!(error, "the node may not be able to repair itself");
        }
    }

    async fn keep_record(&self, raft: &Raft) {
        let (mut measured, mut has_failed) = (Instant::now(), false);
        let (mut state, mut addresses) = (raft.watch(), raft.addresses());
        while let Ok(status) = raft.status().await {
            // No channel tells of the steps of a repair, or of the commit index.
            let is_on_the_move = self.is_running() || status.commit_index.0 < self.0.record.lock().seen;
            let is_due = measured.elapsed() >= LOOK_AGAIN_AFTER;
            if is_due {
                let this = self.0.clone();
                let measure = move || this.set_aside_bytes.store(files::bytes(&this.dir), Ordering::Relaxed);
                // Files are set aside only at a start.
                if self.0.set_aside_bytes.load(Ordering::Relaxed) > 0 {
                    drop(tokio::task::spawn_blocking(measure));
                }
                measured = Instant::now();
            }
            follow(&mut self.0.record.lock(), &status, raft);
            if self.record() != self.0.tried.lock().clone() || has_failed && is_due {
                let written = self.update(|_| {}).await;
                if let (Err(error), false) = (&written, has_failed) {
                    tracing::warn!(error, "the node may not be able to repair itself");
                }
                has_failed = written.is_err();
            }
            tokio::select! {
                () = sleep(if is_on_the_move { PAUSE } else { LOOK_AGAIN_AFTER }) => {}
                () = self.0.place_given.notified() => {}
                Ok(()) = state.changed() => {}
                Ok(()) = addresses.changed() => {}
            }
        }
    }

    /// Returns `Some` when the node's next start is to set its files aside.
    async fn watch(&self, raft: &Raft, dialler: &Dialler, first: &RepairRecord) -> Option<()> {
        let (mut state, mut standing) = (raft.watch(), raft.standing());
        loop {
            let status = raft.status().await.ok()?;
            // A new node may be told of the losses of the one that had its id.
            let was_member = first.identity == Some(status.identity);
            if was_member && (state.borrow().was_reverted || matches!(first.phase, Phase::Leaving(_))) {
                let left = match files::check(&self.0.dir, &Cause::Reverted) {
                    Ok(()) => self.leave(dialler, &Cause::Reverted, true).await,
                    refused => refused,
                };
                // Its removal may have been asked for, and may yet be committed.
                if let (Err(why), Phase::Leaving(_)) = (&left, self.record().phase) {
                    tracing::warn!("the repair waits: {why}");
                    sleep(LOOK_AGAIN_AFTER).await;
                    continue;
                }
                return left.inspect_err(|why| tracing::warn!("the node goes on without a repair: {why}")).ok();
            }
            let is_blank = status.current_term == Term(0) && status.last_log.index == LogIndex::ZERO;
            if is_blank && status.identity == 0 && raft.standing().borrow().barred.is_some() {
                return self.await_replacement(raft, dialler).await;
            }
            tokio::select! {
                changed = state.changed() => changed.ok()?,
                changed = standing.changed() => changed.ok()?,
            }
        }
    }

    /// An initial voter with an empty disk can never be added. Once a person has removed its predecessor, it begins anew
    /// as a node that can.
    async fn await_replacement(&self, raft: &Raft, dialler: &Dialler) -> Option<()> {
        let addresses = raft.addresses().borrow().clone();
        let mut peers = Peers::new(dialler, &self.0.dir, addresses).ok()?;
        while !peers.leader(1).await.is_ok_and(|leader| !leader.members.contains_key(&self.0.id)) {
            sleep(PAUSE).await;
        }
        let phase = Phase::Moving(files::new_folder(&self.0.dir, 0), None);
        let noted = self.update(|record| record.phase = phase).await;
        noted.inspect_err(|error| tracing::warn!(error, "the node cannot begin anew")).ok()
    }

    /// The second half of a repair.
    async fn come_back(&self, raft: &Raft, dialler: &Dialler, former: &Former) {
        let Ok(Status { identity, .. }) = raft.status().await else { return };
        let (mut peers, mut was_added, mut said) = (None, false, String::new());
        let outcome = loop {
            let step = async {
                // Durable first: the node may be damaged again as soon as it is a member.
                self.update(|record| record.identity = Some(identity)).await.map_err(RepairObstacle::Passing)?;
                let record = self.record();
                let peers = match &mut peers {
                    Some(peers) => peers,
                    None => peers
                        .insert(Peers::new(dialler, &self.0.dir, record.addresses).map_err(RepairObstacle::Passing)?),
                };
                let leader = peers.leader(record.seen).await?;
                self.update(|record| record.seen = record.seen.max(leader.membership_index))
                    .await
                    .map_err(RepairObstacle::Passing)?;
                let change = plan::join((record.id, identity), former, &leader, was_added)?;
                was_added = leader.members.contains_key(&record.id);
                let Some(change) = change else { return Ok(true) };
                peers.change(leader.node, change).await.map(|()| false)
            };
            match step.await {
                Ok(true) => break Ok(()),
                Ok(false) => continue,
                Err(RepairObstacle::Final(why)) => break Err(why),
                Err(RepairObstacle::Passing(why) | RepairObstacle::Queued(why)) => {
                    // Without digits: how much the node lacks changes all the time.
                    let kind = why.replace(|c: char| c.is_ascii_digit(), "");
                    if std::mem::replace(&mut said, kind) != said {
                        tracing::info!("the repair waits: {why}");
                    }
                }
            }
            sleep(PAUSE).await;
        };
        let mut record = self.0.record.lock();
        match outcome {
            Ok(()) => {
                (record.phase, record.finished) = (Phase::Sound, now());
                tracing::info!("the node is repaired; delete the files that were set aside when you need them no more");
            }
            Err(why) => {
                record.phase = Phase::Joining(None);
                tracing::warn!("the repair is given up: {why}");
            }
        }
    }
}

/// Takes over from the node's `status` what a repair would need, if that is up to date.
fn follow(record: &mut RepairRecord, status: &Status, raft: &Raft) {
    let members = &status.membership;
    let is_settled = status.leader.is_some() && !members.is_joint() && status.membership_index <= status.commit_index;
    if !is_settled || !members.contains(status.id) || members.identity(status.id) != status.identity {
        return;
    }
    record.place.take_if(|place| place::is_taken(*place, status) || place.until <= now());
    if record.identity != Some(status.identity) {
        // A person has added this node, whatever the directory held before.
        if !matches!(record.phase, Phase::Joining(Some(_))) {
            (record.phase, record.seen) = (Phase::Sound, 0);
        }
        record.identity = Some(status.identity);
    } else if record.phase == Phase::Joining(None) {
        record.phase = Phase::Sound;
    }
    if status.commit_index.0 >= record.seen {
        record.seen = record.seen.max(status.membership_index.0);
        record.addresses.clone_from(&raft.addresses().borrow());
        record.is_needed = members.is_voter(status.id) && members.voters().len() < 3;
    }
}
