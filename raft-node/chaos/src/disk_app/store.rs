//! The store, on the library's SQLite layer.
//!
//! That syncs only before the log is compacted. A power cut therefore takes the newest commits away, and the log must still
//! have their commands.

use raft_node::sqlite::rusqlite::{self, OptionalExtension as _, Row};
use raft_node::sqlite::{Connection, SqlApp, SqlQueries, Transaction};

use super::{Command, Item, Items, Reply};

pub(crate) struct Store;

impl Store {
    pub(crate) fn items(db: &Connection) -> rusqlite::Result<Items> {
        let mut select = db.prepare_cached("SELECT revision, value, key FROM items")?;
        select.query_map([], |row| Ok((row.get(2)?, item(row)?)))?.collect()
    }
}

fn item(row: &Row<'_>) -> rusqlite::Result<Item> {
    Ok(Item { revision: row.get::<_, i64>(0)?.cast_unsigned(), value: row.get(1)? })
}

fn get(db: &Connection, key: &str) -> rusqlite::Result<Option<Item>> {
    db.prepare_cached("SELECT revision, value FROM items WHERE key = ?")?.query_one([key], item).optional()
}

fn put(tx: &Transaction, key: &str, value: &str) -> rusqlite::Result<Reply> {
    let revision = tx.index().0;
    tx.prepare_cached("REPLACE INTO items VALUES (?, ?, ?)")?.execute((key, value, revision.cast_signed()))?;
    Ok(Reply::Written { revision })
}

impl SqlApp for Store {
    type Command = Command;
    type Reply = Reply;
    /// Two, so that a copy which skips or repeats one fails.
    const MIGRATIONS: &[&str] = &[
        "CREATE TABLE items (key TEXT PRIMARY KEY, value TEXT NOT NULL)",
        "ALTER TABLE items ADD COLUMN revision INTEGER NOT NULL DEFAULT 0",
    ];

    fn apply(tx: &Transaction, command: Command) -> rusqlite::Result<Reply> {
        match command {
            Command::Put { key, value } => put(tx, &key, &value),
            Command::Swap { key, expected, value } => {
                let current = get(tx, &key)?.map_or(0, |item| item.revision);
                if current == expected { put(tx, &key, &value) } else { Ok(Reply::Mismatch { current }) }
            }
            Command::Delete { key } => {
                let deleted = tx.prepare_cached("DELETE FROM items WHERE key = ?")?.execute([key])?;
                Ok(Reply::Deleted { existed: deleted > 0 })
            }
            Command::Counted { counter, command } => {
                let count = get(tx, &counter)?.map_or(Ok(0), |item| item.value.parse::<u64>());
                let count = count.map_err(|error| rusqlite::Error::UserFunctionError(error.into()))?;
                put(tx, &counter, &(count + 1).to_string())?;
                Self::apply(tx, *command)
            }
        }
    }
}

/// A query names a key.
impl SqlQueries for Store {
    type Query = String;
    type Answer = Reply;

    fn query(db: &Connection, key: String) -> rusqlite::Result<Reply> {
        get(db, &key).map(Reply::Found)
    }
}

#[cfg(test)]
mod tests {
    use raft_node::sqlite::Sqlite;
    use raft_node::{BackgroundReads as _, DiskApp as _, LogIndex};

    use super::*;

    #[test]
    fn the_store_keeps_the_contract_of_a_disk_app() {
        let put = |key: &str| Command::Put { key: key.into(), value: "1".into() };
        let swap = |key: &str| Command::Swap { key: key.into(), expected: 0, value: "2".into() };
        let commands = [put("a"), swap("a"), swap("b"), Command::Delete { key: "a".into() }, put("c")];
        raft_node::testing::check_disk_app(Sqlite::<Store>::open, &commands);
    }

    #[test]
    fn a_counted_command_counts_each_time_that_it_is_applied() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Sqlite::<Store>::open(dir.path()).unwrap();
        let command = Box::new(Command::Put { key: "a".into(), value: "x".into() });
        let counted = Command::Counted { counter: "n".into(), command };
        store.begin().unwrap();
        store.migrate(Sqlite::<Store>::VERSION).unwrap();
        for index in [1, 2] {
            store.apply(LogIndex(index), counted.clone()).unwrap();
        }
        store.commit(&[]).unwrap();
        let items = Store::items(&store.view().unwrap()).unwrap();
        assert_eq!([&items["a"].value, &items["n"].value], ["x", "2"]);
    }
}
