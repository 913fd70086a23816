//! The single steps of the operator, and what the operator waits for.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures_util::future::join_all;
use raft_node_etcd_proto::etcdserverpb::cluster_client::ClusterClient;
use raft_node_etcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use raft_node_etcd_proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest, MoveLeaderRequest, StatusRequest};
use tokio::time::sleep;

use super::machines::{FOUNDERS, Machine, Start};
use super::{POLL, Run};
use crate::arena::RECOVERY_WITHIN;

/// What the operator asks a cluster to do with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Add,
    AddLearner,
    Remove,
}

/// Runs a tool. If that fails, the error has what it has printed.
pub(super) async fn execute(mut command: Command) -> Result<()> {
    let shown = format!("{command:?}");
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    ensure!(output.status.success(), "{shown} has failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

impl Run {
    fn step(&self, kind: &str, details: &str) {
        self.say(&format!("  {kind}: {details}"));
        self.notes.borrow_mut().deed(kind);
    }

    /// Starts the nodes that do not run.
    pub(super) fn start(&self, machines: &[Machine], how: &Start) -> Result<()> {
        for &machine in machines.iter().filter(|machine| self.process(**machine).is_none()) {
            let directory = self.judge.borrow().in_use[&machine];
            let kind = match how {
                Start::Unit => "start",
                Start::Force => "start with --force-new-cluster",
                Start::FlagLeft => "start with the flag left in the unit",
                Start::Join(_) => "start to join",
            };
            self.step(kind, &format!("node {machine} with data-{directory}"));
            self.judge.borrow_mut().started(machine, how, Instant::now());
            self.machines.borrow_mut().start(machine, directory, how)?;
        }
        Ok(())
    }

    /// Kills the nodes that run.
    pub(super) fn stop(&self, machines: &[Machine]) -> Result<()> {
        for &machine in machines.iter().filter(|machine| self.process(**machine).is_some()) {
            self.step("stop", &format!("node {machine}"));
            if let Some(exit) = self.machines.borrow_mut().kill(machine)? {
                self.exited(machine, &exit);
            }
            self.judge.borrow_mut().at_mut(machine).process = None;
        }
        Ok(())
    }

    /// Stops the nodes, and deletes their directories.
    pub(super) fn empty(&self, machines: &[Machine]) -> Result<()> {
        self.stop(machines)?;
        for &machine in machines {
            let mut judge = self.judge.borrow_mut();
            let path = self.machines.borrow().data(judge.in_use[&machine]);
            self.step("empty", &format!("node {machine} loses data-{}", judge.in_use[&machine]));
            if path.exists() {
                fs::remove_dir_all(path)?;
            }
            judge.at_mut(machine).is_deleted = true;
            judge.replace(machine);
        }
        Ok(())
    }

    /// The data directory that the machine uses.
    pub(super) fn data(&self, machine: Machine) -> PathBuf {
        self.machines.borrow().data(self.judge.borrow().in_use[&machine])
    }

    /// Gives the stopped machine `to` a copy of the directory of the stopped machine `from`.
    pub(super) async fn copy(&self, from: Machine, to: Machine) -> Result<()> {
        let directory = self.judge.borrow_mut().copy(from, to);
        self.step("copy", &format!("the directory of node {from} into data-{directory} of node {to}"));
        let mut command = Command::new("cp");
        command.arg("-a").args([self.data(from), self.data(to)]);
        execute(command).await
    }

    /// Lets an empty founder that waits for the others begin a cluster without them.
    pub(super) async fn ask_for_cluster(&self, machine: Machine) -> Result<()> {
        let identity = self.data(machine).join("member/identity");
        ensure!(wait(RECOVERY_WITHIN, || identity.exists()).await, "node {machine} does not start");
        self.step("ask for a cluster", &format!("node {machine}"));
        self.judge.borrow_mut().at_mut(machine).is_asked = true;
        let command = self.machines.borrow().new_cluster(self.judge.borrow().in_use[&machine]);
        execute(command).await
    }

    /// Saves a snapshot, which later restores use.
    pub(super) async fn save(&self, machine: Machine) -> Result<()> {
        let snapshot = format!("snapshot-{}.db", self.keys.get());
        self.step("save", &format!("{snapshot} from node {machine}"));
        let command = self.machines.borrow().save(machine, &snapshot)?;
        execute(command).await?;
        self.snapshot.replace(snapshot);
        let mut judge = self.judge.borrow_mut();
        judge.saved = judge.at(machine).cluster;
        Ok(())
    }

    /// Stops the founders, moves their directories aside, and restores the last snapshot on each.
    pub(super) async fn restore(&self, machines: &[Machine]) -> Result<()> {
        self.restore_among(machines, &FOUNDERS).await
    }

    /// The same, for a cluster that begins with these `founders`.
    pub(super) async fn restore_among(&self, machines: &[Machine], founders: &[Machine]) -> Result<()> {
        self.stop(machines)?;
        for &machine in machines {
            let snapshot = self.snapshot.borrow().clone();
            let directory = self.judge.borrow_mut().replace(machine);
            let saved = self.judge.borrow().saved;
            self.judge.borrow_mut().at_mut(machine).is_restored = true;
            self.judge.borrow_mut().at_mut(machine).restored_from = saved;
            self.step("restore", &format!("{snapshot} into data-{directory} of node {machine}, among {founders:?}"));
            let command = self.machines.borrow().restore(machine, directory, &snapshot, founders)?;
            execute(command).await?;
        }
        Ok(())
    }

    /// Has the cluster of the node `via` add or remove a member, until it lists the result. Returns the members then.
    pub(super) async fn change(&self, via: Machine, machine: Machine, change: Change) -> Result<Vec<Machine>> {
        let is_added = change != Change::Remove;
        let mut connection = self.connect(via);
        let end = Instant::now() + RECOVERY_WITHIN;
        while Instant::now() < end && self.process(via).is_some() {
            let Some(members) = self.members(&mut connection).await else { continue };
            if members.contains_key(&machine) == is_added {
                return Ok(members.into_keys().collect());
            }
            self.step(if is_added { "add" } else { "remove" }, &format!("node {machine}, through node {via}"));
            self.judge.borrow_mut().changing(via, machine, is_added);
            let outcome = if let Some(&id) = members.get(&machine) {
                let remove = |channel, remove| async { ClusterClient::new(channel).member_remove(remove).await };
                connection.call(MemberRemoveRequest { id }, remove).await.map(drop)
            } else {
                let peer_ur_ls = vec![self.machines.borrow().peer_urls[&machine].clone()];
                let add = |channel, add| async { ClusterClient::new(channel).member_add(add).await };
                connection
                    .call(MemberAddRequest { peer_ur_ls, is_learner: change == Change::AddLearner }, add)
                    .await
                    .map(drop)
            };
            if let Err(failure) = outcome {
                self.say(&format!("    the change has failed: {failure:?}"));
                sleep(10 * POLL).await;
            }
        }
        bail!("node {via} does not change the member at node {machine}")
    }

    pub(super) async fn remove(&self, via: Machine, machine: Machine) -> Result<()> {
        self.change(via, machine, Change::Remove).await.map(drop)
    }

    /// Makes new voters of the machines. Their present directories are moved aside, and their present members removed.
    pub(super) async fn add(&self, via: Machine, machines: &[Machine]) -> Result<()> {
        self.stop(machines)?;
        for &machine in machines {
            self.remove(via, machine).await?;
        }
        for &machine in machines {
            self.judge.borrow_mut().replace(machine);
            let members = self.change(via, machine, Change::Add).await?;
            self.start(&[machine], &Start::Join(members))?;
        }
        self.expect_service(machines).await?;
        let end = Instant::now() + RECOVERY_WITHIN;
        for &machine in machines {
            let mut connection = self.connect(machine);
            let status = |channel, status| async { MaintenanceClient::new(channel).status(status).await };
            while !connection.call(StatusRequest {}, status).await.is_ok_and(|status| !status.is_learner) {
                ensure!(Instant::now() < end && self.process(machine).is_some(), "node {machine} gets no vote");
                sleep(POLL).await;
            }
        }
        // Later writes are committed after the change.
        self.expect_service(machines).await
    }

    /// Asks each of `members` to hand leadership over. Only the leader can, and nothing depends on the outcome.
    pub(super) async fn move_leader(&self, members: &[Machine], to: Machine) {
        self.step("move leader", &format!("to node {to}"));
        let listed = self.members(&mut self.connect(to)).await;
        let Some(&target_id) = listed.as_ref().and_then(|listed| listed.get(&to)) else { return };
        for &member in members {
            let send = |channel, request| async { MaintenanceClient::new(channel).move_leader(request).await };
            let _ = self.connect(member).call(MoveLeaderRequest { target_id }, send).await;
        }
    }

    /// How often the machine's process has written and read. `None` if it does not run.
    pub(super) fn readings(&self, machine: Machine) -> Option<u64> {
        self.judge.borrow().at(machine).process.as_ref().map(|process| process.readings)
    }

    /// Waits until each node has ended, or has acknowledged a write that began after this call. Returns the nodes that
    /// have acknowledged one within `limit`.
    pub(super) async fn serving(&self, machines: &[Machine], limit: Duration) -> Vec<Machine> {
        let serves = async |&machine: &Machine| {
            let before = self.readings(machine)?;
            // The write of the next reading may have begun already.
            let has_served = || self.readings(machine) >= Some(before + 2);
            wait(limit, || has_served() || self.process(machine).is_none()).await;
            has_served().then_some(machine)
        };
        join_all(machines.iter().map(serves)).await.into_iter().flatten().collect()
    }

    pub(super) async fn expect_service(&self, machines: &[Machine]) -> Result<()> {
        let serving = self.serving(machines, RECOVERY_WITHIN).await;
        ensure!(serving == machines, "of the nodes {machines:?}, only {serving:?} serve");
        Ok(())
    }

    pub(super) async fn expect_exit(&self, machines: &[Machine]) -> Result<()> {
        let have_ended = wait(RECOVERY_WITHIN, || machines.iter().all(|it| self.process(*it).is_none())).await;
        ensure!(have_ended, "not all of the nodes {machines:?} end");
        Ok(())
    }
}

/// Returns whether the condition has come true within `limit`.
async fn wait(limit: Duration, condition: impl Fn() -> bool) -> bool {
    let end = Instant::now() + limit;
    while !condition() && Instant::now() < end {
        sleep(POLL).await;
    }
    condition()
}
