//! A service's life under load: it grows, loses a node, and is restored on new nodes, while its consumer is killed.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use raft_node::sqlite::rusqlite::{self, Connection};
use testkit::{Process, Run as _, eventually};
use tokio::task::JoinSet;

use super::app::{Account, Outcome, SHARDS, Transfer, shard_of};
use super::deployment::Deployment;

const TENANTS: usize = 24;

fn tenant(number: usize) -> String {
    format!("tenant-{number}")
}

/// A task for each tenant, which deposits 1 into its account 1 again and again. No deposit may fail.
struct Deposits {
    acknowledged: Arc<[AtomicI64; TENANTS]>,
    ends: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

impl Deposits {
    async fn start(deployment: &Deployment) -> Deposits {
        let client = deployment.connect("web").await;
        let mut deposits = Deposits { acknowledged: Arc::default(), ends: Arc::default(), tasks: JoinSet::new() };
        for number in 0..TENANTS {
            let shard = client.shard(shard_of(&tenant(number)));
            let acknowledged = deposits.acknowledged.clone();
            let ends = deposits.ends.clone();
            deposits.tasks.spawn(async move {
                while !ends.load(SeqCst) {
                    let deposit = Transfer { tenant: tenant(number), from: 0, to: 1, amount: 1 };
                    assert_eq!(shard.submit(deposit).await, Ok(Outcome::Done));
                    acknowledged[number].fetch_add(1, SeqCst);
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            });
        }
        deposits
    }

    fn counts(&self) -> [i64; TENANTS] {
        self.acknowledged.each_ref().map(|count| count.load(SeqCst))
    }

    /// Waits until each tenant has made two more deposits, so one that began after this call.
    async fn go_on(&mut self) {
        let before = self.counts();
        eventually("all tenants make deposits", async || {
            assert!(self.tasks.try_join_next().is_none(), "a deposit has failed");
            self.counts().iter().zip(before).all(|(now, before)| *now >= before + 2)
        })
        .await;
    }

    async fn finish(mut self) -> [i64; TENANTS] {
        self.go_on().await;
        self.ends.store(true, SeqCst);
        std::mem::take(&mut self.tasks).join_all().await;
        self.counts()
    }
}

fn deposited(accounts: &[Account]) -> [i64; TENANTS] {
    let of = |name: String| accounts.iter().find(|(tenant, account, _)| *tenant == name && *account == 1).unwrap().2;
    std::array::from_fn(|number| of(tenant(number)))
}

fn start_mirror(deployment: &Deployment, file: &Path) -> Process {
    deployment.ledger("mirror out/mirror/client.toml").arg(file).start()
}

fn mirrored(file: &Path) -> rusqlite::Result<Vec<Account>> {
    let db = Connection::open(file)?;
    let mut select = db.prepare("SELECT tenant, account, balance FROM balances ORDER BY tenant, account")?;
    select.query_map([], |row| row.try_into())?.collect()
}

async fn mirror_reaches(mirror: &mut Process, file: &Path, accounts: &[Account]) {
    eventually("the mirror has the state", async || {
        assert_eq!(mirror.exited(), None, "the mirror has failed");
        let found = mirrored(file);
        found.as_deref().is_ok_and(|found| found == accounts).ok_or(found)
    })
    .await;
}

/// The nodes that vote in any shard.
async fn holders(deployment: &Deployment) -> BTreeSet<u64> {
    let placement = deployment.connect("client").await.admin().placement().await.unwrap();
    assert!(placement.shards.values().all(|shard| shard.voters.len() == 3), "{placement:?}");
    placement.shards.values().flat_map(|shard| &shard.voters).map(|node| node.0).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_grows_loses_a_node_and_is_restored_and_its_mirror_ends_equal() {
    assert_eq!((0..TENANTS).map(|number| shard_of(&tenant(number))).collect::<BTreeSet<_>>().len(), SHARDS as usize);
    let elsewhere = tempfile::tempdir().unwrap();
    let table = elsewhere.path().join("mirror.db");
    let backup = elsewhere.path().join("backup");

    let mut old = Deployment::start();
    old.administer("new-cluster").await;
    old.administer("shards create 0-7").await;
    let mut deposits = Deposits::start(&old).await;
    let mut mirror = start_mirror(&old, &table);
    let has_all_tenants = async || mirrored(&table).is_ok_and(|accounts| accounts.len() == 2 * TENANTS);
    eventually("the mirror follows all shards", has_all_tenants).await;

    // The mirror is killed, and is down while the copies move.
    drop(mirror);
    for id in [4, 5] {
        let address = old.start_spare(id);
        old.administer(&format!("shards add-node {id} {address}")).await;
    }
    old.administer("shards balance").await;
    assert_eq!(holders(&old).await, [1, 2, 3, 4, 5].into());
    mirror = start_mirror(&old, &table);
    deposits.go_on().await;

    old.nodes.remove(&2);
    deposits.go_on().await;
    old.administer("shards remove-node 2").await;
    assert_eq!(holders(&old).await, [1, 3, 4, 5].into());
    assert!(!mirror.output().contains("reloading"), "no change was lost");
    drop(mirror);

    let at_least = deposits.counts();
    old.administer(&format!("shards backup {}", backup.display())).await;
    let at_most = deposits.counts().map(|count| count + 1);
    mirror = start_mirror(&old, &table);
    let acknowledged = deposits.finish().await;
    let accounts = old.accounts().await;
    assert_eq!(deposited(&accounts), acknowledged, "each deposit has counted once");
    mirror_reaches(&mut mirror, &table, &accounts).await;
    assert!(!mirror.output().contains("reloading"), "no change was lost");
    old.becomes_sound().await;
    drop(mirror);
    drop(old);

    // The table now has deposits that the backup lacks.
    let new = Deployment::start();
    new.administer("new-cluster").await;
    new.administer(&format!("shards restore {}", backup.display())).await;
    let mut deposits = Deposits::start(&new).await;
    mirror = start_mirror(&new, &table);
    deposits.go_on().await;
    drop(mirror);
    mirror = start_mirror(&new, &table);
    let acknowledged = deposits.finish().await;
    let accounts = new.accounts().await;
    for (number, total) in deposited(&accounts).into_iter().enumerate() {
        let restored = total - acknowledged[number];
        assert!((at_least[number]..=at_most[number]).contains(&restored), "{}: {restored}", tenant(number));
    }
    mirror_reaches(&mut mirror, &table, &accounts).await;
    new.becomes_sound().await;
}
