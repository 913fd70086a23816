//! What is wrong with a cluster, and what to do about it. No I/O.
//!
//! The limits are those of the alert rules in `xtask/dist/monitoring`. Commands stand between backticks.

use std::cmp::Reverse;

use raft_core::{LogIndex, NodeId};
use raft_node_api::facts::names::{HAS_HISTORY, STORE_BYTES};
use raft_node_api::protocol::NodeStatus;
use raft_node_runtime::{Advice, has_data_to_recover};

use super::survey::Survey;
use super::words::{self, counter};
use crate::monitoring::leaders::split_brain;
use crate::monitoring::shards::{LOCAL_TROUBLES, sentence};
use crate::monitoring::status::agreed_time_offset;
use crate::monitoring::text::{self, remedy_for_other_files, size};

/// A follower that lacks more entries is behind. Under load it always lacks some.
const BEHIND: u64 = 10_000;
/// Percent of the quota from which the store is nearly full. No alert rule has this limit.
const QUOTA_NEARLY_USED: u64 = 80;
/// Seconds before its end from which a certificate is a problem.
const EXPIRES_SOON: u64 = 14 * 86_400;
/// Seconds for which a finished repair is pointed out.
const REPAIRED_LATELY: u64 = 86_400;
/// Seconds by which a node's clock may differ from the agreed time.
const CLOCK_OFFSET: f64 = 1.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Warning,
    /// Clients cannot write, or data is at risk.
    Critical,
}

#[derive(Debug)]
pub(super) struct Problem {
    pub(super) severity: Severity,
    /// `None` if it concerns the whole cluster.
    pub(super) node: Option<NodeId>,
    pub(super) what: String,
    pub(super) remedy: String,
}

impl Problem {
    fn warning(node: NodeId, what: String, remedy: impl Into<String>) -> Self {
        Problem { severity: Severity::Warning, node: Some(node), what, remedy: remedy.into() }
    }

    fn critical(node: Option<NodeId>, what: String, remedy: impl Into<String>) -> Self {
        Problem { severity: Severity::Critical, node, what, remedy: remedy.into() }
    }
}

/// All problems, the worst first. `now` is in seconds since 1970.
pub(super) fn find(survey: &Survey, now: u64) -> Vec<Problem> {
    let mut found: Vec<_> = [separate(survey), no_leader(survey), few_voters(survey)].into_iter().flatten().collect();
    for (id, answer) in survey.nodes() {
        if answer.is_err() {
            found.push(no_answer(survey, id));
            continue;
        }
        found.extend(behind(survey, id));
        if let Ok(it) = answer {
            let advice = survey.advice;
            let own = [
                differs(it, advice),
                repair(it, advice, now),
                not_ready(survey, it),
                disk(it),
                quota(it),
                certificate(it, advice, now),
            ];
            found.extend(own.into_iter().flatten());
            found.extend(port_certificate(it, advice, now));
            found.extend(authority(it, now));
            found.extend(clock(it));
            found.extend(slow_disk(it));
            found.extend(copies(survey, it));
        }
    }
    found.extend(shards(survey));
    found.sort_by_key(|problem| Reverse(problem.severity));
    found
}

fn separate(survey: &Survey) -> Option<Problem> {
    let [one, other] = split_brain(&survey.statuses().map(|it| (it.node, Ok(it.clone()))).collect())?;
    Some(Problem::critical(
        None,
        format!("Split brain: nodes {one} and {other} belong to separate clusters."),
        "Keep one of them. Stop the nodes of the other, move their data directories aside, and add them as new members.",
    ))
}

fn no_leader(survey: &Survey) -> Option<Problem> {
    // A node that waits to be added says so itself.
    if survey.leader().is_some() || survey.own.members.is_empty() {
        return None;
    }
    let (running, all) = survey.voters();
    let remedy = if running > all / 2 {
        "An election takes a few seconds at most. If this lasts, see what the nodes say below.".to_owned()
    } else {
        let has_data = has_data_to_recover(LogIndex(survey.own.last_index));
        let recover = has_data.then(|| format!(" Only if their disks are lost, use {}.", survey.advice.recover()));
        format!(
            "A quorum is {} of {all} voters, with {running} up. Start the others, or check the network.{}",
            all / 2 + 1,
            recover.unwrap_or_default()
        )
    };
    Some(Problem::critical(None, "No node knows a leader, so writes have stopped.".into(), remedy))
}

/// A node that is being repaired or replaced is no member for a while, and would otherwise not be missed.
fn few_voters(survey: &Survey) -> Option<Problem> {
    let add = survey.advice.add_member(&"ID");
    let (what, remedy) = match survey.voters() {
        (1, 1) => (
            "The cluster has only one voter. If it fails, writes stop, and its disk is the only copy.",
            format!("For fault tolerance, add two more with {add}."),
        ),
        (2, 2) => (
            "The cluster has only two voters. If either fails, writes stop.",
            format!("Unless a third one is being repaired, add one with {add}."),
        ),
        _ => return None,
    };
    Some(Problem { severity: Severity::Warning, node: None, what: what.to_owned(), remedy })
}

fn shards(survey: &Survey) -> Vec<Problem> {
    let Some(overview) = &survey.shards else { return Vec::new() };
    let named = overview.worst.iter().map(|(shard, trouble)| Problem {
        severity: if trouble.is_outage() { Severity::Critical } else { Severity::Warning },
        node: trouble.is_local().then_some(survey.own.node),
        what: sentence(*shard, trouble),
        remedy: trouble.remedy().to_owned(),
    });
    let rest = overview.rest().map(|what| Problem {
        severity: Severity::Warning,
        node: None,
        what,
        remedy: "`raft-node shards troubles` lists them all.".to_owned(),
    });
    named.chain(rest).collect()
}

/// Only a node itself knows what is wrong with its copies of shards.
fn copies(survey: &Survey, status: &NodeStatus) -> Option<Problem> {
    let (id, troubles) = (status.node, counter(status, LOCAL_TROUBLES));
    let what = format!("Node {id} has trouble with {troubles} of its copies of shards.");
    (troubles > 0 && id != survey.own.node).then(|| Problem::warning(id, what, "Its own page names them."))
}

fn no_answer(survey: &Survey, id: NodeId) -> Problem {
    if survey.is_heard_by_leader(id) {
        let what = format!("Node {id} does not answer this page, but the leader hears it.");
        return Problem::warning(id, what, "Check its load, its certificate, and the network between the two nodes.");
    }
    let (running, all) = survey.voters();
    let margin = if running == all / 2 + 1 && running < all { " If another voter fails, writes stop." } else { "" };
    let replace = format!(" {}", survey.advice.if_disk_is_lost(id));
    let remedy = format!(
        "Start it, or check its log and the network.{}",
        // That takes a leader.
        if survey.leader().is_some() { &replace } else { "" }
    );
    Problem::warning(id, format!("Node {id} does not answer.{margin}"), remedy)
}

fn behind(survey: &Survey, id: NodeId) -> Option<Problem> {
    let lag = survey.lag(id)?;
    let remedy = if survey.of_leader()?.unsent_snapshots.contains_key(&id) {
        // The reason may be an error of the application, which may quote its data.
        "Remove what keeps it from getting a snapshot. The leader's log says what that is.".to_owned()
    } else if lag.silent_ms > 0 {
        "Check the network between it and the leader, and its log.".to_owned()
    } else if lag.needs_snapshot {
        "Wait: it gets a snapshot from the leader.".to_owned()
    } else if lag.entries > BEHIND {
        "If that number does not shrink, check its disk and its link to the leader.".to_owned()
    } else {
        return None;
    };
    Some(Problem::warning(
        id,
        format!("Node {id} does not keep up with the leader: {}.", text::lag(survey.of_leader()?, id)),
        remedy,
    ))
}

fn differs(status: &NodeStatus, advice: &dyn Advice) -> Option<Problem> {
    let id = status.node;
    let what = format!("Node {id} has applied other entries than {}.", words::differing(status)?);
    let remedy = format!(
        "Delete nothing: each side may have the only copy of acknowledged writes. {} shows the nodes that differ.",
        advice.verify()
    );
    Some(Problem::critical(Some(id), what, remedy))
}

fn repair(status: &NodeStatus, advice: &dyn Advice, now: u64) -> Option<Problem> {
    let (id, finished) = (status.node, counter(status, "repair.finished"));
    if counter(status, "repair.running") > 0 {
        let what = format!("Node {id} has found corruption, and is being rebuilt from the others.");
        return Some(Problem::warning(id, what, "Keep the other nodes running until that is done."));
    }
    let what = format!("Node {id} was rebuilt {}, after it had found corruption.", words::ago(finished, now));
    let remedy = format!(
        "Check its log and its disk. Delete the files that it has set aside once {} shows no difference.",
        advice.verify()
    );
    (finished > 0 && now.saturating_sub(finished) < REPAIRED_LATELY).then(|| Problem::warning(id, what, remedy))
}

/// The reason includes what to do, if the node knows.
fn not_ready(survey: &Survey, status: &NodeStatus) -> Option<Problem> {
    let (id, why) = (status.node, &status.not_ready);
    let severity = if survey.leader() == Some(id) { Severity::Critical } else { Severity::Warning };
    let (what, remedy) = (format!("Node {id} cannot serve clients."), format!("The reason: {why}."));
    (!why.is_empty()).then(|| Problem { severity, ..Problem::warning(id, what, remedy) })
}

fn disk(status: &NodeStatus) -> Option<Problem> {
    let (id, reserve) = (status.node, counter(status, "disk.reserved_bytes"));
    let disk = words::disk(status).filter(|disk| disk.free < reserve.saturating_mul(2))?;
    let what = match disk.scarce_inodes {
        Some(inodes) => format!("Node {id} is short of inodes: {inodes} are free."),
        None => format!("Node {id} is short of space: {} free, {} reserved.", size(disk.free), size(reserve)),
    };
    let remedy = match remedy_for_other_files(disk, status.metrics.get(STORE_BYTES).copied()) {
        Some(remedy) => format!("The remedy: {remedy}."),
        None => format!("{}, or enlarge its disk.", shrink_store(status)),
    };
    Some(Problem::warning(id, what, remedy))
}

fn quota(status: &NodeStatus) -> Option<Problem> {
    let used = words::quota_usage(status).filter(|used| *used >= QUOTA_NEARLY_USED)?;
    let what = format!("The store of node {} uses {used} % of its quota. At the quota, puts are refused.", status.node);
    Some(Problem::warning(status.node, what, format!("{}, or raise the quota.", shrink_store(status))))
}

fn shrink_store(status: &NodeStatus) -> &'static str {
    match counter(status, HAS_HISTORY) {
        0 => "Delete data",
        _ => "Delete keys and run `raft-node history compact`",
    }
}

fn slow_disk(status: &NodeStatus) -> Option<Problem> {
    let id = status.node;
    let what = format!("The disk of node {id} is many times slower than the others, or was so in the last minutes.");
    let remedy = "It does not lead meanwhile. Look for other users of its disk, and for a limit of the volume.";
    (counter(status, "disk.slow") > 0).then(|| Problem::warning(id, what, remedy))
}

fn clock(status: &NodeStatus) -> Option<Problem> {
    let id = status.node;
    let offset = agreed_time_offset(&status.metrics).filter(|offset| offset.abs() > CLOCK_OFFSET)?;
    let side = if offset > 0.0 { "behind" } else { "ahead of" };
    let what = format!("The clock of node {id} is {:.1} s {side} the agreed time.", offset.abs());
    let remedy =
        "Check its clock. If that is right, the agreed time is ahead, and runs slow until the clocks catch up.";
    Some(Problem::warning(id, what, remedy))
}

fn certificate(status: &NodeStatus, advice: &dyn Advice, now: u64) -> Option<Problem> {
    let id = status.node;
    let what = format!("The certificate of node {id} {}.", words::certificate(status, now)?);
    let remedy = advice.renew_certificate(id);
    (counter(status, "certificate.expires") < now + EXPIRES_SOON).then(|| Problem::warning(id, what, remedy))
}

fn authority(status: &NodeStatus, now: u64) -> Option<Problem> {
    let id = status.node;
    let end = *status.metrics.get("authority.expires")?;
    let what = format!("The CA of a certificate of node {id} {}.", words::expiry(end, now));
    let remedy = "Most TLS clients refuse an expired CA. Replace it, and the certificates that it has signed.";
    (end < now + EXPIRES_SOON).then(|| Problem::warning(id, what, remedy))
}

fn port_certificate(status: &NodeStatus, advice: &dyn Advice, now: u64) -> Option<Problem> {
    let id = status.node;
    let end = *status.metrics.get("etcd.certificate.expires")?;
    let what = format!("The certificate of the etcd port of node {id} {}.", words::expiry(end, now));
    let remedy = advice.renew_port_certificate(id);
    (end < now + EXPIRES_SOON).then(|| Problem::warning(id, what, remedy))
}
