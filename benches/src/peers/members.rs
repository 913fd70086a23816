//! The processes of an etcd cluster.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use xtask_cluster::{Cluster, free_tcp_address};

use crate::network::Network;

/// Largest size of etcd's database in bytes, with all earlier versions of values. etcd's default of 2 GB only guards
/// against accidents.
pub(crate) const QUOTA: u64 = 64 << 30;

/// All processes of the cluster. They are killed when this is dropped.
pub(crate) struct Members {
    /// Where each member listens for the others, and for clients.
    addresses: Vec<(SocketAddr, SocketAddr)>,
    network: Network,
    processes: Cluster,
}

impl Members {
    /// Starts `count` members with an empty state. Data and logs go into `dir`, which must be empty or absent.
    ///
    /// All settings but [`QUOTA`] and `more` are etcd's defaults: each write is synced by a majority.
    pub(crate) fn start(program: &Path, dir: &Path, count: usize, network: Network, more: &[&str]) -> Result<Self> {
        let processes = Cluster::unconfigured(dir, program)?;
        ensure!(fs::read_dir(dir)?.next().is_none(), "{} is not empty", dir.display());
        let pair = |_| Ok((network.listen(free_tcp_address()?), free_tcp_address()?));
        let addresses = (0..count).map(pair).collect::<Result<_>>()?;
        let mut members = Members { addresses, network, processes };
        members.restart(more)?;
        Ok(members)
    }

    /// Kills all members, and starts them with their data and with `more` flags.
    pub(crate) fn restart(&mut self, more: &[&str]) -> Result<()> {
        self.ids().try_for_each(|id| self.kill_member(id))?;
        self.ids().try_for_each(|id| self.spawn(id, more))
    }

    /// Kills the member `id`, counted from 1. [`check`](Self::check) fails until it is started again.
    pub(crate) fn kill_member(&mut self, id: usize) -> Result<()> {
        self.processes.kill(id as u64)
    }

    /// Starts a member that was killed, with its data.
    pub(crate) fn start_member(&mut self, id: usize) -> Result<()> {
        self.spawn(id, &[])
    }

    /// Removes the data of a member that was killed. Returns its peer URL.
    pub(crate) fn wipe_member(&mut self, id: usize) -> Result<String> {
        let (peer, _) = id.checked_sub(1).and_then(|at| self.addresses.get(at)).context("there is no such member")?;
        fs::remove_dir_all(self.data_dir(id))?;
        Ok(format!("http://{}", self.network.advertised(*peer)))
    }

    /// Starts a member that was wiped, and then added to the cluster again. Its log file begins anew.
    pub(crate) fn join_member(&mut self, id: usize) -> Result<()> {
        File::create(self.processes.file(id as u64, "log"))?;
        self.spawn(id, &["--initial-cluster-state=existing"])
    }

    /// Whether a member that has [joined](Self::join_member) had its snapshot, and then waited for a timeout.
    ///
    /// A new member proposes its own addresses, and serves once it has applied that entry. If the entry is part of the
    /// snapshot that the member gets, the member misses it, and proposes it again 7 s after its start.
    pub(crate) fn waited_for_timeout(&self, id: usize) -> Result<bool> {
        Ok(shows_idle_timeout(&self.processes.log(id as u64)?))
    }

    fn ids(&self) -> RangeInclusive<usize> {
        1..=self.addresses.len()
    }

    fn data_dir(&self, id: usize) -> PathBuf {
        self.processes.file(id as u64, "data")
    }

    fn spawn(&mut self, id: usize, more: &[&str]) -> Result<()> {
        let numbered = || (1..).zip(&self.addresses);
        let (_, &(peer, client)) = numbered().find(|(other, _)| *other == id).context("there is no such member")?;
        let initial: Vec<String> =
            numbered().map(|(id, (peer, _))| format!("n{id}=http://{}", self.network.advertised(*peer))).collect();
        let mut command = self.processes.logged_command(id as u64)?;
        command.args(flags(id, peer, self.network.advertised(peer), client, &initial.join(","))).args(more);
        command.arg("--data-dir").arg(self.data_dir(id));
        without_settings(&mut command);
        // Otherwise a member would use the environment's proxy for peers that are not on the loopback device.
        command.env("NO_PROXY", "*");
        self.processes.spawn(id as u64, &mut command)
    }

    /// Where the members listen for clients.
    pub(crate) fn clients(&self) -> Vec<SocketAddr> {
        self.addresses.iter().map(|(_, client)| *client).collect()
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.ids().filter_map(|id| self.processes.pid(id as u64)).collect()
    }

    /// Fails if a member has ended by itself: figures of such a cluster mean nothing.
    pub(crate) fn check(&mut self) -> Result<()> {
        self.processes.reap()?;
        for id in self.ids() {
            ensure!(self.processes.pid(id as u64).is_some(), "member {id} of etcd ended by itself; see its log");
        }
        Ok(())
    }
}

/// A timeout while the snapshot is still on its way costs no time, so only a later one counts.
fn shows_idle_timeout(log: &str) -> bool {
    log.split_once("applied snapshot").is_some_and(|(_, later)| later.contains("failed to publish local member"))
}

fn flags(id: usize, peer: SocketAddr, advertised: SocketAddr, client: SocketAddr, initial: &str) -> Vec<String> {
    let url = |address: SocketAddr| format!("http://{address}");
    let flags = [
        ("name", format!("n{id}")),
        ("listen-peer-urls", url(peer)),
        ("initial-advertise-peer-urls", url(advertised)),
        ("listen-client-urls", url(client)),
        ("advertise-client-urls", url(client)),
        ("initial-cluster", initial.to_owned()),
        ("initial-cluster-state", "new".to_owned()),
        ("initial-cluster-token", format!("bench-{}", std::process::id())),
        ("quota-backend-bytes", QUOTA.to_string()),
    ];
    flags.into_iter().map(|(name, value)| format!("--{name}={value}")).collect()
}

/// Removes etcd's settings from the environment of `command`: they may be meant for another etcd.
/// `ETCD_UNSUPPORTED_ARCH` stays, which lets etcd run on this machine.
pub(super) fn without_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCD_") && name != "ETCD_UNSUPPORTED_ARCH" {
            command.env_remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_timeout_after_the_snapshot_spoils_the_time_of_a_new_member() {
        let snapshot = r#"{"level":"info","msg":"applied snapshot"}"#;
        let timeout = r#"{"level":"warn","msg":"failed to publish local member to cluster through raft"}"#;
        let ready = r#"{"level":"info","msg":"ready to serve client requests"}"#;
        assert!(shows_idle_timeout(&[snapshot, timeout, ready].join("\n")));
        assert!(!shows_idle_timeout(&[timeout, snapshot, ready].join("\n")));
        assert!(!shows_idle_timeout(&[snapshot, ready].join("\n")));
    }
}
