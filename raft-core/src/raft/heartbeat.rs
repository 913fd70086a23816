//! Heartbeats at both ends, and commit notifications.
//!
//! In the paper a heartbeat is an append without entries. Here it is a message of its own, so that it can overtake
//! large appends. It proves nothing about the follower's log, so it carries the commit index only as far as that
//! follower has acknowledged. Heartbeats are numbered in rounds, whose replies confirm reads and renew leases.

use crate::raft::Raft;
use crate::state::{Progress, RoleState};
use crate::types::{Anomaly, Heartbeat, HeartbeatReply, LogIndex, Message, NO_EPOCH, NodeId};

impl Raft {
    /// Sends a heartbeat of the present round to the followers for which `to` returns true.
    pub(super) fn send_heartbeats(&mut self, to: impl Fn(&Raft, NodeId, &Progress) -> bool) {
        let RoleState::Leader(leader) = &self.role else { return };
        let round = Some(leader.reads.round);
        self.with_each_progress(|raft, peer, progress| {
            if !to(raft, peer, progress) {
                return;
            }
            progress.told_commit = progress.told_commit.max(progress.match_index.min(raft.log.commit));
            let commit = progress.heartbeat_commit(raft.log.commit);
            let (epoch, needed_after) = (progress.epoch, raft.needed_after);
            raft.send(peer, Message::Heartbeat(Heartbeat { epoch, commit, round, needed_after }));
        });
    }

    pub(super) fn on_heartbeat(&mut self, from: NodeId, heartbeat: Heartbeat) {
        if !self.follow(from) {
            return;
        }
        self.needed_after = heartbeat.needed_after;
        if heartbeat.commit > self.log.last_index() {
            // A heartbeat's commit index never exceeds what this server has acknowledged as durable.
            if heartbeat.commit > LogIndex::MAX || self.note_lost(from, heartbeat.commit) {
                self.reject(from, Anomaly::CommitBeyondLog);
            }
        } else if let Some(following) = self.role.following_mut() {
            following.heartbeat_commit = following.heartbeat_commit.max(heartbeat.commit);
            // An old copy of the disk may hold other entries than were acknowledged. A log that ends in the leader's
            // term matches as a whole. Of any other, the reply makes the leader compare the rest.
            let matches = self.log.last_id().term == self.hard_state.current_term;
            self.learn_commit(if matches { heartbeat.commit } else { heartbeat.commit.min(self.verified()) });
        }
        if let Some(round) = heartbeat.round {
            let match_index = self.verified().min(self.durability.durable());
            let is_behind = self.is_behind();
            self.send_gated(
                from,
                Message::HeartbeatReply(HeartbeatReply {
                    epoch: heartbeat.epoch,
                    round,
                    received: self.verified(),
                    match_index,
                    promise_ms: self.promise_ms(),
                    priority: self.config.priority,
                    vigil: self.sleep.wake_epoch(),
                    is_behind,
                }),
            );
        }
    }

    /// Answers a heartbeat of an older term, without an epoch, as in
    /// [`refuse_stale_append`](Self::refuse_stale_append). An echoed epoch could confirm reads here, because rounds
    /// begin at 1 in every term.
    pub(super) fn refuse_stale_heartbeat(&mut self, from: NodeId, heartbeat: Heartbeat) {
        if let Some(round) = heartbeat.round {
            let reply = HeartbeatReply {
                epoch: NO_EPOCH,
                round,
                received: LogIndex::ZERO,
                match_index: LogIndex::ZERO,
                promise_ms: 0,
                priority: self.config.priority,
                vigil: self.sleep.wake_epoch(),
                is_behind: true,
            };
            self.send(from, Message::HeartbeatReply(reply));
        }
    }

    pub(super) fn on_heartbeat_reply(&mut self, from: NodeId, reply: HeartbeatReply) {
        let limit = self.config.election_timeout.max(self.config.heartbeat_interval.saturating_mul(4));
        let (last, now) = (self.log.last_index(), self.now);
        let newest_round = match &self.role {
            RoleState::Leader(leader) => leader.reads.round,
            _ => return,
        };
        if reply.round > newest_round || !self.note_match(from, reply.epoch, reply.match_index) {
            return;
        }
        let promised_until = self.promised_until(reply.round, reply.promise_ms);
        let start = self.log.start().index;
        let slow_at_most = self.config.write_stall_limit().saturating_mul(8);
        let Some(progress) = self.progress_mut(from) else { return };
        if reply.round >= progress.reply.round {
            (progress.reply.priority, progress.reply.is_behind) = (reply.priority, reply.is_behind);
        }
        progress.reply.promised_until = progress.reply.promised_until.max(promised_until);
        if reply.round > progress.reply.round {
            let is_doubtful = progress.is_doubtful(reply.received) && progress.next_index > start;
            if reply.is_behind {
                progress.reply.lags(now, slow_at_most);
            }
            (progress.reply.round, progress.reply.at) = (reply.round, now);
            progress.reply.wake_epoch = Some(reply.vigil);
            progress.heard(reply.received.min(last), reply.round, now, limit);
            if is_doubtful {
                self.verify_match(from);
            }
        }
        self.confirm_reads();
    }

    /// Announces new commits: usually the next append carries the commit index, but if none comes within
    /// [`Config::commit_notification_delay`](crate::Config::commit_notification_delay), a heartbeat does.
    pub(super) fn notify_commits(&mut self) {
        if self.sleep.is_asleep() {
            // `Quiesce` has told the followers already, and a heartbeat would wake them.
            return;
        }
        let (now, delay, commit) = (self.now, self.config.commit_notification_delay, self.log.commit);
        let RoleState::Leader(leader) = &mut self.role else { return };
        // A follower with appends in flight will acknowledge them, and is looked at again then.
        let has_news =
            |progress: &Progress| progress.is_quiet() && progress.match_index.min(commit) > progress.told_commit;
        let any = leader.progress.values().any(has_news);
        let due = delay.is_zero() || leader.notify_commit_at.is_some_and(|at| now >= at);
        let soon = || self.config.aligned(now + delay, delay);
        leader.notify_commit_at = (any && !due).then(|| leader.notify_commit_at.unwrap_or_else(soon));
        if any && due {
            self.with_each_progress(|raft, peer, progress| {
                if progress.is_quiet() {
                    raft.notify_commit(peer, progress);
                }
            });
        }
    }

    /// The commit index that a follower can be told, if that is news to it: no higher than its match index.
    fn commit_news(&self, progress: &Progress) -> Option<LogIndex> {
        Some(progress.match_index.min(self.log.commit)).filter(|commit| *commit > progress.told_commit)
    }

    /// Tells a follower the commit index at once, if that is news to it.
    pub(super) fn notify_commit(&mut self, peer: NodeId, progress: &mut Progress) {
        if let Some(commit) = self.commit_news(progress) {
            progress.told_commit = commit;
            let (epoch, needed_after) = (progress.epoch, self.needed_after);
            self.send(peer, Message::Heartbeat(Heartbeat { epoch, commit, round: None, needed_after }));
        }
    }
}
