//! An operator restores and recovers nodes of `raft-node serve`. Native clients that list all nodes write all the while.
//!
//! These clients move from node to node, and from a cluster to the one that takes its place. So each of them must see
//! revisions rise across all restores and recoveries.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use raft_net::TlsIdentity;
use raft_node::Consistency;
use raft_node::client::{Client, ClientConfig};
use tokio::time::sleep;
use xtask_cluster::{Addresses, Cluster, Signal, free_addresses, leashed};

use super::POLL;
use super::revisions::{Revisions, Series, Write};
use super::steps::execute;
use crate::api::Failure;
use crate::arena::RECOVERY_WITHIN;
use crate::journal::Journal;

const FOUNDERS: [u64; 3] = [1, 2, 3];
/// The node on which a restore is only tried. It is no member, but the clients list it.
const DRILL: u64 = 4;
/// The writes of each client are a series of this number. All descend from [`ALL_CLIENTS`].
const CLIENTS: [Series; 3] = [1, 2, 3];
const ALL_CLIENTS: Series = 0;
const BACKUP: &str = "backup";
const INTERVAL: Duration = Duration::from_millis(100);
/// How long former members are paused. They take a shorter gap for an election, and count as having served all along.
const OUTAGE: Duration = Duration::from_secs(12);

struct Act<'a> {
    cluster: RefCell<Cluster>,
    program: &'a Path,
    /// Optional sections for every node's configuration file.
    more: &'a str,
    client_config: ClientConfig,
    revisions: RefCell<Revisions>,
    /// The acknowledged writes of each client, with their keys.
    written: RefCell<BTreeMap<Series, Vec<(String, Write)>>>,
    journal: &'a Journal,
}

/// Plays all steps once. Returns the number of acknowledged writes, or the first violation.
pub(super) async fn play(dir: &Path, program: &Path, more: &str, dice: &mut Dice, journal: &Journal) -> Result<usize> {
    let cluster = Cluster::create(dir, program, "operator", free_addresses(DRILL)?)?;
    let [ca, cert, key] = cluster.certificate("client-admin");
    let nodes = cluster.addresses.iter().map(|(id, address)| (NodeId(*id), address.to_string())).collect();
    let client_config = ClientConfig::new(nodes, TlsIdentity::load(&ca, &cert, &key)?);
    let act = Act {
        cluster: RefCell::new(cluster),
        program,
        more,
        client_config,
        revisions: RefCell::default(),
        written: RefCell::default(),
        journal,
    };
    tokio::select! {
        outcome = try_join_all(CLIENTS.map(|client| act.keep_writing(client))) => drop(outcome?),
        outcome = act.operate(dice) => outcome?,
    }
    Ok(act.written.take().values().map(Vec::len).sum())
}

impl Act<'_> {
    async fn operate(&self, dice: &mut Dice) -> Result<()> {
        let mut founders = FOUNDERS;
        founders.rotate_left(dice.pick(FOUNDERS.len()));
        let [one, two @ ..] = founders;
        self.journal.say("own settings: three founders");
        self.found().await?;
        self.run(one, &["backup", BACKUP]).await?;

        self.journal.say("own settings: a drill at another address");
        self.configure_to_join(DRILL)?;
        self.restore(DRILL).await?;
        self.expect_writes_at(one).await?;

        self.journal.say("own settings: a restore beside the running cluster");
        self.expect_refusal(one, two[0]).await?;
        self.cluster.borrow_mut().kill(DRILL)?;

        self.journal.say("own settings: a restore while the other members are away");
        self.restore_in_absence(one, &two, dice.chance(1, 2)).await?;

        self.journal.say("own settings: a second restore of the same backup");
        self.restore(one).await?;
        self.expect_writes_at(one).await?;

        self.journal.say("own settings: a recovery");
        self.recover_after_growth(one, two[0], dice.chance(1, 2)).await
    }

    async fn found(&self) -> Result<()> {
        let peers: Addresses = FOUNDERS.map(|id| (id, self.cluster.borrow().addresses[&id])).into();
        for id in FOUNDERS {
            self.cluster.borrow().configure(id, &peers, self.more)?;
            self.start(id)?;
        }
        for id in FOUNDERS {
            self.expect_writes_at(id).await?;
        }
        Ok(())
    }

    /// The member `id` loses its directory, and is to be restored while `other` and the third member serve.
    async fn expect_refusal(&self, id: u64, other: u64) -> Result<()> {
        self.empty(id)?;
        self.expect_writes_at(other).await?;
        let Err(refusal) = self.run(id, &["restore", BACKUP]).await else {
            bail!("both sides go on: node {id} was restored beside a leader")
        };
        ensure!(refusal.to_string().contains(" leads "), "the restore has failed for another reason: {refusal}");
        self.expect_writes_at(other).await
    }

    /// The node `id` is restored while the `former` members are paused or down. They end when they return.
    async fn restore_in_absence(&self, id: u64, former: &[u64], are_paused: bool) -> Result<()> {
        for &member in former {
            self.journal.say(&format!("  node {member} is {}", if are_paused { "paused" } else { "killed" }));
            let mut cluster = self.cluster.borrow_mut();
            if are_paused { cluster.signal(member, Signal::STOP) } else { cluster.kill(member) }?;
        }
        let outage = sleep(OUTAGE);
        self.restore(id).await?;
        self.expect_writes_at(id).await?;
        if are_paused {
            outage.await;
        }
        for &member in former {
            if are_paused { self.cluster.borrow().signal(member, Signal::CONT) } else { self.start(member) }?;
        }
        for &member in former {
            self.expect_exit(member).await?;
        }
        self.expect_writes_at(id).await
    }

    /// The lone member `first` gets a second one. Then one of the two is lost for good, and the other is recovered.
    async fn recover_after_growth(&self, first: u64, second: u64, is_first_lost: bool) -> Result<()> {
        self.empty(second)?;
        self.configure_to_join(second)?;
        self.start(second)?;
        let address = self.cluster.borrow().addresses[&second].to_string();
        self.execute(&["member", "add", &second.to_string(), &address, "--timeout=60s"], Path::new("client.toml"))
            .await?;
        self.expect_writes_at(second).await?;
        [first, second].into_iter().try_for_each(|id| self.cluster.borrow_mut().kill(id))?;
        let survivor = if is_first_lost { second } else { first };
        self.run(survivor, &["recover", "--force"]).await?;
        self.start(survivor)?;
        self.expect_writes_at(survivor).await
    }

    fn configure_to_join(&self, id: u64) -> Result<()> {
        self.cluster.borrow().configure(id, &Addresses::new(), &format!("join = true\n{}", self.more))
    }

    fn start(&self, id: u64) -> Result<()> {
        self.journal.say(&format!("  start: node {id}"));
        self.cluster.borrow_mut().start(id, &[])
    }

    /// Kills the node, and deletes its directory.
    fn empty(&self, id: u64) -> Result<()> {
        self.journal.say(&format!("  empty: node {id}"));
        self.cluster.borrow_mut().kill(id)?;
        let data = self.cluster.borrow().file(id, "data");
        if data.exists() {
            fs::remove_dir_all(data)?;
        }
        Ok(())
    }

    /// Starts the node with the backup in place of its directory.
    async fn restore(&self, id: u64) -> Result<()> {
        self.empty(id)?;
        self.run(id, &["restore", BACKUP]).await?;
        self.start(id)
    }

    /// Runs a command of the program with the configuration file of a node.
    async fn run(&self, id: u64, arguments: &[&str]) -> Result<()> {
        let config = self.cluster.borrow().file(id, "toml");
        self.execute(arguments, &config).await
    }

    async fn execute(&self, arguments: &[&str], config: &Path) -> Result<()> {
        self.journal.say(&format!(
            "  {}, with {}",
            arguments.join(" "),
            config.file_name().unwrap_or_default().display()
        ));
        let mut command = leashed(self.program);
        command.current_dir(self.cluster.borrow().dir()).args(arguments).arg("--config").arg(config);
        execute(command).await
    }

    /// Returns only with a violation.
    async fn keep_writing(&self, series: Series) -> Result<()> {
        self.revisions.borrow_mut().descends(series, ALL_CLIENTS);
        let client = Client::new(self.client_config.clone())?;
        for number in 0_u64.. {
            sleep(INTERVAL).await;
            let key = format!("{series}/{number}");
            let began = Instant::now();
            let revision = match client.put(key.as_bytes(), b"").await.map_err(Failure::from) {
                Ok(revision) => revision,
                Err(Failure::NotDone | Failure::InDoubt) => continue,
                Err(Failure::Other(error)) => bail!("a write of client {series} has failed: {error}"),
            };
            let write = Write { revision, began, ended: Instant::now() };
            if let Err((rule, what)) = self.revisions.borrow_mut().record(series, write) {
                bail!("{rule}: a node, asked by client {series}, {what}");
            }
            self.written.borrow_mut().entry(series).or_default().push((key, write));
        }
        Ok(())
    }

    /// Waits until each client has made a new write, and checks that the cluster of the node `id` has it. No node may
    /// end meanwhile.
    async fn expect_writes_at(&self, id: u64) -> Result<()> {
        let since = Instant::now();
        let mut config = self.client_config.clone();
        config.timeout = RECOVERY_WITHIN;
        config.nodes.retain(|node, _| node.0 == id);
        let reader = Client::new(config)?;
        for series in CLIENTS {
            let (key, write) = self.write_after(series, since).await?;
            let found = reader.get(key.as_bytes(), Consistency::Linearizable).await;
            let found = found.with_context(|| format!("node {id} cannot be read"))?.map(|found| found.revision);
            ensure!(found == Some(write.revision), "clusters mix: node {id} lacks the write {key} of client {series}");
            self.journal.say(&format!("    client {series} writes at node {id}, revision {}", write.revision));
        }
        reader.close().await;
        Ok(())
    }

    /// Waits for a write of the client that begins after `since`.
    async fn write_after(&self, series: Series, since: Instant) -> Result<(String, Write)> {
        let end = Instant::now() + RECOVERY_WITHIN;
        loop {
            if let Some(ended) = self.cluster.borrow_mut().reap()?.first() {
                bail!("member stops: {ended}");
            }
            let last = self.written.borrow().get(&series).and_then(|writes| writes.last().cloned());
            if let Some(last) = last.filter(|(_, write)| write.began > since) {
                return Ok(last);
            }
            ensure!(Instant::now() < end, "client {series} cannot write");
            sleep(POLL).await;
        }
    }

    /// Waits until the node ends with an error.
    async fn expect_exit(&self, id: u64) -> Result<()> {
        let end = Instant::now() + RECOVERY_WITHIN;
        loop {
            if let Some(ended) = self.cluster.borrow_mut().wait(id, Duration::ZERO)? {
                ensure!(ended.status.code() == Some(1), "member stops: {ended}");
                self.journal.say(&format!("    node {id} has ended: {}", ended.last_words()));
                return Ok(());
            }
            ensure!(Instant::now() < end, "both sides go on: node {id} does not end");
            sleep(POLL).await;
        }
    }
}
