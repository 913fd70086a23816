//! The scenario `etcd-members`: nodes that are started as etcd are added and removed through its API, under faults.

mod places;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use raft_node_etcd_proto::etcdserverpb::cluster_client::ClusterClient;
use raft_node_etcd_proto::etcdserverpb::{Member, MemberAddRequest, MemberListRequest, MemberRemoveRequest};
use tokio::time::sleep;

use self::places::Places;
use crate::api::{Connection, with_prefix};
use crate::arena::{Notes, RECOVERY_WITHIN};
use crate::clients::{self, LEDGER, Load, Shape, Told};
use crate::deeds::{ADDED, REMOVED};
use crate::history::{Did, Record, Seen};
use crate::journal::Journal;
use crate::report::{Aim, Report, without_service};

/// The cluster has from this many members up to one for each place.
const FOUNDERS: u64 = 3;
const PLACES: u64 = 5;
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(500);

struct Run {
    places: RefCell<Places>,
    notes: RefCell<Notes>,
    journal: Journal,
    seed: u64,
}

/// `flags` are for all nodes. Faults go on for `length`.
pub(crate) async fn run(
    dir: &Path,
    program: &Path,
    flags: String,
    seed: u64,
    length: Duration,
    journal: Journal,
) -> Result<Report> {
    let places = Places::new(dir, program, flags, (FOUNDERS, PLACES), seed)?;
    let addresses: Vec<_> = places.all.values().map(|place| place.client).collect();
    let mut admin = Connection::new(&addresses, Dice::new(seed, 1), PATIENCE);
    let run = Run { places: RefCell::new(places), notes: RefCell::default(), journal, seed };
    run.settle(&mut admin).await.context("the cluster does not come up")?;
    let load = Load::start(None, &addresses, run.journal.origin(), seed, Shape::default())?;

    tokio::select! {
        outcome = run.inject_faults() => outcome?,
        outcome = run.change_members(&mut admin) => outcome?,
        () = sleep(length) => {}
    }
    run.places.borrow().network.heal();
    run.journal.say("all faults are over");
    let healed = Instant::now();
    run.supervise()?;
    let served = load.next_write(RECOVERY_WITHIN).await.context("no recovery")?;
    let members = run.settle(&mut admin).await.context("no recovery")?;
    let agreed = healed.elapsed();

    let ((gap, gap_began), writes) = (load.longest_gap(), load.samples());
    let mut told = load.finish().await;
    let missing = run.read_everywhere(&members, &mut told).await?;
    let (findings, mut notes) = (told.history.check(), run.notes.take());
    notes.violations.extend([told.violations, missing.clone(), findings.violations.clone()].concat());
    Ok(Report {
        seed,
        nodes: FOUNDERS,
        seconds: run.journal.origin().elapsed().as_secs_f64(),
        operations: told.outcomes,
        faults: notes.faults,
        deeds: notes.deeds,
        aim: Aim::Members,
        endured_s: length.as_secs_f64(),
        packets: run.places.borrow().network.totals(),
        longest_without_a_write_ms: gap.as_millis() as u64,
        longest_began_s: gap_began.as_secs_f64(),
        without_service_s: without_service(&writes).as_secs_f64(),
        linearizable: findings.violations.is_empty(),
        keys_explained: findings.explained,
        keys_open: findings.open,
        ledger_entries: told.ledger.acknowledged.len(),
        ledger_problems: missing.len(),
        recovery_ms: Some(served.as_millis() as u64),
        agreement_ms: Some(agreed.as_millis() as u64),
        violations: notes.violations,
        ..Report::default()
    })
}

impl Run {
    fn supervise(&self) -> Result<()> {
        let failures = self.places.borrow_mut().supervise()?;
        self.notes.borrow_mut().violations.extend(failures);
        Ok(())
    }

    /// One fault at a time, for ever.
    async fn inject_faults(&self) -> Result<()> {
        let mut dice = Dice::new(self.seed, 2);
        for turn in 0.. {
            let victim = NodeId(dice.between(1, PLACES));
            let kind = ["kill -9", "cut off", "kill -9", "cut one way", "loss"][turn % 5];
            self.journal.say(&format!("{kind}: node {victim}"));
            self.notes.borrow_mut().count(kind);
            let is_hit = |from, to| from == victim || to == victim && kind != "cut one way";
            match kind {
                "kill -9" => self.places.borrow_mut().kill(victim)?,
                "loss" => self.places.borrow().network.change(is_hit, |policy| policy.loss = 300),
                _ => self.places.borrow().network.change(is_hit, |policy| policy.cut = true),
            }
            sleep(dice.time(PAUSE, 6 * PAUSE)).await;
            self.places.borrow().network.heal();
            self.supervise()?;
            sleep(dice.time(Duration::ZERO, 2 * PAUSE)).await;
        }
        Ok(())
    }

    /// The members by their places, if a node answers. A place that has a new member is made ready for it, so it does not
    /// matter whether a change was answered.
    async fn members(&self, admin: &mut Connection) -> Result<Option<BTreeMap<NodeId, Member>>> {
        let list = |channel, list| async { ClusterClient::new(channel).member_list(list).await };
        let Ok(listed) = admin.call(MemberListRequest { linearizable: true }, list).await else { return Ok(None) };
        let (mut places, mut members) = (self.places.borrow_mut(), BTreeMap::new());
        for member in listed.members {
            let found = places.all.iter_mut().find(|(_, place)| member.peer_ur_ls == [place.url.clone()]);
            let (&number, place) = found.with_context(|| format!("nobody has added {member:?}"))?;
            if place.member == Some(0) {
                place.member = Some(member.id);
            } else if place.member != Some(member.id) {
                places.prepare_for(number, member.id)?;
            }
            if let Some(other) = members.insert(number, member) {
                bail!("two members have the URL of {other:?}");
            }
        }
        Ok(Some(members))
    }

    /// For ever.
    async fn change_members(&self, admin: &mut Connection) -> Result<()> {
        let mut dice = Dice::new(self.seed, 3);
        loop {
            sleep(dice.time(PAUSE, 4 * PAUSE)).await;
            let Some(members) = self.members(admin).await? else { continue };
            let number = NodeId(dice.between(1, PLACES));
            let started = members.values().filter(|member| !member.name.is_empty()).count() as u64;
            let (deed, outcome) = match members.get(&number) {
                Some(_) if started <= FOUNDERS => continue,
                Some(member) => {
                    let remove = |channel, remove| async { ClusterClient::new(channel).member_remove(remove).await };
                    (REMOVED, admin.call(MemberRemoveRequest { id: member.id }, remove).await.map(drop))
                }
                None => {
                    let peer_ur_ls = vec![self.places.borrow().all[&number].url.clone()];
                    let add = |channel, add| async { ClusterClient::new(channel).member_add(add).await };
                    (ADDED, admin.call(MemberAddRequest { peer_ur_ls, is_learner: false }, add).await.map(drop))
                }
            };
            self.journal.say(&format!("{deed}: node {number}: {outcome:?}"));
            if outcome.is_ok() {
                self.notes.borrow_mut().deed(deed);
            }
        }
    }

    /// Waits until each member has started, and answers linearizable reads. Returns their places.
    async fn settle(&self, admin: &mut Connection) -> Result<Vec<NodeId>> {
        let end = Instant::now() + RECOVERY_WITHIN;
        loop {
            self.supervise()?;
            let members = self.members(admin).await?.unwrap_or_default();
            let mut are_well = !members.is_empty();
            for (number, member) in &members {
                are_well = are_well && !member.name.is_empty() && self.connect(*number).revision().await.is_ok();
            }
            if are_well {
                return Ok(members.into_keys().collect());
            }
            if Instant::now() > end {
                bail!("not all of these serve: {members:?}");
            }
            sleep(PAUSE).await;
        }
    }

    fn connect(&self, number: NodeId) -> Connection {
        Connection::new(&[self.places.borrow().all[&number].client], Dice::new(self.seed, 4), RECOVERY_WITHIN)
    }

    /// Adds what each member has at the end to the history. Returns what is wrong with their ledgers.
    async fn read_everywhere(&self, members: &[NodeId], told: &mut Told) -> Result<Vec<String>> {
        let now = || self.journal.origin().elapsed().as_nanos() as u64;
        let mut problems = Vec::new();
        for &number in members {
            let (mut connection, mut found) = (self.connect(number), BTreeMap::new());
            let (start, mut page) = (now(), with_prefix(""));
            // The client takes no larger reply.
            page.limit = 200;
            loop {
                let read = connection.range(page.clone()).await;
                let kvs = read.map_err(|failure| anyhow::anyhow!("node {number} cannot be read: {failure:?}"))?.kvs;
                let Some(last) = kvs.last() else { break };
                page.key = [&last.key[..], &[0]].concat().into();
                for kv in kvs {
                    let seen = Seen { revision: kv.mod_revision.cast_unsigned(), value: clients::number(&kv.value)? };
                    found.insert(String::from_utf8_lossy(&kv.key).into_owned(), seen);
                }
            }
            for key in told.history.keys() {
                let did = Did::Get { found: found.get(&key).copied() };
                told.history.push(&key, Record { did, start, end: Some(now()) });
            }
            let ledger =
                found.into_iter().filter(|(key, _)| key.starts_with(LEDGER)).map(|(key, seen)| (key, seen.value));
            problems.extend(told.ledger.check(&ledger.collect()).iter().map(|wrong| format!("node {number}: {wrong}")));
        }
        Ok(problems)
    }
}
