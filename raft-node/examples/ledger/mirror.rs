//! The consumer: it keeps the balances of all shards in one table of its own. Each change is committed together with its
//! cursor, so it counts once, whenever the process is killed.

use std::sync::{Arc, Mutex};

use raft_node::sqlite::rusqlite::{Connection, OptionalExtension as _};
use raft_node::{AppError, Change, Cursor, ReplicaError, ShardId};
use tokio::task::JoinSet;

use crate::app::{Account, Client, Outcome, Query, SHARDS, Transfer};

const SCHEMA: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    CREATE TABLE IF NOT EXISTS balances (tenant TEXT, account INTEGER, balance INTEGER, shard INTEGER, PRIMARY KEY (tenant, account));
    CREATE TABLE IF NOT EXISTS cursors (shard INTEGER PRIMARY KEY, cursor TEXT NOT NULL);";

/// Follows all shards, until one of them fails for good.
pub(crate) async fn run(ledger: Client, file: &str) -> Result<(), AppError> {
    let db = Connection::open(file)?;
    db.execute_batch(SCHEMA)?;
    let db = Arc::new(Mutex::new(db));
    let mirror = |shard| Mirror { shard, ledger: ledger.shard(shard), db: db.clone() };
    let mut tasks: JoinSet<_> = (0..SHARDS).map(|shard| mirror(ShardId(shard)).run()).collect();
    Err(tasks.join_next().await.ok_or("there are no shards")??)
}

/// What a change adds to accounts.
fn amounts(change: &Change<Transfer, Outcome>) -> Vec<Account> {
    match (&change.command, &change.reply) {
        (Some(Transfer { tenant, from, to, amount }), Some(Outcome::Done)) => {
            vec![(tenant.clone(), *from, -i64::from(*amount)), (tenant.clone(), *to, i64::from(*amount))]
        }
        _ => Vec::new(),
    }
}

struct Mirror {
    shard: ShardId,
    ledger: Client,
    db: Arc<Mutex<Connection>>,
}

impl Mirror {
    async fn run(self) -> AppError {
        loop {
            let Err(error) = self.follow().await;
            match error.downcast_ref() {
                Some(ReplicaError::Unavailable(why)) => tracing::warn!(shard = self.shard.0, "trying again: {why}"),
                _ => return error,
            }
        }
    }

    async fn follow(&self) -> Result<!, AppError> {
        let cursor = match self.stored_cursor()? {
            Some(cursor) => cursor,
            None => self.reload().await?,
        };
        let mut changes = self.ledger.changes_from(cursor);
        loop {
            match changes.next().await {
                Ok(change) => self.store(false, amounts(&change), &change.cursor)?,
                // Changes are no longer kept, or a restore has undone some that the table has.
                Err(gap @ ReplicaError::Missed { .. }) => {
                    tracing::warn!(shard = self.shard.0, "reloading: {gap}");
                    changes = self.ledger.changes_from(self.reload().await?);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Replaces the shard's rows by its present state. Returns the cursor of that state.
    async fn reload(&self) -> Result<Cursor, AppError> {
        let (cursor, accounts) = self.ledger.query_with_cursor(Query::WholeShard).await?;
        self.store(true, accounts, &cursor)?;
        Ok(cursor)
    }

    fn stored_cursor(&self) -> Result<Option<Cursor>, AppError> {
        let db = self.db.lock().expect("no task has panicked");
        let text =
            db.query_row("SELECT cursor FROM cursors WHERE shard = ?", [self.shard.0], |row| row.get(0)).optional()?;
        Ok(text.map(|text: String| text.parse()).transpose()?)
    }

    /// Adds amounts to the balances, or `replaces` these, in one transaction with the cursor.
    fn store(&self, replaces: bool, amounts: Vec<Account>, cursor: &Cursor) -> Result<(), AppError> {
        let mut db = self.db.lock().expect("no task has panicked");
        let tx = db.transaction()?;
        if replaces {
            tx.execute("DELETE FROM balances WHERE shard = ?", [self.shard.0])?;
        }
        for (tenant, account, amount) in amounts {
            let sql = "INSERT INTO balances VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO UPDATE SET balance = balance + ?3";
            tx.prepare_cached(sql)?.execute((tenant, account, amount, self.shard.0))?;
        }
        tx.execute("REPLACE INTO cursors VALUES (?, ?)", (self.shard.0, cursor.to_string()))?;
        Ok(tx.commit()?)
    }
}
