//! A cluster with its faults, its load and its monitor; and the checks at the end.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use raft_node::Consistency;
use raft_node::client::{Client, ClientConfig};
use xtask_cluster::Tracer;

use crate::admin::{self, Admin, Books};
use crate::clients::{self, LEDGER, Load, Shape, TALLY, Told};
use crate::cluster::{Cluster, Stopped};
use crate::disk::SmallDisk;
use crate::etcd;
use crate::history::{Findings, History, Ledger};
use crate::journal::{Journal, human};
use crate::monitor::{MADE, Monitor, REJECTED, RESTORED, SENT};
use crate::proxy::Network;
use crate::report::{Aim, Report, without_service};

/// Time limit for the cluster to elect a leader, serve and converge when all faults are over. Usually it takes a second
/// or two, on a busy machine longer.
pub(crate) const RECOVERY_WITHIN: Duration = Duration::from_mins(1);
/// How long clients go on after the cluster has recovered.
const AFTERGLOW: Duration = Duration::from_secs(2);
/// Keys in one request when the contents of nodes are compared.
const PAGE: u32 = 5000;

/// Settings of an [`Arena`].
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) seed: u64,
    /// Number of nodes with which the cluster begins.
    pub(crate) nodes: u64,
    /// Whether there is one more node, which waits to be added.
    pub(crate) spare: bool,
    /// Whether the nodes keep history and serve the etcd API, and clients use it.
    pub(crate) etcd: bool,
    /// Whether only TCP passes between the nodes.
    pub(crate) tcp: bool,
    /// The size of each node's disk in bytes, if all are to be small. The values that fill them are not watched.
    pub(crate) disk_bytes: Option<u64>,
    /// What the run is for. This decides how much must have happened in it.
    pub(crate) aim: Aim,
    /// Folder for everything; must not exist.
    pub(crate) dir: PathBuf,
    /// The `raft-node` program.
    pub(crate) program: PathBuf,
    /// Optional sections for every node's configuration file.
    pub(crate) more: String,
    pub(crate) shape: Shape,
}

/// A running cluster, with everything that loads, watches and breaks it.
///
/// Fields are dropped in this order: processes before the network and the disk that they use.
pub(crate) struct Arena {
    pub(crate) load: Load,
    etcd: Option<etcd::Clients>,
    pub(crate) monitor: Monitor,
    pub(crate) cluster: Cluster,
    pub(crate) network: Network,
    /// The node whose disk can be filled.
    pub(crate) small: Option<(NodeId, SmallDisk)>,
    /// The disks of the other nodes, if [all are small](Options::disk_bytes).
    pub(crate) further_disks: Vec<SmallDisk>,
    pub(crate) journal: Journal,
    pub(crate) notes: Notes,
    /// Operations other than those of the load, which are checked, too.
    pub(crate) extra: History,
    /// What the administrator remembers from deed to deed.
    pub(crate) books: Books,
    options: Options,
}

/// What is recorded for the report.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    /// Number of faults by kind.
    pub(crate) faults: BTreeMap<String, u64>,
    /// Number of the administrator's deeds, by kind.
    pub(crate) deeds: BTreeMap<String, u64>,
    /// How long the schedule took.
    pub(crate) endured: Duration,
    /// Kinds of faults that are not possible on this machine, and why.
    pub(crate) skipped: BTreeMap<String, String>,
    pub(crate) violations: Vec<String>,
    /// Results of measurements.
    pub(crate) figures: Vec<String>,
}

impl Arena {
    /// Starts everything, and returns when the cluster serves.
    pub(crate) async fn start(options: Options, journal: Journal) -> Result<Arena> {
        let addresses = xtask_cluster::free_addresses(options.nodes + u64::from(options.spare))?;
        let by_id = addresses.iter().map(|(&id, &address)| (NodeId(id), address)).collect();
        let network = if options.tcp { Network::over_tcp(&by_id) } else { Network::start(&by_id, options.seed) }?;
        let Options { dir, program, nodes, more, .. } = &options;
        let mut cluster = Cluster::prepare(dir, program, addresses, *nodes, &network, more, options.etcd)?;
        let mut notes = Notes::default();
        let last = NodeId(options.nodes);
        let small = match SmallDisk::mount(&cluster.data_dir(last)) {
            Ok(disk) => Some((last, disk)),
            Err(error) => {
                notes.skip(&journal, "full disk", &format!("{error:#}"));
                None
            }
        };
        let mut further_disks = Vec::new();
        if let Some(((_, disk), bytes)) = small.as_ref().zip(options.disk_bytes) {
            for id in (1..options.nodes).map(NodeId) {
                further_disks.push(SmallDisk::mount(&cluster.data_dir(id))?);
            }
            further_disks.iter().chain([disk]).try_for_each(|disk| disk.resize(bytes))?;
        }
        if let Err(why) = Tracer::check(dir).map_err(|error| format!("{error:#}")) {
            notes.skip(&journal, "fsync error", &why);
            notes.skip(&journal, "fsync delay", &why);
        }
        cluster.start_all()?;
        let monitor = Monitor::start(&cluster)?;
        monitor.expect((1..=options.nodes).map(NodeId));
        let leader = match monitor.agreement(RECOVERY_WITHIN).await {
            Ok(leader) => leader,
            Err(error) => {
                for stopped in cluster.reap()? {
                    journal.say(&stopped.to_string());
                }
                return Err(error.context("the cluster does not come up"));
            }
        };
        journal.say(&format!("{} nodes are up, node {leader} leads", options.nodes));
        let (addresses, origin) = (cluster.etcd_addresses(), journal.origin());
        let load = Load::start(Some(&cluster.client_config()), &addresses, origin, options.seed, options.shape)?;
        load.next_write(RECOVERY_WITHIN).await?;
        let etcd = if options.etcd && options.disk_bytes.is_none() {
            Some(etcd::Clients::start(addresses, origin, options.seed).await?)
        } else {
            None
        };
        let (extra, books) = (History::default(), Books::default());
        Ok(Arena { load, etcd, monitor, cluster, network, small, further_disks, journal, notes, extra, books, options })
    }

    /// Number of nodes with which the cluster began. It is to have as many voters.
    pub(crate) fn founders(&self) -> usize {
        self.options.nodes as usize
    }

    /// The seed of this run's random numbers.
    pub(crate) fn seed(&self) -> u64 {
        self.options.seed
    }

    /// Restarts nodes that have stopped by themselves. It is a violation if the faults have given one no reason to.
    pub(crate) fn restart_stopped(&mut self) -> Result<Vec<Stopped>> {
        let stopped = self.cluster.reap()?;
        for one in &stopped {
            self.journal.say(&one.to_string());
            if !one.is_excused() {
                self.notes.violations.push(one.to_string());
            }
            self.cluster.start(one.id)?;
        }
        Ok(stopped)
    }

    /// Ends all faults, waits for the recovery, and checks clients and nodes. Any failure on the way is a violation, so
    /// that there is always a report.
    pub(crate) async fn finish(mut self) -> Report {
        let (recovered, agreed) = match self.recover().await {
            Ok((recovered, agreed)) => (Some(recovered), Some(agreed)),
            Err(error) => {
                self.notes.violations.push(format!("no recovery: {error:#}"));
                (None, None)
            }
        };
        let (longest_gap, gap_began) = self.load.longest_gap();
        let writes = self.load.samples();
        let Told { mut history, ledger, tallies, repeated, outcomes, through_etcd, violations } =
            self.load.finish().await;
        history.merge(self.extra);
        let etcd = match self.etcd {
            Some(clients) => Some(clients.finish(&history, through_etcd, &mut self.notes.violations).await),
            None => None,
        };
        self.journal.say("the clients have stopped; comparing");
        self.notes.violations.extend(violations);
        let (config, origin) = (self.cluster.client_config(), self.journal.origin());
        self.notes.violations.extend(read_again(config, origin, &mut history).await);
        // Answers from before the last write do not count.
        self.monitor.forget();
        let contents = match self.monitor.convergence(RECOVERY_WITHIN).await {
            Ok(index) => {
                self.journal.say(&format!("all nodes have applied up to {index}"));
                contents(&self.cluster).await
            }
            Err(error) => Err(error),
        };
        let lost = match contents {
            Ok(contents) => {
                self.notes.violations.extend(differences(&contents));
                let missing = ledger_problems(&ledger, &contents);
                self.notes.violations.extend(missing.iter().cloned());
                let miscounted = on_each(&contents, TALLY, |found| tallies.check(found));
                self.notes.violations.extend(miscounted);
                missing.len()
            }
            Err(error) => {
                self.notes.violations.push(format!("{error:#}"));
                0
            }
        };
        self.notes.violations.extend(self.monitor.violations());
        match self.cluster.reap() {
            Ok(stopped) => self.notes.violations.extend(stopped.iter().map(|one| format!("at the end: {one}"))),
            Err(error) => self.notes.violations.push(format!("at the end: {error:#}")),
        }
        let all = (1..=self.options.nodes + u64::from(self.options.spare)).map(NodeId);
        self.notes.violations.extend(panics(all, |id| self.cluster.log(id)));
        let findings = history.check();
        self.notes.violations.extend(findings.violations.iter().cloned());
        if !self.notes.violations.is_empty()
            && let Err(error) = save_evidence(&self.options.dir, self.small.as_ref(), &history, &findings)
        {
            self.notes.violations.push(format!("the evidence is not complete: {error:#}"));
        }
        Report {
            seed: self.options.seed,
            nodes: self.options.nodes,
            seconds: self.journal.origin().elapsed().as_secs_f64(),
            operations: outcomes,
            faults: self.notes.faults,
            deeds: self.notes.deeds,
            aim: self.options.aim,
            endured_s: self.notes.endured.as_secs_f64(),
            compactions: self.monitor.counted(MADE),
            snapshots_sent: self.monitor.counted(SENT),
            snapshots_restored: self.monitor.counted(RESTORED),
            connections_refused: self.monitor.counted(REJECTED),
            increments: tallies.total(),
            counters: tallies.count(),
            repeated,
            etcd,
            skipped: self.notes.skipped,
            packets: self.network.totals(),
            elections: self.monitor.elections(),
            last_term: self.monitor.term(),
            longest_without_a_write_ms: longest_gap.as_millis() as u64,
            longest_began_s: gap_began.as_secs_f64(),
            without_service_s: without_service(&writes).as_secs_f64(),
            linearizable: findings.violations.is_empty(),
            keys_explained: findings.explained,
            keys_open: findings.open,
            ledger_entries: ledger.acknowledged.len(),
            ledger_problems: lost,
            recovery_ms: recovered.map(|time| time.as_millis() as u64),
            agreement_ms: agreed.map(|time| time.as_millis() as u64),
            figures: self.notes.figures,
            violations: self.notes.violations,
        }
    }

    /// Ends all faults. Returns how long it took until a write was acknowledged, and until all nodes followed one
    /// leader.
    async fn recover(&mut self) -> Result<(Duration, Duration)> {
        self.network.heal();
        if let Some((_, disk)) = &self.small {
            disk.free()?;
        }
        self.cluster.resume_all()?;
        for id in self.cluster.ids() {
            self.cluster.set_trouble(id, None)?;
        }
        self.restart_stopped()?;
        self.cluster.start_all()?;
        self.journal.say("all faults are over");
        let healed = Instant::now();
        if let Some(etcd) = &self.etcd {
            etcd.healed();
        }
        self.monitor.forget();
        let served = self.load.next_write(RECOVERY_WITHIN).await?;
        if self.options.spare {
            self.restore_members().await?;
        }
        let leader = loop {
            match self.monitor.agreement(Duration::from_millis(500)).await {
                Ok(leader) => break leader,
                Err(error) if healed.elapsed() > RECOVERY_WITHIN => return Err(error),
                // A disk that failed may stop a node only now.
                Err(_) => drop(self.restart_stopped()?),
            }
        };
        let agreed = healed.elapsed();
        self.journal.say(&format!(
            "recovered: the first write after {}, all nodes follow node {leader} after {}",
            human(served),
            human(agreed)
        ));
        tokio::time::sleep(AFTERGLOW).await;
        if let Some(etcd) = &self.etcd {
            etcd.linger().await;
            self.journal.say("the clients of the etcd API wind down");
        }
        Ok((served, agreed))
    }

    /// Restores the number of voters, with any of the nodes; checks that leadership can be transferred; and removes the
    /// nodes that are no members.
    async fn restore_members(&mut self) -> Result<()> {
        let client = Client::new(admin::client_config(self.cluster.client_config()))?;
        // The faults are over, so these deeds do not count for the report.
        let mut notes = Notes::default();
        let (voters, seed, cluster) = (self.founders(), self.seed(), RefCell::new(&mut self.cluster));
        let mut admin = Admin {
            cluster: &cluster,
            monitor: &self.monitor,
            journal: &self.journal,
            books: &mut self.books,
            notes: &mut notes,
            client,
            voters,
            dice: Dice::new(seed, 5),
            complaint: String::new(),
        };
        let mended = admin.mend(RECOVERY_WITHIN).await;
        let moved = admin.transfer(None, RECOVERY_WITHIN).await;
        self.notes.violations.append(&mut notes.violations);
        mended.and(moved)?;
        let members = self.monitor.members();
        for id in self.cluster.ids().into_iter().filter(|id| !members.contains(id)) {
            self.journal.say(&format!("node {id} is no member, and goes"));
            self.cluster.dismiss(id)?;
        }
        self.monitor.expect(members);
        Ok(())
    }
}

impl Notes {
    /// Counts a fault that was carried out.
    pub(crate) fn count(&mut self, kind: &str) {
        *self.faults.entry(kind.to_owned()).or_default() += 1;
    }

    /// Counts what the administrator did.
    pub(crate) fn deed(&mut self, kind: &str) {
        *self.deeds.entry(kind.to_owned()).or_default() += 1;
    }

    /// Adds the notes of a task that ran at the same time.
    pub(crate) fn add(&mut self, mut other: Notes) {
        self.faults.append(&mut other.faults);
        self.deeds.append(&mut other.deeds);
        self.skipped.append(&mut other.skipped);
        self.violations.append(&mut other.violations);
        self.figures.append(&mut other.figures);
    }

    /// Notes a kind of fault that is not possible on this machine.
    pub(crate) fn skip(&mut self, journal: &Journal, kind: &str, why: &str) {
        journal.say(&format!("skipped in this run: {kind} ({why})"));
        self.skipped.insert(kind.to_owned(), why.to_owned());
    }
}

/// Reads every key of the history once more, when all is over. Returns the reads that failed.
async fn read_again(config: ClientConfig, origin: Instant, history: &mut History) -> Vec<String> {
    let client = match Client::new(config) {
        Ok(client) => client,
        Err(error) => return vec![format!("nothing can be read at the end: {error}")],
    };
    let mut problems = Vec::new();
    for key in history.keys() {
        match clients::read(&client, origin, &key).await {
            Ok(record) => history.push(&key, record),
            Err(error) => problems.push(format!("{key} cannot be read at the end: {error:#}")),
        }
    }
    problems
}

/// What is wrong with the ledger, on any node.
fn ledger_problems(ledger: &Ledger, contents: &BTreeMap<NodeId, Content>) -> Vec<String> {
    on_each(contents, LEDGER, |found| ledger.check(found))
}

/// What is wrong with the keys that begin with `prefix`, on any node.
fn on_each(
    contents: &BTreeMap<NodeId, Content>,
    prefix: &str,
    check: impl Fn(&BTreeMap<String, u64>) -> Vec<String>,
) -> Vec<String> {
    let mut problems = Vec::new();
    for (id, content) in contents {
        let entries = content.iter().filter(|(key, _)| key.starts_with(prefix));
        let entries = entries.map(|(key, (_, value))| (key.clone(), *value)).collect();
        problems.extend(check(&entries).iter().map(|wrong| format!("node {id}: {wrong}")));
    }
    problems
}

/// Saves into `dir`, beside the logs, what would be lost otherwise: the histories with violations, and what is on the
/// small disk.
pub(crate) fn save_evidence(
    dir: &Path,
    small: Option<&(NodeId, SmallDisk)>,
    history: &History,
    findings: &Findings,
) -> Result<()> {
    for key in history.keys() {
        if findings.violations.iter().any(|violation| violation.starts_with(&key)) {
            fs::write(dir.join(format!("{key}.history")), history.show(&key))?;
        }
    }
    match small {
        Some((id, disk)) => disk.save(&dir.join(format!("node-{id}.data.saved"))),
        None => Ok(()),
    }
}

/// Panics in the logs of the nodes.
pub(crate) fn panics(ids: impl Iterator<Item = NodeId>, log_of: impl Fn(NodeId) -> Result<String>) -> Vec<String> {
    let mut found = Vec::new();
    for id in ids {
        match log_of(id) {
            Ok(log) => {
                let lines = log.lines().filter(|line| line.contains("panicked at") || line.contains("stack backtrace"));
                found.extend(lines.map(|line| format!("node {id}: {line}")));
            }
            Err(error) => found.push(format!("the log of node {id} cannot be read: {error:#}")),
        }
    }
    found
}

/// Revision and value of each key.
type Content = BTreeMap<String, (u64, u64)>;

/// Reads everything that each node has.
async fn contents(cluster: &Cluster) -> Result<BTreeMap<NodeId, Content>> {
    let mut contents = BTreeMap::new();
    for id in cluster.ids() {
        let client = cluster.client_of(id, RECOVERY_WITHIN)?;
        let (mut content, mut start) = (Content::new(), Vec::new());
        loop {
            let page =
                client.scan(&start, None, PAGE, Consistency::Stale).await.with_context(|| format!("node {id}"))?;
            let Some(last) = page.items.last() else { break };
            start = [&last.key[..], &[0]].concat();
            for item in &page.items {
                let key = String::from_utf8_lossy(&item.key).into_owned();
                let value = clients::number(&item.value).with_context(|| format!("{key} of node {id}"))?;
                content.insert(key, (item.revision, value));
            }
            if !page.more {
                break;
            }
        }
        if client.nodes() != [id] {
            bail!("the answer may be another node's");
        }
        contents.insert(id, content);
    }
    Ok(contents)
}

/// Describes the keys that differ between nodes, at most 20.
fn differences(contents: &BTreeMap<NodeId, Content>) -> Vec<String> {
    let mut problems = Vec::new();
    let Some((first, expected)) = contents.first_key_value() else { return problems };
    for (id, content) in contents {
        for key in expected.keys().chain(content.keys()) {
            if expected.get(key) != content.get(key) {
                let [here, there] = [content, expected].map(|content| content.get(key));
                problems.push(format!("{key}: node {id} has {here:?}, node {first} has {there:?}"));
            }
        }
    }
    problems.truncate(20);
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_differ_are_noticed() {
        let content =
            |revision, value| -> Content { [("a".to_owned(), (1, 1)), ("b".to_owned(), (revision, value))].into() };
        let of = |other| BTreeMap::from([(NodeId(1), content(5, 7)), (NodeId(2), other)]);
        assert_eq!(differences(&of(content(5, 7))), [] as [String; 0]);
        assert_ne!(differences(&of(content(6, 7))), [] as [String; 0]);
        assert_ne!(differences(&of(content(5, 8))), [] as [String; 0]);
        assert_ne!(differences(&of(Content::new())), [] as [String; 0]);
        assert_ne!(
            differences(&BTreeMap::from([(NodeId(1), Content::new()), (NodeId(2), content(5, 7))])),
            [] as [String; 0]
        );
    }
}
