//! Carries out a schedule: faults and the administrator's deeds.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::{Result, bail};
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use raft_node::client::Client;
use tokio::time::{Instant, sleep, sleep_until};
use xtask_cluster::{Injection, Syncs, Tracer};

use crate::admin::{self, Admin};
use crate::arena::{Arena, Notes};
use crate::cluster::{Cluster, Stopped, Trouble};
use crate::disk::SmallDisk;
use crate::journal::{Journal, human};
use crate::monitor::{Monitor, RESTORED};
use crate::proxy::{Network, Policy};
use crate::schedule::{Effect, Event, Fault, Links, Schedule, Who};

/// How long to wait for a node to stop when all its syncs fail. It may have nothing to write.
const GIVE_UP: Duration = Duration::from_secs(15);
/// How long a node may take to stop after a sync has failed.
const TO_STOP: Duration = Duration::from_secs(2);

/// Runs all tracks of `schedule` to their end.
pub(crate) async fn run(arena: &mut Arena, schedule: &Schedule) -> Result<()> {
    let begin = Instant::now();
    let ids = arena.cluster.ids();
    let client = Client::new(admin::client_config(arena.cluster.client_config()))?;
    let (voters, seed) = (arena.founders(), arena.seed());
    let cluster = RefCell::new(&mut arena.cluster);
    let (monitor, journal) = (&arena.monitor, &arena.journal);
    let (mut network_notes, mut admin_notes) = (Notes::default(), Notes::default());
    let wire = Wire { network: &arena.network, monitor, journal, ids: &ids, notes: &mut network_notes };
    let small = arena.small.as_ref();
    let mut machines = Machines { cluster: &cluster, monitor, journal, small, ids: &ids, notes: &mut arena.notes };
    let admin = Admin {
        cluster: &cluster,
        monitor,
        journal,
        books: &mut arena.books,
        notes: &mut admin_notes,
        client,
        voters,
        dice: Dice::new(seed, 4),
        complaint: String::new(),
    };
    let (one, other, third) = tokio::join!(
        wire.run(&schedule.network, begin),
        machines.run(&schedule.processes, begin),
        admin.run(&schedule.deeds, begin, schedule.length)
    );
    arena.notes.add(network_notes);
    arena.notes.add(admin_notes);
    arena.notes.endured = begin.elapsed();
    one.and(other).and(third)
}

/// Cuts a follower off until it needs a snapshot. So even the shortest run restores a node that has clients.
pub(crate) async fn force_restore(arena: &Arena) -> Result<()> {
    let before = arena.monitor.counted(RESTORED);
    for lasts in [2, 4, 8, 16, 32].map(Duration::from_secs) {
        let cast = Cast::now(&arena.monitor, &arena.cluster.ids());
        let node = cast.node(Who::Follower(0));
        arena.journal.say(&format!("node {node} is cut off for {}, so that it needs a snapshot", human(lasts)));
        arena.network.change(|from, to| from == node || to == node, |policy| policy.cut = true);
        sleep(lasts).await;
        if let Err(error) = arena.cluster.client_of(cast.leader, lasts)?.snapshot(cast.leader, lasts).await {
            arena.journal.say(&format!("the log is not compacted: {error}"));
        }
        arena.network.heal();
        let healed = Instant::now();
        while healed.elapsed() < 2 * lasts {
            if arena.monitor.counted(RESTORED) > before {
                return Ok(());
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
    bail!("no follower that was cut off has taken over a snapshot")
}

/// The roles of the nodes at one moment.
struct Cast {
    leader: NodeId,
    others: Vec<NodeId>,
}

impl Cast {
    /// Only members have a role.
    fn now(monitor: &Monitor, ids: &[NodeId]) -> Cast {
        let members = monitor.members();
        let leader = monitor.leader().unwrap_or_else(|| members.first().copied().unwrap_or(ids[0]));
        Cast { leader, others: members.into_iter().filter(|id| *id != leader).collect() }
    }

    fn node(&self, who: Who) -> NodeId {
        match who {
            Who::Leader => self.leader,
            Who::Follower(n) => self.others.get(n % self.others.len().max(1)).copied().unwrap_or(self.leader),
        }
    }
}

/// Carries out the faults of the network.
struct Wire<'a> {
    network: &'a Network,
    monitor: &'a Monitor,
    journal: &'a Journal,
    ids: &'a [NodeId],
    notes: &'a mut Notes,
}

impl Wire<'_> {
    async fn run(self, events: &[Event], begin: Instant) -> Result<()> {
        for Event { at, lasts, fault } in events {
            let Fault::Network { links, effects } = fault else { continue };
            sleep_until(begin + *at).await;
            // Roles change; the fault stays where it is.
            let chosen: Vec<(NodeId, NodeId)> = self.directions(*links);
            self.journal.say(&format!("{fault}, for {} {}", human(*lasts), arrows(*links, &chosen)));
            let meant = |from, to| chosen.contains(&(from, to));
            self.network.change(meant, |policy| effects.iter().for_each(|effect| effect.apply(policy)));
            fault.kinds().iter().for_each(|kind| self.notes.count(kind));
            let flap = effects.iter().find_map(|effect| match effect {
                Effect::Flap(time) => Some(*time),
                _ => None,
            });
            match flap {
                Some(time) if !effects.contains(&Effect::Cut) => {
                    let end = begin + *at + *lasts;
                    while Instant::now() < end {
                        sleep(time).await;
                        self.network.change(meant, |policy: &mut Policy| policy.cut = !policy.cut);
                    }
                }
                _ => sleep(*lasts).await,
            }
            self.network.heal();
            self.journal.say("network: whole again");
        }
        Ok(())
    }

    fn directions(&self, links: Links) -> Vec<(NodeId, NodeId)> {
        // The roles are looked up once, because they may change meanwhile.
        let cast = Cast::now(self.monitor, self.ids);
        let pairs = self.ids.iter().flat_map(|&from| self.ids.iter().map(move |&to| (from, to)));
        pairs.filter(|&(from, to)| from != to && links.contains(from, to, |who| cast.node(who))).collect()
    }
}

fn arrows(links: Links, chosen: &[(NodeId, NodeId)]) -> String {
    if links == Links::All {
        return String::new();
    }
    let arrows: Vec<String> = chosen.iter().map(|(from, to)| format!("{from}->{to}")).collect();
    format!("({})", arrows.join(" "))
}

/// Carries out the faults of processes and disks.
struct Machines<'a, 'c> {
    cluster: &'a RefCell<&'c mut Cluster>,
    monitor: &'a Monitor,
    journal: &'a Journal,
    small: Option<&'a (NodeId, SmallDisk)>,
    ids: &'a [NodeId],
    notes: &'a mut Notes,
}

impl Machines<'_, '_> {
    async fn run(&mut self, events: &[Event], begin: Instant) -> Result<()> {
        for event in events {
            sleep_until(begin + event.at).await;
            self.look_after()?;
            if let Some(kind) = event.fault.kinds().iter().find(|kind| self.notes.skipped.contains_key(*kind)) {
                self.journal.say(&format!("skipped: {kind}"));
                continue;
            }
            if self.inflict(event).await? {
                event.fault.kinds().iter().for_each(|kind| self.notes.count(kind));
            }
            self.look_after()?;
        }
        Ok(())
    }

    /// Carries out a fault to its end. Returns whether that was possible.
    async fn inflict(&mut self, event: &Event) -> Result<bool> {
        let Event { lasts, fault, .. } = event;
        let announce = |machines: &Self, nodes: &[NodeId]| {
            let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
            machines.journal.say(&format!("{fault}, for {} (node {})", human(*lasts), nodes.join(", ")));
        };
        match fault {
            Fault::Kill(victims) => {
                let victims: Vec<NodeId> = victims.iter().map(|who| self.resolve(*who)).collect();
                announce(self, &victims);
                self.kill(&victims, *lasts).await?;
            }
            Fault::KillAll => {
                announce(self, self.ids);
                self.kill(self.ids, *lasts).await?;
            }
            Fault::CrashLoop(who, rounds) => {
                let node = self.resolve(*who);
                announce(self, &[node]);
                for (up, down) in rounds {
                    self.kill(&[node], *down).await?;
                    sleep(*up).await;
                }
            }
            Fault::Pause(who) => {
                let node = self.resolve(*who);
                announce(self, &[node]);
                self.cluster.borrow().pause(node)?;
                sleep(*lasts).await;
                self.cluster.borrow().resume(node)?;
                self.journal.say(&format!("SIGCONT: node {node}"));
            }
            Fault::SyncError(who, syncs) => {
                let node = self.resolve(*who);
                announce(self, &[node]);
                return self.fail_syncs(node, *syncs).await;
            }
            Fault::SyncDelay(who, delay) => {
                let node = self.resolve(*who);
                announce(self, &[node]);
                let Some(tracer) = self.trace(node, Syncs::Writer, Injection::Delay(*delay)) else { return Ok(false) };
                sleep(*lasts).await;
                drop(tracer);
                self.journal.say(&format!("node {node} syncs as before"));
            }
            Fault::DiskFull { restart } => {
                let Some((node, disk)) = self.small else { return Ok(false) };
                announce(self, &[*node]);
                self.fill(*node, disk, *lasts, *restart).await?;
            }
            Fault::Network { .. } => return Ok(false),
        }
        Ok(true)
    }

    async fn kill(&mut self, victims: &[NodeId], down: Duration) -> Result<()> {
        victims.iter().try_for_each(|id| self.cluster.borrow_mut().kill(*id))?;
        sleep(down).await;
        victims.iter().try_for_each(|id| self.cluster.borrow_mut().start(*id))?;
        if victims.len() > 1 || down > Duration::from_millis(500) {
            let victims: Vec<String> = victims.iter().map(NodeId::to_string).collect();
            self.journal.say(&format!("started: node {}", victims.join(", ")));
        }
        Ok(())
    }

    /// Attaches strace, if the node is there: it may have refused to start on a disk that failed before.
    fn trace(&self, node: NodeId, syncs: Syncs, injection: Injection) -> Option<Tracer> {
        match self.cluster.borrow().trace(node, syncs, injection) {
            Ok(tracer) => Some(tracer),
            Err(error) => {
                self.journal.say(&format!("not done: {error:#}"));
                None
            }
        }
    }

    /// Makes syncs of a node fail until it has stopped, or for up to [`GIVE_UP`]. Returns whether one has failed.
    async fn fail_syncs(&mut self, node: NodeId, syncs: Syncs) -> Result<bool> {
        self.cluster.borrow_mut().may_stop(node, Trouble::Sync)?;
        let process = self.cluster.borrow().pid(node);
        let Some(tracer) = self.trace(node, syncs, Injection::Error) else { return Ok(false) };
        let begin = Instant::now();
        while begin.elapsed() < GIVE_UP {
            sleep(Duration::from_millis(50)).await;
            if self.look_after()?.contains(&node) {
                return Ok(true);
            }
        }
        let failed = tracer.injected()?;
        drop(tracer);
        // A sync may have failed just before strace was detached.
        sleep(TO_STOP).await;
        if self.look_after()?.contains(&node) {
            return Ok(true);
        }
        // Not if the traced process was killed meanwhile, perhaps by the administrator. And only the log counts:
        // RocksDB may repeat other syncs.
        if failed && syncs == Syncs::Writer && process.is_some() && self.cluster.borrow().pid(node) == process {
            self.notes.violations.push(format!("node {node} goes on although a sync of its log has failed"));
        }
        self.journal.say(&format!("node {node} had {}", if failed { "a sync that failed" } else { "nothing to sync" }));
        Ok(failed)
    }

    async fn fill(&mut self, node: NodeId, disk: &SmallDisk, lasts: Duration, restart: bool) -> Result<()> {
        self.cluster.borrow_mut().set_trouble(node, Some(Trouble::Space))?;
        let used = disk.fill()?;
        self.journal.say(&format!("node {node}: no space after {used} bytes"));
        sleep(lasts / 2).await;
        let died = self.cluster.borrow_mut().reap()?;
        for stopped in &died {
            self.judge(stopped);
            if stopped.id != node && !self.cluster.borrow().is_up(stopped.id) {
                self.cluster.borrow_mut().start(stopped.id)?;
            }
        }
        if restart || !died.is_empty() {
            // It may refuse to start, or soon stop again, if it says why.
            self.cluster.borrow_mut().kill(node)?;
            self.cluster.borrow_mut().start(node)?;
        }
        sleep(lasts / 2).await;
        disk.free()?;
        self.cluster.borrow_mut().set_trouble(node, None)?;
        self.journal.say(&format!("node {node}: there is space again"));
        Ok(())
    }

    /// Restarts nodes that have stopped by themselves. Returns their ids.
    fn look_after(&mut self) -> Result<Vec<NodeId>> {
        let stopped = self.cluster.borrow_mut().reap()?;
        for one in &stopped {
            self.judge(one);
            if !self.cluster.borrow().is_up(one.id) {
                self.cluster.borrow_mut().start(one.id)?;
            }
        }
        Ok(stopped.iter().map(|one| one.id).collect())
    }

    fn judge(&mut self, stopped: &Stopped) {
        self.journal.say(&stopped.to_string());
        if !stopped.is_excused() {
            self.notes.violations.push(stopped.to_string());
        }
    }

    fn resolve(&self, who: Who) -> NodeId {
        Cast::now(self.monitor, self.ids).node(who)
    }
}
