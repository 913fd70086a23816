//! The commands of a script.
//!
//! - `cluster 3` makes three servers of plain Raft. Each extension is an option, such as `pre-vote`, `check-quorum`,
//!   `no-op`, `lease=100`, `quiesce=200`, `window=3` or `append-bytes=100`. With `founders=3`, further servers start
//!   with an empty membership.
//! - `node 2 term 3 vote 1 log 1 1 3` sets the initial term and vote of server 2, and the term of each entry in its
//!   log.
//! - `campaign 1` lets the election timer of server 1 expire, and `tick 1 100` advances its clock by 100 ms.
//! - `propose 1 x y` proposes one batch of two commands. `read 1` and `read-by-lease 1` begin a read.
//! - `transfer 1 2` hands leadership over to server 2, and `transfer 1` to the voter that can take over soonest.
//! - `change 1 voter 4 remove 3` proposes a membership change. It also takes `learner 5`, `info 5 text`, `identity 5 1`
//!   and `forced`.
//! - `deliver` delivers the messages that are in flight now. `settle` goes on until none is left, and `settle 1 2` does
//!   so between these servers only.
//! - `hold`, `release`, `drop` and `duplicate` act on messages in flight. They and `deliver` take filters: `1>2`,
//!   `*>2`, a kind such as `reject`, `t3` for term 3, and `#2` for the second match.
//! - `cut 1>2`, `cut 1-2` and `isolate 1` lose all further messages in one direction, in both, or on all links of
//!   server 1, until `heal`. `reset 1 2` tells server 1 that its link to server 2 was reset.
//! - After `disk 2 slow`, writes become durable only with `sync 2` (all of them) or `sync 2 1` (the oldest).
//! - `crash 2` loses all pending writes, and `crash 2 keeping 1` all but the oldest. With `crash 2 keeping 0 torn 1`,
//!   one entry of the oldest survives. `restart 2` starts the server again.
//! - `replace 3` puts a server with an empty disk in the place of server 3. `copy 3` keeps a copy of its disk, and
//!   `revert 3` restarts it with that copy.
//! - `compact 1` saves the state and compacts the log as far as possible, and `compact 1 5` up to index 5.
//! - `snapshot 1>3 arrives` delivers the snapshot in flight and tells the sender. With `fails` it is lost. With
//!   `unheard` it arrives, but the sender hears that it failed. With `late` it arrives, the sender is not told yet, and
//!   it may arrive again.
//! - After `machine 3 slow`, a snapshot is installed only at `restore 3`, or at `restore 3 unheard`, which does not
//!   tell the core. `restore 4 from 1` starts the stopped server 4 with the snapshot that server 1 has saved.
//! - `log`, `members`, `status`, `progress 1`, `writes 2`, `messages` and `traffic reject` print state. Committed
//!   entries are shown in brackets.
//! - `quietly settle` runs a command without its output.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_core::{
    Config, HardState, Input, Instant, Lease, LogIndex, MembershipChange, NodeId, ProposeError, Raft, ReadError,
    ReadId, Role, Term, TransferError,
};

use super::show;
use super::wire::Filter;
use super::world::{Failure, World};

/// Most messages that `settle` delivers: more than any script needs.
const MOST_MESSAGES: usize = 10_000;

/// Carries out the commands of one script.
#[derive(Debug, Default)]
pub(super) struct Session {
    world: Option<World>,
}

impl Session {
    /// Carries out one command. Returns its output, line by line.
    ///
    /// # Errors
    /// The command makes no sense, or one of Raft's promises is broken. Nothing more can be done then.
    pub(super) fn run(&mut self, text: &str) -> Result<Vec<String>, Failure> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let (quiet, words) = match words.as_slice() {
            ["quietly", rest @ ..] => (true, rest),
            all => (false, all),
        };
        if let ["cluster", count, options @ ..] = words {
            if self.world.is_some() {
                return Err("there is a cluster already".to_owned());
            }
            let founders = options.iter().find_map(|option| option.strip_prefix("founders="));
            let founders = founders.map_or_else(|| number(count), number)?;
            self.world = Some(World::new(number(count)?, founders, config(options)?)?);
        } else {
            dispatch(self.world.as_mut().ok_or("the first command is `cluster`")?, words)?;
        }
        let said = self.world.as_mut().map_or_default(World::take_said);
        Ok(if quiet { Vec::new() } else { said })
    }

    /// The output of a command that failed, up to the failure.
    pub(super) fn unfinished(&mut self) -> Vec<String> {
        self.world.as_mut().map_or_default(World::take_said)
    }
}

fn dispatch(world: &mut World, words: &[&str]) -> Result<(), Failure> {
    match words {
        ["node", id, past @ ..] => node(world, server(id)?, past),
        ["campaign", id] => campaign(world, server(id)?),
        ["tick", id, millis] => tick(world, id, number(millis)?),
        ["propose", id, commands @ ..] => propose(world, server(id)?, commands),
        ["read", id] => read(world, server(id)?, Raft::read_index),
        ["read-by-lease", id] => read(world, server(id)?, Raft::read_by_lease),
        ["transfer", id] => transfer(world, server(id)?, None),
        ["transfer", id, to] => transfer(world, server(id)?, Some(server(to)?)),
        ["change", id, change @ ..] => change_membership(world, server(id)?, change),
        ["members", ids @ ..] => members(world, ids),
        ["replace", id] => world.replace(server(id)?),
        ["deliver", filter @ ..] => deliver(world, &Filter::parse(filter)?),
        ["settle", ids @ ..] => settle(world, ids),
        ["drop", filter @ ..] => {
            let gone = world.wire.take(&Filter::parse(filter)?);
            list(world, gone.iter().map(show::sent));
            Ok(())
        }
        ["duplicate", filter @ ..] => {
            let copies = world.wire.duplicate(&Filter::parse(filter)?);
            list(world, copies.iter().map(show::sent));
            Ok(())
        }
        ["hold", filter @ ..] => {
            hold(world, &Filter::parse(filter)?, true);
            Ok(())
        }
        ["release", filter @ ..] => {
            hold(world, &Filter::parse(filter)?, false);
            Ok(())
        }
        ["messages"] => {
            let mark = |held| if held { " (held back)" } else { "" };
            let lines: Vec<String> =
                world.wire.packets().iter().map(|p| show::sent(&p.envelope) + mark(p.held)).collect();
            list(world, lines);
            Ok(())
        }
        ["traffic", kinds @ ..] => traffic(world, kinds),
        ["cut", link] => cut(world, link),
        ["isolate", id] => isolate(world, server(id)?),
        ["heal"] => {
            world.wire.heal();
            Ok(())
        }
        ["disk", id, speed] => disk(world, server(id)?, speed),
        ["writes", id] => writes(world, server(id)?),
        ["sync", id] => sync(world, server(id)?, usize::MAX),
        ["sync", id, count] => sync(world, server(id)?, number(count)? as usize),
        ["crash", id, rest @ ..] => crash(world, server(id)?, rest),
        ["restart", id] => world.start(server(id)?),
        ["copy", id] => world.copy_disk(server(id)?),
        ["revert", id] => world.revert(server(id)?),
        ["reset", id, peer] => world.step(server(id)?, Input::LinkReset(server(peer)?)),
        ["compact", id] => world.compact(server(id)?, LogIndex::MAX),
        ["compact", id, up_to] => world.compact(server(id)?, LogIndex(number(up_to)?)),
        ["snapshot", link, how @ ..] => snapshot(world, link, how),
        ["machine", id, speed] => machine(world, server(id)?, speed),
        ["restore", id, "from", other] => world.start_from_snapshot(server(id)?, server(other)?),
        ["restore", id] => restore(world, server(id)?, true),
        ["restore", id, "unheard"] => restore(world, server(id)?, false),
        ["status", ids @ ..] => status(world, ids),
        ["log", ids @ ..] => log(world, ids),
        ["progress", id] => {
            let status = world.up(server(id)?)?.0.status();
            list(world, show::progress(&status));
            Ok(())
        }
        _ => Err(format!("there is no such command: `{}`", words.join(" "))),
    }
}

/// Prints each line, or `none` if there is no line.
fn list(world: &mut World, lines: impl IntoIterator<Item = String>) {
    let mut none = true;
    for line in lines {
        none = false;
        world.say(line);
    }
    if none {
        world.say("none");
    }
}

/// The settings of a cluster: those of the paper, with what the options add.
fn config(options: &[&str]) -> Result<Config, Failure> {
    let mut config =
        Config { pre_vote: false, check_quorum: false, no_op_on_election: false, ..Config::new(NodeId(1), 0) };
    for option in options {
        match option.split_once('=') {
            Some(("founders", _)) => {}
            Some(("lag", entries)) => config.max_promotion_lag = number(entries)?,
            None if *option == "pre-vote" => config.pre_vote = true,
            None if *option == "check-quorum" => config.check_quorum = true,
            None if *option == "no-op" => config.no_op_on_election = true,
            // Clock drift, in thousandths: by how much the lease is shorter than the promises.
            Some(("lease", drift)) => config.lease = Some(Lease { drift_per_mille: number(drift)? as u32 }),
            // Idle time, in milliseconds, after which the group goes to sleep.
            Some(("quiesce", millis)) => config.quiesce_after = Some(Duration::from_millis(number(millis)?)),
            Some(("window", appends)) => config.max_inflight_appends = number(appends)? as usize,
            Some(("append-bytes", bytes)) => config.max_append_bytes = number(bytes)? as usize,
            Some(("uncommitted-bytes", bytes)) => config.max_uncommitted_bytes = number(bytes)? as usize,
            Some(("cached-bytes", bytes)) => config.max_cached_bytes = number(bytes)? as usize,
            Some(("reject-runs", runs)) => config.max_reject_runs = number(runs)? as usize,
            _ => return Err(format!("there is no such option: `{option}`")),
        }
    }
    Ok(config)
}

/// `node 1 term 7 vote 1 log 1 1 1 4 4`: what was on its disk when the script began.
fn node(world: &mut World, id: NodeId, past: &[&str]) -> Result<(), Failure> {
    let mut hard_state = HardState::default();
    let mut rest = past;
    loop {
        rest = match rest {
            ["term", term, rest @ ..] => {
                hard_state.current_term = Term(number(term)?);
                rest
            }
            ["vote", vote, rest @ ..] => {
                hard_state.voted_for = Some(server(vote)?);
                rest
            }
            ["log", terms @ ..] => {
                let terms = terms.iter().map(|term| number(term)).collect::<Result<Vec<u64>, Failure>>()?;
                return world.give_past(id, hard_state, &terms);
            }
            [] => return world.give_past(id, hard_state, &[]),
            [word, ..] => return Err(format!("`{word}` is no part of a past: use `term`, `vote`, and at last `log`")),
        };
    }
}

/// Advances a server's clock until its election timer runs out.
fn campaign(world: &mut World, id: NodeId) -> Result<(), Failure> {
    let (raft, _) = world.up(id)?;
    if raft.status().role == Role::Leader {
        return Err(format!("server {id} leads"));
    }
    let (status, deadline) = (raft.status(), raft.deadline());
    if deadline == Instant::NEVER {
        return Err(format!("server {id} sleeps"));
    }
    // A candidate's next deadline may be that for repeating its requests. No election takes longer than this.
    let stands = matches!(status.role, Role::Candidate | Role::PreCandidate);
    let longest = if stands { status.election_timeout * 8 } else { Duration::ZERO };
    world.wake_at(id, deadline + longest)
}

fn tick(world: &mut World, id: &str, millis: u64) -> Result<(), Failure> {
    let wait = Duration::from_millis(millis);
    match id {
        "all" => world.ids().into_iter().try_for_each(|id| match world.up(id) {
            Ok(_) => world.tick(id, wait),
            Err(_) => Ok(()),
        }),
        id => world.tick(server(id)?, wait),
    }
}

/// `propose 1 a b`: one batch of two commands. `bytes:100` is a command of that size.
fn propose(world: &mut World, id: NodeId, commands: &[&str]) -> Result<(), Failure> {
    let commands = commands.iter().map(|word| match word.strip_prefix("bytes:") {
        Some(size) => number(size).map(|size| "x".repeat(size as usize)),
        None => Ok((*word).to_owned()),
    });
    let commands = commands.collect::<Result<Vec<String>, Failure>>()?;
    let (raft, now) = world.up(id)?;
    let line = match raft.propose(now, &commands) {
        Ok(proposed) if proposed.first == proposed.last => {
            format!("{id} takes it as {}@{}", proposed.first, proposed.term)
        }
        Ok(proposed) => format!("{id} takes them as {}-{}@{}", proposed.first, proposed.last, proposed.term),
        Err(ProposeError::BadBatch) => return Err("there is nothing to propose".to_owned()),
        Err(error) => format!("{id} {}", show::propose_error(error)),
    };
    world.say(line);
    world.pump(id)
}

/// `change 1 voter 4 learner 5 info 5 five remove 3 forced`: everything in one change.
fn change_membership(world: &mut World, id: NodeId, words: &[&str]) -> Result<(), Failure> {
    let mut change = MembershipChange::new();
    let mut rest = words;
    while !rest.is_empty() {
        (change, rest) = match rest {
            ["voter", id, rest @ ..] => (change.voter(server(id)?), rest),
            ["learner", id, rest @ ..] => (change.learner(server(id)?), rest),
            ["remove", id, rest @ ..] => (change.remove(server(id)?), rest),
            ["info", id, text, rest @ ..] => (change.info(server(id)?, (*text).to_owned()), rest),
            ["identity", id, identity, rest @ ..] => (change.identity(server(id)?, number(identity)?), rest),
            ["forced", rest @ ..] => (change.forced(), rest),
            other => return Err(format!("`{}` is no part of a change", other.join(" "))),
        };
    }
    let (raft, now) = world.up(id)?;
    let line = match raft.change_membership(now, &change) {
        Ok(entry) => format!("{id} takes it as {entry}"),
        Err(error) => format!("{id} {}", show::change_error(error)),
    };
    world.say(line);
    world.pump(id)
}

/// Prints the membership as these servers know it.
fn members(world: &mut World, ids: &[&str]) -> Result<(), Failure> {
    let ids = if ids.is_empty() { world.ids() } else { servers(ids)? };
    for id in ids {
        let line = match &world.server(id)?.raft {
            Some(raft) => {
                let (index, membership) = raft.membership();
                let sure = if index <= raft.commit_index() { "" } else { ", not committed" };
                format!("{id}: {} (of {index}{sure})", show::membership(membership))
            }
            None => format!("{id}: down"),
        };
        world.say(line);
    }
    Ok(())
}

/// `transfer 1 2`: server 1 hands leadership over to server 2; without a second server, to the best successor.
fn transfer(world: &mut World, id: NodeId, to: Option<NodeId>) -> Result<(), Failure> {
    let (raft, now) = world.up(id)?;
    if let Err(error) = raft.transfer_leadership(now, to) {
        let line = match error {
            TransferError::NotLeader { hint: Some(hint) } => format!("{id} refuses: not the leader, ask {hint}"),
            other => format!("{id} refuses: {other}"),
        };
        world.say(line);
    }
    world.pump(id)
}

type Ask = fn(&mut Raft, Instant) -> Result<ReadId, ReadError>;

fn read(world: &mut World, id: NodeId, ask: Ask) -> Result<(), Failure> {
    let (raft, now) = world.up(id)?;
    let line = match ask(raft, now) {
        Ok(read) => format!("{id} takes it as read {}", read.0),
        Err(error) => format!("{id} {}", show::read_error(error)),
    };
    world.say(line);
    world.pump(id)
}

/// Delivers the matching messages that are in flight, one after another, but not what is sent because of them.
fn deliver(world: &mut World, filter: &Filter) -> Result<(), Failure> {
    let arriving = world.wire.take(filter);
    if arriving.is_empty() {
        world.say("none");
    }
    arriving.into_iter().try_for_each(|envelope| world.arrive(envelope))
}

/// Delivers all messages among these servers (or among all), also those that are sent because of it, until none is in
/// flight.
fn settle(world: &mut World, ids: &[&str]) -> Result<(), Failure> {
    let among = if ids.is_empty() { world.ids() } else { servers(ids)? };
    for _ in 0..MOST_MESSAGES {
        match world.wire.take_first(&among) {
            Some(envelope) => world.arrive(envelope)?,
            None => return Ok(()),
        }
    }
    Err("the servers never stop talking".to_owned())
}

fn hold(world: &mut World, filter: &Filter, held: bool) {
    let found = world.wire.hold(filter, held);
    list(world, found.iter().map(show::sent));
}

/// Prints how many messages of these kinds, or of any, have arrived over each link since the beginning.
fn traffic(world: &mut World, kinds: &[&str]) -> Result<(), Failure> {
    if let Some(other) = kinds.iter().find(|kind| !show::KINDS.contains(kind)) {
        return Err(format!("`{other}` is no kind of message"));
    }
    let lines: Vec<String> = world
        .traffic
        .iter()
        .filter(|((.., kind), _)| kinds.is_empty() || kinds.contains(kind))
        .map(|((from, to, kind), count)| format!("{from} -> {to} {kind}: {count}"))
        .collect();
    list(world, lines);
    Ok(())
}

/// `cut 1>2` loses what 1 sends to 2 from now on, `cut 1-2` in both directions.
fn cut(world: &mut World, link: &str) -> Result<(), Failure> {
    let (from, to, both) = match (link.split_once('>'), link.split_once('-')) {
        (Some((from, to)), _) => (server(from)?, server(to)?, false),
        (None, Some((from, to))) => (server(from)?, server(to)?, true),
        _ => return Err(format!("`{link}` is no link: use 1>2 or 1-2")),
    };
    world.wire.set_cut(from, to, true);
    if both {
        world.wire.set_cut(to, from, true);
    }
    Ok(())
}

fn isolate(world: &mut World, id: NodeId) -> Result<(), Failure> {
    world.server(id)?;
    for other in world.ids() {
        world.wire.set_cut(id, other, true);
        world.wire.set_cut(other, id, true);
    }
    Ok(())
}

fn disk(world: &mut World, id: NodeId, speed: &str) -> Result<(), Failure> {
    let slow = match speed {
        "slow" => true,
        "quick" => false,
        _ => return Err(format!("a disk is `slow` or `quick`, not `{speed}`")),
    };
    world.server_mut(id)?.slow_disk = slow;
    if slow { Ok(()) } else { sync(world, id, usize::MAX) }
}

/// `snapshot 1>2 arrives`: the oldest snapshot in flight from 1 to 2 arrives, and 1 is told so.
///
/// `unheard`: it arrives, and 1 is told that it failed. `late`: a copy of it arrives, and it stays in flight. `fails`:
/// it does not arrive, and 1 is told so.
fn snapshot(world: &mut World, link: &str, how: &[&str]) -> Result<(), Failure> {
    let (from, to) = link.split_once('>').ok_or_else(|| format!("`{link}` is no link: use 1>2"))?;
    let (from, to) = (server(from)?, server(to)?);
    let at = world.transfers.iter().position(|transfer| transfer.from == from && transfer.wanted.to == to);
    let at = at.ok_or_else(|| format!("no snapshot is on its way from {from} to {to}"))?;
    let transfer = world.transfers[at].clone();
    let (arrives, heard, stays) = match how {
        ["arrives"] => (true, Some(Some(transfer.meta.last)), false),
        ["unheard"] => (true, Some(None), false),
        ["late"] => (true, None, true),
        ["fails"] => (false, Some(None), false),
        _ => return Err("a snapshot `arrives`, `fails`, arrives `unheard`, or `late`".to_owned()),
    };
    if !stays {
        world.transfers.remove(at);
    }
    if arrives {
        world.snapshot_arrives(&transfer)?;
    }
    match heard {
        Some(last) if world.server(from)?.raft.is_some() => {
            world.say(format!("{from} hears that it {}", if last.is_some() { "has arrived" } else { "failed" }));
            world.step(from, Input::SnapshotSent { to, epoch: transfer.wanted.epoch, last })
        }
        _ => Ok(()),
    }
}

fn machine(world: &mut World, id: NodeId, speed: &str) -> Result<(), Failure> {
    world.server_mut(id)?.slow_machine = match speed {
        "slow" => true,
        "quick" => false,
        _ => return Err(format!("a state machine is `slow` or `quick`, not `{speed}`")),
    };
    Ok(())
}

/// A slow state machine completes the restore of a snapshot. Without `heard`, the core is not told, as if a crash came
/// first.
fn restore(world: &mut World, id: NodeId, heard: bool) -> Result<(), Failure> {
    let input = world.take_over(id)?.ok_or_else(|| format!("{id} is taking over nothing"))?;
    if heard { world.step(id, input) } else { Ok(()) }
}

fn writes(world: &mut World, id: NodeId) -> Result<(), Failure> {
    let lines: Vec<String> = world.server(id)?.disk.pending().map(show::write).collect();
    list(world, lines);
    Ok(())
}

fn sync(world: &mut World, id: NodeId, count: usize) -> Result<(), Failure> {
    let lines: Vec<String> = world
        .server(id)?
        .disk
        .pending()
        .take(count)
        .map(|write| format!("{id} has w{} on its disk", write.seq))
        .collect();
    lines.iter().for_each(|line| world.say(line));
    world.sync(id, count)
}

/// `crash 1`: all pending writes are lost. `crash 1 keeping 2`: all but the oldest two.
///
/// `crash 1 keeping 0 torn 1`: the next write is torn. Everything in it has reached the disk, except that only one of
/// its entries has.
fn crash(world: &mut World, id: NodeId, rest: &[&str]) -> Result<(), Failure> {
    let (kept, torn) = match rest {
        [] => (0, None),
        ["keeping", kept] => (number(kept)? as usize, None),
        ["keeping", kept, "torn", torn] => (number(kept)? as usize, Some(number(torn)? as usize)),
        _ => return Err("a crash is `crash 1`, `crash 1 keeping 2`, or `crash 1 keeping 2 torn 1`".to_owned()),
    };
    let mut lines = Vec::new();
    for (write, at) in world.server(id)?.disk.pending().zip(0..).skip(kept) {
        let what = if at == kept && torn.is_some() { "tears" } else { "loses" };
        lines.push(format!("{id} {what} {}", show::write(write)));
    }
    lines.iter().for_each(|line| world.say(line));
    world.crash(id, kept, torn)
}

fn status(world: &mut World, ids: &[&str]) -> Result<(), Failure> {
    let ids = if ids.is_empty() { world.ids() } else { servers(ids)? };
    for id in ids {
        let line = match &world.server(id)?.raft {
            Some(raft) => show::status(&raft.status()),
            None => format!("{id}: down"),
        };
        world.say(line);
    }
    Ok(())
}

/// Prints the logs, with the part that is known to be committed in brackets; and what a crash would leave, if that
/// differs.
fn log(world: &mut World, ids: &[&str]) -> Result<(), Failure> {
    let ids = if ids.is_empty() { world.ids() } else { servers(ids)? };
    for id in ids {
        let server = world.server(id)?;
        let commit = server.raft.as_ref().map_or_default(raft_core::Raft::commit_index);
        let live = show::log(server.disk.live(), commit);
        let durable = show::log(server.disk.durable(), raft_core::LogIndex(0));
        let same = durable == show::log(server.disk.live(), raft_core::LogIndex(0));
        let down = if server.raft.is_some() { "" } else { " (down)" };
        let line = if same { format!("{id}{down}: {live}") } else { format!("{id}{down}: {live}; on disk: {durable}") };
        world.say(line);
    }
    Ok(())
}

fn server(word: &str) -> Result<NodeId, Failure> {
    word.parse().map(NodeId).map_err(|_| format!("`{word}` is no server"))
}

fn servers(words: &[&str]) -> Result<Vec<NodeId>, Failure> {
    let ids = words.iter().map(|word| server(word)).collect::<Result<BTreeSet<NodeId>, Failure>>()?;
    Ok(ids.into_iter().collect())
}

fn number(word: &str) -> Result<u64, Failure> {
    word.parse().map_err(|_| format!("`{word}` is no number"))
}
