//! `raft-node member replace`: a node with an empty disk takes the place of the member with its id.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use raft_core::NodeId;
use raft_node::MemberInfo;
use raft_node::client::protocol::{Member, NodeStatus};
use raft_node::client::{Client, Error};
use raft_node::config::flags::parse_peer_address;
use raft_node_api::joining::{removal, update};
use raft_node_runtime::cluster::members::{Known, Verdict, judge};

use super::{AddArgs, Done, Operator, PAUSE, newest_of, parse_duration};
use crate::cli::shards::Survey;

/// How long a node that was started as an initial voter may take to begin anew, once its predecessor is removed.
const RESTART: Duration = Duration::from_secs(20);
/// How long one that has just been started may take to reach the others.
const FIRST_CONTACT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct ReplaceArgs {
    /// Id of the node
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Where the other nodes reach it, `host:port` [default: where the member was]
    #[arg(long, value_parser = parse_peer_address)]
    address: Option<String>,
    /// Leave it a learner, even if the member was a voter
    #[arg(long)]
    learner: bool,
    /// How long to wait while the node makes no progress with catching up: 90s, 10m
    #[arg(long, value_name = "TIME", default_value = "300s", value_parser = parse_duration)]
    wait: Duration,
}

/// An initial voter learns that it has lost its disk only when the others refuse it. They would not if its predecessor
/// were removed before, and then it would never begin anew.
async fn status_after_contact(id: NodeId, there: &Client) -> Result<NodeStatus, Error> {
    let end = Instant::now() + FIRST_CONTACT;
    loop {
        let found = there.status(id).await?;
        let is_alone =
            found.identity == 0 && found.last_index == 0 && found.leader.is_none() && found.refusals.is_empty();
        if !is_alone || Instant::now() >= end {
            return Ok(found);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

impl Operator<'_> {
    pub(super) async fn replace(&self, args: &ReplaceArgs) -> Result<Done> {
        let id = NodeId(args.id);
        let start = Instant::now();
        let answers = self.client.status_of_all().await;
        let cluster = newest_of(&answers, start)?;
        let shards = Survey::take(&self.client, &answers).await;
        if let Some(survey) = &shards {
            survey.confirmed(&self.client).await.context("nothing was changed\nrun `raft-node shards replace-node`")?;
        }
        let known = cluster.members.get(&id);
        let address = args.address.clone().or_else(|| known.map(|member| member.address.clone()));
        // The member is gone if an earlier attempt was interrupted.
        let address = address.filter(|address| !address.is_empty()).or_else(|| self.config.nodes.get(&id).cloned());
        let address = address.with_context(|| format!("node {id} is no member: say where it is with --address"))?;
        let there = self.only_at(id, &address)?;
        let removed = self.make_way(id, &address, &cluster, &there, shards.is_some()).await;
        there.close().await;
        let old = removed?;
        let name = old.map(|old| old.name.clone()).filter(|name| !name.is_empty());
        let learner = args.learner || old.is_some_and(Member::is_learner);
        let (role, index) =
            self.add(&AddArgs { id: args.id, address: address.clone(), name, learner, wait: args.wait }).await?;
        if let Some(survey) = &shards {
            let there = self.only_at(id, &address)?;
            let rebuilt = self.wait_for_copies(survey, id, &there, args.wait).await;
            there.close().await;
            rebuilt.with_context(|| format!("node {id} is a member again, but may lack copies"))?;
        }
        self.report(&[args.id], role, index)
    }

    /// Removes and returns the member of the `cluster` that has this id. Refuses if that is the node `there`.
    async fn make_way<'m>(
        &self,
        id: NodeId,
        address: &str,
        cluster: &'m NodeStatus,
        there: &Client,
        has_shards: bool,
    ) -> Result<Option<&'m Member>> {
        let found = status_after_contact(id, there).await.with_context(|| {
            format!("node {id} does not answer at {address}\nstart it first, after moving any old data aside")
        })?;
        let verdict = judge(&found, Known::from_status(cluster, id));
        if let Err(obstacle) = verdict
            && obstacle.is_in_program()
        {
            bail!("node {id} {obstacle}");
        }
        let Some(old) = cluster.members.get(&id) else { return Ok(None) };
        if verdict == Ok(Verdict::Member) {
            let vote = if old.is_learner() { " (`member promote` gives it a vote)" } else { "" };
            bail!(
                "node {id} is a member with its present data directory, so there is nothing to replace{vote}\n\
                 to discard its data, stop it, move that directory aside, and start it again"
            );
        }
        ensure!(
            found.last_index == 0,
            "node {id} has a log\nto discard its data, stop it, move its data directory aside, and start it again"
        );
        if has_shards && old.address != address {
            // The leader removes a node with copies only if it finds the successor at the member's address.
            self.change(update(id, MemberInfo { address: address.to_owned(), ..old.info() })).await?;
        }
        self.change(removal(id)).await?;
        let end = Instant::now() + RESTART;
        while !there.status(id).await.is_ok_and(|found| found.identity != 0) {
            if Instant::now() >= end {
                bail!(
                    "the former node {id} is removed, but the new one does not wait to be added\n\
                     move its data directory aside, restart it without `join = false`, and run \
                     `raft-node member add {id} {address}`"
                );
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(Some(old))
    }
}
