//! The application: the accounts of many tenants. All accounts of a tenant are in one shard.

use raft_node::sqlite::rusqlite::{self, Connection, OptionalExtension as _};
use raft_node::sqlite::{SqlApp, SqlQueries, Transaction};
use raft_node::{Call, Remote, ShardId};
use serde::{Deserialize, Serialize};

/// The cluster stores this number, and refuses nodes and clients that have another.
pub(crate) const SHARDS: u32 = 8;

pub(crate) fn shard_of(tenant: &str) -> ShardId {
    ShardId::for_key(tenant.as_bytes(), SHARDS)
}

/// Account 0 is the rest of the world, and the only one that can be overdrawn.
#[derive(Serialize, Deserialize)]
pub(crate) struct Transfer {
    pub(crate) tenant: String,
    pub(crate) from: u32,
    pub(crate) to: u32,
    pub(crate) amount: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Done,
    InsufficientFunds,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    Tenant(String),
    WholeShard,
}

/// A tenant, one of its accounts, and the balance.
pub(crate) type Account = (String, u32, i64);

pub(crate) type Client = Remote<Transfer, Outcome, Query, Vec<Account>>;

pub(crate) struct Ledger;

impl SqlApp for Ledger {
    type Command = Transfer;
    type Reply = Outcome;

    const MIGRATIONS: &[&str] = &[
        "CREATE TABLE accounts (tenant TEXT, account INTEGER, balance INTEGER NOT NULL, PRIMARY KEY (tenant, account))",
    ];

    fn apply(tx: &Transaction, Transfer { tenant, from, to, amount }: Transfer) -> rusqlite::Result<Outcome> {
        let amount = i64::from(amount);
        let mut select = tx.prepare_cached("SELECT balance FROM accounts WHERE tenant = ? AND account = ?")?;
        let balance = select.query_row((&tenant, from), |row| row.get(0)).optional()?.unwrap_or(0);
        if from != 0 && amount > balance {
            return Ok(Outcome::InsufficientFunds);
        }
        let sql = "INSERT INTO accounts VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE SET balance = balance + ?3";
        let mut credit = tx.prepare_cached(sql)?;
        credit.execute((&tenant, from, -amount))?;
        credit.execute((&tenant, to, amount))?;
        Ok(Outcome::Done)
    }
}

impl SqlQueries for Ledger {
    type Query = Query;
    type Answer = Vec<Account>;

    fn query(db: &Connection, query: Query) -> rusqlite::Result<Vec<Account>> {
        let account = |row: &rusqlite::Row| row.try_into();
        match query {
            Query::Tenant(tenant) => {
                db.prepare_cached("SELECT * FROM accounts WHERE tenant = ?")?.query_map([tenant], account)?.collect()
            }
            Query::WholeShard => db.prepare_cached("SELECT * FROM accounts")?.query_map([], account)?.collect(),
        }
    }
}

/// What the client with this name in its certificate may do.
pub(crate) fn allows(name: &str, shard: Option<ShardId>, call: Call<'_, Transfer, Query>) -> bool {
    match (name, call) {
        ("admin", Call::Admin(_)) | ("mirror", Call::Watch | Call::Query(_)) => true,
        ("web", Call::Submit(Transfer { tenant, .. }) | Call::Query(Query::Tenant(tenant))) => {
            shard == Some(shard_of(tenant))
        }
        _ => false,
    }
}
