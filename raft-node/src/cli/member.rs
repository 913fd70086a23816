//! `raft-node member`: who belongs to the cluster.

mod copies;
mod replace;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use raft_core::NodeId;
use raft_node::MemberInfo;
use raft_node::client::protocol::{Member, MemberChange, NodeStatus};
use raft_node::client::{Client, ClientConfig, Complaints, Error, Missing};
use raft_node::config::flags::parse_peer_address;
use raft_node_api::joining::{self, Conflict, Goal, Step};
use raft_node_runtime::cluster::members::{Known, Obstacle, Verdict, judge};
use serde_json::json;

use super::commands::{self, reason};
use super::progress::{Amount, Progress};
use super::{ClientArgs, Done, output, parse_duration};

/// Pause between two attempts to make a change.
const PAUSE: Duration = Duration::from_millis(200);

/// The options of a client may stand before the subcommand or after it.
#[derive(Debug, Args)]
#[command(mut_args(|arg| arg.required(false).global(true)))]
pub(super) struct MemberArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(subcommand)]
    command: MemberCommand,
}

#[derive(Debug, Subcommand)]
enum MemberCommand {
    /// Show the members, as the leader knows them
    List,
    /// Add a node as a learner, and promote it to a voter once it has caught up
    ///
    /// Start the node itself first, with an empty data directory. It needs no addresses of other nodes: the members
    /// find it at ADDRESS.
    Add(AddArgs),
    /// Promote learners to voters, all in one change
    Promote(PromoteArgs),
    /// Demote voters to learners, all in one change
    ///
    /// Learners still get every write. The leader may be one of them, and then transfers its leadership.
    Demote(DemoteArgs),
    /// Change the address or the name of a member
    ///
    /// A node that runs tells the others its own address and name (`advertise` and `name` in its settings, or its entry
    /// in `[peers]`), and these take precedence. So this command is for a node that does not tell them, or that the
    /// others do not find.
    Update(UpdateArgs),
    /// Remove nodes; the leader may be one of them
    ///
    /// Nodes that were removed can be stopped. To bring one back, start it with an empty data directory, and add it
    /// again. For a lost disk, use `raft-node member replace`. A node with copies of shards is refused: use
    /// `raft-node shards remove-node`.
    Remove(RemoveArgs),
    /// Replace a member that has lost its disk, under the same id
    ///
    /// Start the node first, with an empty data directory. The former member is removed, and the node is added in its
    /// role. If this is interrupted, repeat it: it then adds the node as a voter. With shards, the command
    /// ends when the node has all its copies again.
    Replace(replace::ReplaceArgs),
}

#[derive(Debug, Args)]
struct AddArgs {
    /// Id of the node
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Where the other nodes reach it, `host:port`
    #[arg(value_parser = parse_peer_address)]
    address: String,
    /// Display name of the node, if its own settings have none
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// Leave it a learner: it gets every write and has no vote
    #[arg(long)]
    learner: bool,
    /// How long to wait while the node makes no progress with catching up: 90s, 10m
    #[arg(long, value_name = "TIME", default_value = "300s", value_parser = parse_duration)]
    wait: Duration,
}

#[derive(Debug, Args)]
struct PromoteArgs {
    /// Ids of the nodes
    #[arg(required = true, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    ids: Vec<u64>,
    /// Remove these members, such as failed voters, in the same change: 3, or 3,4
    #[arg(long, value_name = "ID", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    replace: Vec<u64>,
    /// Promote them even if they are behind, or if too few voters have answered recently: writes may have to
    /// wait for them. A node that is no member must still be added first
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct DemoteArgs {
    /// Ids of the nodes
    #[arg(required = true, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    ids: Vec<u64>,
    /// Do this even if too few of the voters that remain have answered recently: the cluster may lose its quorum
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct UpdateArgs {
    /// Id of the node
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Where the other nodes reach it, `host:port`
    #[arg(long, required_unless_present = "name", value_parser = parse_peer_address)]
    address: Option<String>,
    /// Display name of the node
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
}

fn parse_name(name: &str) -> Result<String, &'static str> {
    MemberInfo::check_name(name).map(|()| name.to_owned())
}

#[derive(Debug, Args)]
struct RemoveArgs {
    /// Ids of the nodes. They leave together, in one change
    #[arg(required = true, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    ids: Vec<u64>,
    /// Do this even if too few of the voters that remain have answered recently: the cluster may lose its quorum
    #[arg(long)]
    force: bool,
}

pub(super) fn run(args: &MemberArgs) -> Result<Done> {
    let config = commands::client_config(&args.client)?;
    if !matches!(args.command, MemberCommand::List) {
        commands::report_interruption(&args.client);
    }
    let mut without_sessions = config.clone();
    without_sessions.sessions = false;
    commands::with_config(&args.client, without_sessions, async |client| {
        let operator = Operator { args: &args.client, config, client };
        match &args.command {
            MemberCommand::List => list(&args.client, &operator.client).await,
            MemberCommand::Add(add) => {
                let (role, index) = operator.add(add).await?;
                operator.report(&[add.id], role, index)
            }
            MemberCommand::Promote(promote) => operator.promote(promote).await,
            MemberCommand::Demote(demote) => operator.demote(demote).await,
            MemberCommand::Update(update) => operator.update(update).await,
            MemberCommand::Remove(remove) => operator.remove(remove).await,
            MemberCommand::Replace(replace) => operator.replace(replace).await,
        }
    })
}

/// The status of the leader or, without one, of the node with the highest term and the newest membership.
async fn newest(client: &Client) -> Result<NodeStatus, Error> {
    let start = Instant::now();
    newest_of(&client.status_of_all().await, start)
}

/// The same from the `answers` to a question at the time `start`.
fn newest_of(answers: &BTreeMap<NodeId, Result<NodeStatus, Error>>, start: Instant) -> Result<NodeStatus, Error> {
    commands::check_admitted(answers)?;
    let known = answers.values().flatten();
    let newest = known.max_by_key(|status| (status.term, status.is_leader(), status.membership_index));
    newest.cloned().ok_or_else(|| {
        let complaints = answers.iter().filter_map(|(id, answer)| Some((*id, reason(*id, answer.as_ref().err()?))));
        let nodes = Complaints(complaints.collect());
        Error::Timeout { waited: start.elapsed(), reason: Missing::Nodes, nodes }
    })
}

async fn list(args: &ClientArgs, client: &Client) -> Result<Done> {
    let start = Instant::now();
    let answers = client.status_of_all().await;
    let status = newest_of(&answers, start)?;
    let is_reachable = |id| answers.get(id).is_some_and(Result::is_ok);
    let committed = status.membership_index <= status.commit_index;
    if args.json {
        let members = status.members.iter().map(|(id, member)| {
            let matched = status.followers.get(id);
            let Member { role, identity, address, name } = member;
            json!({
                "node": id, "name": name, "role": role, "identity": identity, "address": address, "match_index": matched,
                "reachable": is_reachable(id)
            })
        });
        output::json(&json!({
            "index": status.membership_index, "committed": committed, "leader": status.leader, "members": members.collect::<Vec<_>>()
        }))?;
    } else {
        let mut rows = vec![["NODE", "NAME", "ROLE", "ADDRESS", "MATCH", "NOTE"].map(str::to_owned)];
        rows.extend(status.members.iter().map(|(id, member)| {
            let leads = status.leader == Some(*id);
            let matched = if leads { Some(&status.durable_index) } else { status.followers.get(id) };
            let note = match (leads, is_reachable(id)) {
                (true, true) => "leader",
                (true, false) => "leader, unreachable",
                (false, true) => "",
                (false, false) => "unreachable",
            };
            let matched = matched.map_or("-".into(), u64::to_string);
            let name = if member.name.is_empty() { "-".into() } else { member.name.clone() };
            [id.to_string(), name, member.role.clone(), member.address.clone(), matched, note.to_owned()]
        }));
        output::columns(&rows)?;
        if !committed {
            output::hint(&format!("the change at index {} is not committed yet", status.membership_index));
        }
    }
    Ok(if status.is_leader() { Done::Ok } else { Done::NoLeader })
}

/// Why node `id` cannot be added, in words. `found` is the status of the node that answers at its address, and `newest`
/// that of the cluster.
fn refusal(id: NodeId, found: Option<&NodeStatus>, newest: &NodeStatus) -> Option<String> {
    let verdict = found.map(|found| judge(found, Known::from_status(newest, id)));
    let is_led = found.is_some_and(|found| found.leader.is_some() && found.leader == newest.leader);
    Some(match (verdict, newest.members.get(&id)) {
        (Some(Ok(Verdict::Successor)), Some(member)) => format!(
            "node {id} is a member ({}), but the node that answers has another data directory\n\
             if its disk was lost, run `raft-node member replace {id}`",
            member.role
        ),
        // A learner that does not answer is left to the leader, which knows how far it has come.
        (None, Some(member)) if member.is_learner() => return None,
        (None | Some(Err(Obstacle::NotJoining)), Some(member)) => format!(
            "node {id} is a member already: {}\n\
             if its disk was lost, start it with an empty data directory, and run `raft-node member replace {id}`",
            member.role
        ),
        // A script that waits for success must not take this for a voter that works.
        (Some(Ok(Verdict::Member)), Some(member)) if !member.is_learner() && !is_led => {
            format!(
                "node {id} is a member already: {}, but it does not follow the leader\nsee `raft-node status`",
                member.role
            )
        }
        (Some(Err(obstacle)), _) if obstacle.is_in_program() => format!("node {id} {obstacle}"),
        (Some(Err(obstacle)), _) => {
            format!(
                "node {id} {obstacle}\n\
                 move its data directory aside, and restart it without `join = false` in its settings"
            )
        }
        (Some(Ok(_)) | None, _) => return None,
    })
}

/// Changes the membership, and prints the outcome.
struct Operator<'a> {
    args: &'a ClientArgs,
    /// The file is read only once: it may be a pipe.
    config: ClientConfig,
    client: Client,
}

impl Operator<'_> {
    /// A client for the node at this address, and not for one that is known by the same id at another.
    fn only_at(&self, id: NodeId, address: &str) -> Result<Client, Error> {
        let mut config = self.config.clone();
        config.nodes = [(id, address.to_owned())].into();
        config.read_from.clear();
        commands::connect(self.args, config)
    }

    /// Returns the node's role, and the index of the change.
    async fn add(&self, args: &AddArgs) -> Result<(&'static str, u64)> {
        let (id, address) = (NodeId(args.id), &args.address);
        let newest = newest(&self.client).await?;
        let known = newest.members.get(&id);
        let there = self.only_at(id, address)?;
        let answer = there.status(id).await;
        there.close().await;
        if let Some(why) = refusal(id, answer.as_ref().ok(), &newest) {
            bail!(why);
        }
        let name = args.name.clone().or_else(|| known.map(|member| member.name.clone())).unwrap_or_default();
        let info = MemberInfo { address: address.clone(), name };
        let identity = match known {
            Some(member) if member.address == *address => member.identity,
            _ => answer
                .map(|found| found.identity)
                .with_context(|| format!("node {id} does not answer at {address}\nstart it first"))?,
        };
        let goal = Goal { id, identity: Some(identity), info: Some(info), votes: !args.learner, in_place_of: None };
        let mut steps = match goal.steps(&newest.members) {
            Err(Conflict::Votes(_)) => {
                bail!("node {id} is a member already, and votes\n`raft-node member demote {id}` makes it a learner")
            }
            steps => steps?,
        };
        let promotion = steps.pop_if(|_| goal.votes);
        let mut index = newest.membership_index;
        for step in &steps {
            index = self.change(step.change.clone()).await?;
        }
        let Some(promotion) = promotion else {
            if let (Some(update), Some(_)) = (steps.first(), known) {
                self.stays_so(id, update).await?;
            }
            return Ok(("learner", index));
        };
        match self.change_while(&promotion, args.wait, Some(id)).await {
            Ok(index) => Ok(("voter", index)),
            Err(Error::ChangeRefused { why, .. }) => {
                let now = self::newest(&self.client).await.unwrap_or_default();
                let unsent = now.unsent_snapshots.get(&id).map(|why| format!("; it did not get a snapshot: {why}"));
                bail!(
                    "node {id} remains a learner: {why}{}\n`raft-node member promote {id}` tries again",
                    unsent.unwrap_or_default()
                )
            }
            // The node was added, so the exit code must not say that nothing was changed.
            Err(error @ Error::Timeout { .. }) if !known.is_some_and(Member::is_voter) => {
                bail!(
                    "node {id} was added, and remains a learner: {error}\n`raft-node member promote {id}` tries again"
                )
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn promote(&self, args: &PromoteArgs) -> Result<Done> {
        let (voters, removed) = (nodes(&args.ids), nodes(&args.replace));
        if !removed.is_empty() {
            self.check_without_copies(&self.client.status_of_all().await, &removed).await?;
        }
        let index =
            self.change(MemberChange { voters, removed, forced: args.force, ..MemberChange::default() }).await?;
        if args.replace.is_empty() {
            return self.report(&args.ids, "voter", index);
        }
        let who = match args.ids[..] {
            [_] => "is a voter",
            _ => "are voters",
        };
        let text = format!("{} {who} in place of {} (index {index})", named(&args.ids), named(&args.replace));
        let json = match (&args.ids[..], &args.replace[..]) {
            ([id], [replaced]) => json!({ "node": id, "role": "voter", "replaced": replaced, "index": index }),
            (ids, replaced) => json!({ "nodes": ids, "role": "voter", "replaced": replaced, "index": index }),
        };
        output::line(self.args, &json, &text)?;
        Ok(Done::Ok)
    }

    async fn demote(&self, args: &DemoteArgs) -> Result<Done> {
        let learners = nodes(&args.ids);
        let answers = self.client.status_of_all().await;
        if let Some(id) = newest_of(&answers, Instant::now()).ok().and_then(|newest| {
            let is_stranger = |id: &&NodeId| !newest.members.contains_key(id);
            learners.iter().find(is_stranger).copied()
        }) {
            bail!("node {id} is no member");
        }
        self.check_without_copies(&answers, &learners).await?;
        let index = self.change(MemberChange { learners, forced: args.force, ..MemberChange::default() }).await?;
        self.report(&args.ids, "learner", index)
    }

    async fn remove(&self, args: &RemoveArgs) -> Result<Done> {
        let removed = nodes(&args.ids);
        let answers = self.client.status_of_all().await;
        self.check_without_copies(&answers, &removed).await?;
        // The leader refuses a change as a whole if it removes a node that is no member any more.
        let newest = newest_of(&answers, Instant::now()).unwrap_or_default();
        let is_gone = |id: &NodeId| newest.is_leader() && !newest.members.contains_key(id);
        let members: Vec<NodeId> = removed.iter().copied().filter(|id| !is_gone(id)).collect();
        let removed = if members.is_empty() { removed } else { members };
        let index = self.change(MemberChange { removed, forced: args.force, ..MemberChange::default() }).await?;
        self.report(&args.ids, "removed", index)
    }

    async fn update(&self, args: &UpdateArgs) -> Result<Done> {
        let id = NodeId(args.id);
        let newest = newest(&self.client).await?;
        let Some(member) = newest.members.get(&id) else { bail!("node {id} is no member") };
        let address = args.address.as_ref().unwrap_or(&member.address).clone();
        let name = args.name.as_ref().unwrap_or(&member.name).clone();
        let change = joining::update(id, MemberInfo { address: address.clone(), name: name.clone() });
        let index = self.change(change.clone()).await?;
        self.stays_so(id, &change.into()).await?;
        let called = if name.is_empty() { String::new() } else { format!(", {name},") };
        let text = format!("node {id}{called} is to be found at {address} (index {index})");
        output::line(self.args, &json!({ "node": id, "name": name, "address": address, "index": index }), &text)?;
        Ok(Done::Ok)
    }

    /// Checks for a second that the change lasts. A node that runs tells the others its own address and name at once,
    /// and these would replace it.
    async fn stays_so(&self, id: NodeId, update: &Step) -> Result<()> {
        for _ in 0..5 {
            tokio::time::sleep(PAUSE).await;
            // The change is made, even if no node can be reached now.
            let Ok(newest) = newest(&self.client).await else { continue };
            if let Some(Member { address, name, .. }) =
                newest.members.get(&id).filter(|_| !update.is_made(&newest.members))
            {
                let called = if name.is_empty() { String::new() } else { format!(", and is called {name}") };
                bail!(
                    "node {id} runs, and says that it is at {address}{called}\n\
                     change `name`, `advertise` or its entry in `[peers]` in its own file, and restart it"
                );
            }
        }
        Ok(())
    }

    /// Changes the membership. Tries again within the client's timeout if something prevents it for now.
    ///
    /// Returns the index of the entry that made the change. It may be an old one: a change that is refused has
    /// succeeded if the members are as wanted. When a leader is lost in the middle, the next one either
    /// finishes the change, and refuses the same request, or has never heard of it, and makes it.
    async fn change(&self, change: MemberChange) -> Result<u64, Error> {
        self.change_while(&change.into(), self.client.timeout(), None).await
    }

    /// The same within the time `wait`, which begins anew whenever the node `catching_up` has made progress. It may lack terabytes.
    async fn change_while(&self, step: &Step, wait: Duration, catching_up: Option<NodeId>) -> Result<u64, Error> {
        let mut until = Instant::now() + wait;
        let (mut got, progress) = (Got::default(), Progress::new(self.args.json || catching_up.is_none()));
        let (mut said, mut unknown) = (String::new(), None);
        loop {
            let obstacle = match self.client.change_membership(step.change.clone()).await {
                Ok(index) => return Ok(index),
                Err(Error::ChangeRefused { later: true, why }) if Instant::now() < until => why,
                // An election may be under way, or a node may be down whose vote is needed.
                Err(error @ Error::Timeout { .. }) if Instant::now() < until => error.to_string(),
                Err(error @ Error::OutcomeUnknown { .. }) if Instant::now() < until => {
                    unknown.insert(error).to_string()
                }
                Err(refused @ Error::ChangeRefused { later: false, .. }) => match newest(&self.client).await {
                    Ok(newest) => {
                        let is_settled = newest.is_leader() && newest.membership_index <= newest.commit_index;
                        if is_settled && step.is_made(&newest.members) {
                            return Ok(newest.membership_index);
                        } else if is_settled || unknown.is_none() {
                            return Err(refused);
                        } else if Instant::now() >= until {
                            return Err(unknown.unwrap_or(refused));
                        }
                        "the next leader has yet to finish the change".to_owned()
                    }
                    // It may have been refused because it was made before.
                    Err(error) if Instant::now() < until => error.to_string(),
                    Err(_) => return Err(unknown.unwrap_or(refused)),
                },
                // An earlier attempt with an unknown outcome may still succeed, whatever has become of the last one.
                Err(error) => return Err(unknown.unwrap_or(error)),
            };
            // Without digits: how much a node lacks changes all the time, and is not worth another message.
            let kind: String = obstacle.chars().filter(|c| !c.is_ascii_digit()).collect();
            if kind != said {
                progress.above(|| output::notice(self.args, "waiting", &obstacle));
                said = kind;
            }
            if let Some(id) = catching_up {
                let answers = self.client.status_of_all().await;
                if got.grows(&Got::of(id, answers.values().flatten())) {
                    until = Instant::now() + wait;
                }
                if let Some((step, amount)) = answers.values().flatten().find_map(|status| catch_up(id, status)) {
                    progress.show(&format!("node {id} {step}"), amount);
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn report(&self, ids: &[u64], role: &str, index: u64) -> Result<Done> {
        let what = match (ids, role) {
            ([_], "removed") => "is no member".to_owned(),
            ([_], role) => format!("is a {role}"),
            (_, "removed") => "are no members".to_owned(),
            (_, role) => format!("are {role}s"),
        };
        let text = format!("{} {what} (index {index})", named(ids));
        let json = match ids {
            [id] => json!({ "node": id, "role": role, "index": index }),
            ids => json!({ "nodes": ids, "role": role, "index": index }),
        };
        output::line(self.args, &json, &text)?;
        Ok(Done::Ok)
    }
}

/// How much a node has of the log, and of a snapshot, according to the status of all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Got {
    entries: u64,
    bytes: u64,
}

impl Got {
    fn of<'a>(id: NodeId, all: impl Iterator<Item = &'a NodeStatus>) -> Got {
        all.fold(Got::default(), |got, status| {
            let own = if status.node == id { status.applied_index } else { 0 };
            let entries = status.followers.get(&id).copied().unwrap_or(0).max(own);
            let sent = status.snapshots.iter().filter(|snapshot| snapshot.outgoing && snapshot.peer == id);
            let bytes = sent.map(|snapshot| snapshot.bytes).max().unwrap_or(0);
            Got { entries: got.entries.max(entries), bytes: got.bytes.max(bytes) }
        })
    }

    /// Notes how much the node has now. Returns whether that is more than ever before, which a second snapshot of the
    /// same size is not.
    fn grows(&mut self, now: &Got) -> bool {
        let best = Got { entries: self.entries.max(now.entries), bytes: self.bytes.max(now.bytes) };
        std::mem::replace(self, best) != best
    }
}

/// What node `id` is getting and how much it has, if this is the status of its leader.
fn catch_up(id: NodeId, leader: &NodeStatus) -> Option<(&'static str, Amount)> {
    let matched = *leader.followers.get(&id)?;
    Some(match leader.snapshots.iter().find(|sent| sent.outgoing && sent.peer == id && sent.total > 0) {
        Some(sent) => ("gets a snapshot", Amount::Bytes { done: sent.bytes, total: sent.total }),
        None => ("gets the log", Amount::Entries { done: matched, total: leader.last_index }),
    })
}

fn nodes(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// `node 3`, or `nodes 3, 4`.
fn named(ids: &[u64]) -> String {
    let list = ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if ids.len() == 1 { format!("node {list}") } else { format!("nodes {list}") }
}

#[cfg(test)]
mod tests;
