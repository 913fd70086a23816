//! A bank whose accounts are in `SQLite`, on three nodes. `docs/disk.md` explains it.
//!
//! ```text
//! cargo run --example bank -- 1      # and 2 and 3 in other terminals
//! ```

use std::io::{BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};

use raft_node::{
    AppError, BackgroundChecksum, BackgroundReads, ConcurrentReads, DiskApp, LogIndex, NodeId, OnDisk, Record, Replica,
    SnapshotWriter, pki,
};
use rusqlite::{Connection, OptionalExtension as _};
use serde::{Deserialize, Serialize};

/// With `synchronous = FULL` each commit syncs. `journal_size_limit` gives back the space that a restore has taken. The
/// table `raft` is for the library's records.
const SCHEMA: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    PRAGMA journal_size_limit = 16777216;
    CREATE TABLE IF NOT EXISTS accounts (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL);
    CREATE TABLE IF NOT EXISTS raft (key INTEGER PRIMARY KEY, record BLOB NOT NULL);";

pub(crate) struct Bank(pub(crate) Connection);

/// Account 0 is the rest of the world, and the only one that can be overdrawn.
#[derive(Serialize, Deserialize)]
pub(crate) struct Transfer {
    pub(crate) from: u32,
    pub(crate) to: u32,
    pub(crate) amount: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Done,
    InsufficientFunds,
}

fn balance(db: &Connection, account: u32) -> rusqlite::Result<i64> {
    let mut select = db.prepare_cached("SELECT balance FROM accounts WHERE id = ?")?;
    Ok(select.query_row([account], |row| row.get(0)).optional()?.unwrap_or(0))
}

impl Bank {
    pub(crate) fn open(dir: &Path) -> Result<Self, AppError> {
        let db = Connection::open(dir.join("bank.db"))?;
        db.execute_batch(SCHEMA)?;
        Ok(Bank(db))
    }

    pub(crate) fn balance(&self, account: u32) -> rusqlite::Result<i64> {
        balance(&self.0, account)
    }

    fn credit(&self, account: u32, amount: i64) -> rusqlite::Result<usize> {
        let sql = "INSERT INTO accounts VALUES (?1, ?2) ON CONFLICT DO UPDATE SET balance = balance + ?2";
        self.0.prepare_cached(sql)?.execute((account, amount))
    }
}

impl DiskApp for Bank {
    type Command = Transfer;
    type Reply = Outcome;

    fn apply(&mut self, _: LogIndex, Transfer { from, to, amount }: Transfer) -> Result<Outcome, AppError> {
        if from != 0 && self.balance(from)? < amount.into() {
            return Ok(Outcome::InsufficientFunds); // a reply, since an error would stop the node
        }
        self.credit(from, -i64::from(amount))?;
        self.credit(to, amount.into())?;
        Ok(Outcome::Done)
    }

    fn begin(&mut self) -> Result<(), AppError> {
        Ok(self.0.execute_batch("BEGIN")?)
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        for (key, record) in records {
            self.0.prepare_cached("REPLACE INTO raft VALUES (?, ?)")?.execute((key, record))?;
        }
        Ok(self.0.execute_batch("COMMIT")?)
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        Ok(self.0.prepare("SELECT * FROM raft")?.query_map([], |row| row.try_into())?.collect::<Result<_, _>>()?)
    }

    fn sync(&mut self) -> Result<(), AppError> {
        Ok(self.0.execute_batch("PRAGMA wal_checkpoint")?) // for a commit that a crash has cut off before its sync
    }

    fn snapshot(&self) -> Result<SnapshotWriter, AppError> {
        let view = self.view()?;
        Ok(Box::new(move |out| {
            for account in view.prepare("SELECT * FROM accounts ORDER BY id")?.query_map([], |row| row.try_into())? {
                let (id, balance): (u32, i64) = account?;
                writeln!(out, "{id} {balance}")?;
            }
            Ok(())
        }))
    }

    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError> {
        self.0.execute_batch("DELETE FROM accounts")?;
        for line in BufReader::new(data).lines() {
            let line = line?;
            let (id, balance) = line.split_once(' ').ok_or("this is no snapshot of a bank")?;
            self.credit(id.parse()?, balance.parse()?)?;
        }
        Ok(())
    }

    fn background_checksum(&self) -> Result<Option<BackgroundChecksum>, AppError> {
        Ok(Some(raft_node::snapshot_checksum(self.snapshot()?)))
    }
}

impl BackgroundReads for Bank {
    type View = Connection; // it sees the last commit, and no later one

    fn view(&self) -> Result<Connection, AppError> {
        let view = Connection::open(self.reader())?;
        view.execute_batch("BEGIN; SELECT 1 FROM raft LIMIT 1")?; // the first read fixes what it sees
        Ok(view)
    }
}

impl ConcurrentReads for Bank {
    type Reader = PathBuf; // each query opens a connection of its own

    fn reader(&self) -> PathBuf {
        self.0.path().unwrap_or_default().into()
    }
}

async fn answer(bank: &Replica<OnDisk<Bank>>, line: &str) -> Result<String, AppError> {
    Ok(match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["transfer", from, to, amount] => {
            let transfer = Transfer { from: from.parse()?, to: to.parse()?, amount: amount.parse()? };
            format!("{:?}", bank.submit(transfer).await?)
        }
        ["balance", account] => {
            let account = account.parse()?;
            bank.query(move |file| balance(&Connection::open(file)?, account)).await??.to_string()
        }
        ["verify"] => format!("all nodes agree at index {}", bank.verify().await?),
        _ => "say: transfer FROM TO AMOUNT, balance ACCOUNT or verify".to_owned(),
    })
}

async fn run() -> Result<(), AppError> {
    let id = std::env::args().nth(1).and_then(|id| id.parse().ok()).ok_or("usage: bank 1|2|3")?;
    let builder = Replica::on_disk(Bank::open)
        .tls(pki::local("bank-data/certs", "bank", NodeId(id))?)
        .data_dir(format!("bank-data/{id}"))
        .peers((1..=3).map(|id| (NodeId(id), format!("127.0.0.1:741{id}"))))
        .metrics(format!("127.0.0.1:941{id}").parse()?);
    let bank = builder.start().await?;
    // Waiting for a line blocks only the main thread, on which no task runs.
    for line in std::io::stdin().lines() {
        println!("{}", answer(&bank, &line?).await.unwrap_or_else(|error| format!("error: {error}")));
    }
    Ok(bank.shutdown().await?)
}

#[tokio::main]
async fn main() {
    if let Err(error) = run().await {
        eprintln!("error: {error}");
        std::process::exit(1);
    }
}

#[test]
fn the_bank_keeps_the_contract() {
    let transfers =
        [(0, 1, 10), (1, 2, 4), (1, 2, 7), (2, 1, 1)].map(|(from, to, amount)| Transfer { from, to, amount });
    raft_node::testing::check_disk_app(Bank::open, &transfers);
}

#[tokio::test]
async fn a_node_without_its_disk_gets_the_accounts_back() -> Result<(), AppError> {
    let mut cluster = raft_node::testing::TestCluster::start_with(3, |_| Replica::on_disk(Bank::open)).await?;
    let follower = cluster.follower().await?;
    assert_eq!(follower.submit(Transfer { from: 0, to: 1, amount: 10 }).await?, Outcome::Done);
    let empty = cluster.wipe(follower.id()).await?;
    assert_eq!(empty.read(|bank| bank.balance(1)).await??, 10);
    Ok(cluster.verify().await?)
}
