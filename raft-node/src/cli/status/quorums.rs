//! The part of `raft-node status --can-stop` about shards: each is judged as the home group is, by the statuses of its copies.

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::{StreamExt as _, stream};
use raft_core::NodeId;
use raft_node::client::Client;
use raft_node::client::protocol::NodeStatus;
use raft_node_runtime::cluster::status::shards::ShardGroup;

use super::can_stop;
use crate::cli::shards::{Answers, Survey};

/// Shards whose copies are asked at a time.
const AT_A_TIME: usize = 64;
/// Most shards that a refusal names.
const MAX_NAMED: usize = 10;

/// Fails unless every shard with a copy at node `id` goes on without it. `home` are the statuses in the home group, of which
/// `leader` is one.
pub(super) async fn check(
    client: &Client,
    survey: &Survey,
    id: NodeId,
    leader: &NodeStatus,
    home: &Answers,
) -> Result<()> {
    let report = survey.confirmed(client).await.with_context(|| format!("do not stop node {id}"))?;
    let verdicts = stream::iter(&report.groups).map(async |group| {
        let mut answers = survey.statuses(client, group).await;
        // What concerns a whole node, such as a full disk, shows only in the home group.
        for copy in answers.values_mut().flatten() {
            if let Err(why) = can_stop::check_voter(copy.node, leader, home) {
                copy.not_ready = format!("in the home group it {why}");
            }
        }
        let why = judge(id, group, &answers).err()?;
        Some(format!("shard {}: {}", group.shard, why.to_string().replace('\n', "; ")))
    });
    let reasons: Vec<String> = verdicts.buffered(AT_A_TIME).filter_map(std::future::ready).collect().await;
    if reasons.is_empty() {
        return Ok(());
    }
    let named = reasons[..reasons.len().min(MAX_NAMED)].join("\n");
    bail!(
        "do not stop node {id}: {} of {} shards may have no quorum without it\n{named}",
        reasons.len(),
        report.groups.len()
    )
}

/// Fails if the shard may not go on without node `id`. A copy that has failed gives no status, and one that is empty does not
/// follow the leader, so neither counts.
fn judge(id: NodeId, group: &ShardGroup, answers: &Answers) -> Result<()> {
    let Some(leader) = can_stop::leader(answers) else {
        let is_member = answers.values().flatten().any(|status| status.members.contains_key(&id));
        ensure!(!is_member && !group.holders.contains(&id), "no copy that answers leads");
        return Ok(());
    };
    if leader.members.get(&id).is_some_and(|member| !member.is_learner()) {
        ensure!(can_stop::is_settled(leader), "a change of its members is under way");
        can_stop::count_without(id, leader, answers)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft_node::ShardId;
    use raft_node::client::protocol::Member;

    use super::*;

    type Change = fn(&mut Vec<NodeStatus>);

    /// Node 1 leads the voters 1 to 3, and node 4 has no copy.
    fn may_stop(id: u64, change: Change) -> bool {
        let nodes = [1, 2, 3].map(NodeId);
        let voter = Member { role: "voter".into(), address: String::new(), name: String::new(), identity: 0 };
        let status = |node| NodeStatus {
            node,
            role: if node == NodeId(1) { "leader" } else { "follower" }.into(),
            leader: Some(NodeId(1)),
            members: nodes.map(|id| (id, voter.clone())).into(),
            ..NodeStatus::default()
        };
        let mut copies = Vec::from(nodes.map(status));
        change(&mut copies);
        let answers = copies.into_iter().map(|status| (status.node, Ok(status))).collect();
        let group = ShardGroup {
            shard: ShardId(7),
            generation: 1,
            wanted: nodes.into(),
            voters: nodes.into(),
            holders: nodes.into(),
        };
        judge(NodeId(id), &group, &answers).is_ok()
    }

    #[test]
    fn a_shard_needs_a_node_unless_a_quorum_of_other_copies_serves() {
        let cases: [(&str, Change, [bool; 4]); 5] = [
            ("all serve", |_| (), [true; 4]),
            ("copy 3 has failed", |copies| copies.truncate(2), [false, false, true, true]),
            ("copy 3 is empty", |copies| copies[2].identity = 9, [false, false, true, true]),
            ("nobody leads", |copies| drop(copies.remove(0)), [false, false, false, true]),
            ("the members change", |copies| copies[0].membership_index = 5, [false, false, false, true]),
        ];
        for (case, change, expected) in cases {
            assert_eq!([1, 2, 3, 4].map(|id| may_stop(id, change)), expected, "{case}");
        }
    }
}
