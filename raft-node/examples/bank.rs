//! A bank whose accounts are in SQLite, on three nodes. `docs/library/sqlite.md` explains it.
//!
//! ```text
//! cargo run --example bank -- 1      # and 2 and 3 in other terminals
//! ```

use raft_node::sqlite::rusqlite::{self, OptionalExtension as _};
use raft_node::sqlite::{Connection, SqlApp, Sqlite, Transaction};
use raft_node::{AppError, NodeId, OnDisk, Replica, pki};
use serde::{Deserialize, Serialize};

pub(crate) struct Bank;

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

pub(crate) fn balance(db: &Connection, account: u32) -> rusqlite::Result<i64> {
    let mut select = db.prepare_cached("SELECT balance FROM accounts WHERE id = ?")?;
    Ok(select.query_row([account], |row| row.get(0)).optional()?.unwrap_or(0))
}

impl SqlApp for Bank {
    type Command = Transfer;
    type Reply = Outcome;
    const MIGRATIONS: &[&str] = &["CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL) STRICT"];

    fn apply(tx: &Transaction, Transfer { from, to, amount }: Transfer) -> rusqlite::Result<Outcome> {
        if from != 0 && balance(tx, from)? < amount.into() {
            return Ok(Outcome::InsufficientFunds);
        }
        let sql = "INSERT INTO accounts VALUES (?1, ?2) ON CONFLICT DO UPDATE SET balance = balance + ?2";
        let mut credit = tx.prepare_cached(sql)?;
        credit.execute((from, -i64::from(amount)))?;
        credit.execute((to, amount))?;
        Ok(Outcome::Done)
    }
}

async fn answer(bank: &Replica<OnDisk<Sqlite<Bank>>>, line: &str) -> Result<String, AppError> {
    Ok(match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["transfer", from, to, amount] => {
            let transfer = Transfer { from: from.parse()?, to: to.parse()?, amount: amount.parse()? };
            format!("{:?}", bank.submit(transfer).await?)
        }
        ["balance", account] => {
            let account = account.parse()?;
            bank.query(move |db| balance(db, account)).await?.to_string()
        }
        ["verify"] => format!("all nodes agree at index {}", bank.verify().await?),
        _ => "say: transfer FROM TO AMOUNT, balance ACCOUNT or verify".to_owned(),
    })
}

async fn run() -> Result<(), AppError> {
    let id = std::env::args().nth(1).and_then(|id| id.parse().ok()).ok_or("usage: bank 1|2|3")?;
    let builder = Replica::sqlite::<Bank>()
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
    raft_node::testing::check_disk_app(Sqlite::<Bank>::open, &transfers);
}

#[tokio::test]
async fn a_node_without_its_disk_gets_the_accounts_back() -> Result<(), AppError> {
    let mut cluster = raft_node::testing::TestCluster::start_with(3, |_| Replica::sqlite::<Bank>()).await?;
    let follower = cluster.follower().await?;
    assert_eq!(follower.submit(Transfer { from: 0, to: 1, amount: 10 }).await?, Outcome::Done);
    let empty = cluster.wipe(follower.id()).await?;
    assert_eq!(empty.query(|db| balance(db, 1)).await?, 10);
    Ok(cluster.verify().await?)
}
