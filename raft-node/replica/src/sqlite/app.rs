//! What an application implements whose state is in SQLite.

use std::ops::Deref;
use std::time::Duration;

use raft_core::LogIndex;
use rusqlite::Connection;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// State that a [`Replica`](crate::Replica::sqlite) keeps in SQLite, equal on all nodes. The type has no value: all state is
/// in the database.
///
/// Commands and replies have the [formats](crate::App#formats) of an `App`. To test an implementation, call
/// [`check_disk_app`](crate::testing::check_disk_app) with [`Sqlite::<YourApp>::open`](super::Sqlite::open).
pub trait SqlApp: 'static {
    /// A change of the state; usually an enum.
    type Command: Serialize + DeserializeOwned + Send;
    /// What the caller of [`submit`](crate::Replica::submit) gets.
    type Reply: Serialize + DeserializeOwned + Send;

    /// The SQL scripts that build the schema, in order; at least one. Their number is the application's
    /// [version](crate::App::VERSION). Only ever append: a node refuses a database on which another text has run. For a
    /// version with new commands and the same schema, append a comment.
    ///
    /// A new cluster begins with all of them. An appended one runs as soon as all members have it, at the same index on each.
    const MIGRATIONS: &[&str];

    /// How many migrations `command` needs. It is [refused](crate::ReplicaError::Refused) until all members have so many.
    ///
    /// By default that is all of them, so an upgraded node refuses commands until the rolling upgrade is over. To avoid that,
    /// return for each command the version that has introduced it.
    fn needs(command: &Self::Command) -> u32 {
        let _ = command;
        Self::MIGRATIONS.len() as u32
    }

    /// Carries out a committed command, on every node.
    ///
    /// The result must depend on the database and the command alone, so a `SELECT` whose order matters needs `ORDER BY`. SQL
    /// that reads a clock, draws random numbers, ends the transaction or changes the connection fails. Do not call the
    /// methods that configure the connection, or [`total_changes`](Connection::total_changes).
    ///
    /// A command of an older program meets the schema of that program, also when the log is replayed. If a migration changes
    /// the tables of an existing command, ask [`schema_version`](super::schema_version).
    ///
    /// # Errors
    /// The command is rolled back, and its caller gets [`Refused`](crate::ReplicaError::Refused). The node stops instead after a
    /// fault of its own, such as a full disk, and after a faulty statement while it has migrations pending, since an older
    /// program may succeed where this one fails. So pass on every error that you do not expect.
    fn apply(tx: &Transaction, command: Self::Command) -> rusqlite::Result<Self::Reply>;

    /// See [`App::USES_TIME`](crate::App::USES_TIME). A command gets the time from [`Transaction::now`].
    const USES_TIME: bool = false;

    /// See [`App::needs_time`](crate::App::needs_time).
    fn needs_time(command: &Self::Command) -> bool {
        let _ = command;
        true
    }

    /// Does all that is due by `now`: see [`App::advance_time`](crate::App::advance_time). The rules of
    /// [`apply`](Self::apply) hold. The changes stay if the next command is rolled back.
    ///
    /// # Errors
    /// The node stops.
    fn advance_time(tx: &Transaction, now: Duration) -> rusqlite::Result<()> {
        let _ = (tx, now);
        Ok(())
    }

    /// See [`App::next_deadline`](crate::App::next_deadline). It must change nothing.
    ///
    /// # Errors
    /// The node stops, or does not start. Without [`USES_TIME`](Self::USES_TIME) the error is ignored.
    fn next_deadline(db: &Connection) -> rusqlite::Result<Option<Duration>> {
        let _ = db;
        Ok(None)
    }

    /// See [`App::deadline_events`](crate::App::deadline_events). It must change nothing. In an implementation, name the type
    /// of the events, or write `impl Serialize + use<>`.
    ///
    /// # Errors
    /// The node stops.
    fn deadline_events(db: &Connection, now: Duration) -> rusqlite::Result<Vec<impl Serialize + use<Self>>> {
        let _ = (db, now);
        Ok(Vec::<()>::new())
    }
}

/// The queries that a [`Remote`](crate::Remote) or a `Shard` can send to a [`SqlApp`]. They have the formats of
/// [`Queries`](crate::Queries).
pub trait SqlQueries: SqlApp {
    /// What a client asks; usually an enum.
    type Query: Serialize + DeserializeOwned + Send;
    /// What the client gets.
    type Answer: Serialize + DeserializeOwned + Send;

    /// How long the statements of one query may run. A node that stops waits for its queries.
    const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

    /// Answers a query in one read transaction, on a thread for blocking work, while commands go on.
    ///
    /// During a rolling upgrade it meets the schema of the older program: see [`schema_version`](super::schema_version).
    ///
    /// # Errors
    /// The caller gets [`Refused`](crate::ReplicaError::Refused) with the message. The node goes on.
    fn query(db: &Connection, query: Self::Query) -> rusqlite::Result<Self::Answer>;

    /// Whether `query` reads only a few rows, by a key. It is then answered on the Tokio runtime, which saves two switches of
    /// threads. Commands wait meanwhile.
    fn is_quick(query: &Self::Query) -> bool {
        let _ = query;
        false
    }
}

/// The transaction in which a command is applied. It dereferences to the [`Connection`], and the library commits it.
#[derive(Debug)]
pub struct Transaction<'a> {
    pub(super) db: &'a Connection,
    pub(super) index: LogIndex,
    pub(super) now: Option<Duration>,
}

impl Transaction<'_> {
    /// The index of the command in the log. It rises with each command, so it can serve as a revision. In
    /// [`advance_time`](SqlApp::advance_time) it is 0.
    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// The [agreed time](crate::App#time), since the Unix epoch.
    ///
    /// # Errors
    /// The time is not on.
    pub fn now(&self) -> rusqlite::Result<Duration> {
        let why = "the agreed time is not on: it needs `USES_TIME`, and `needs_time` for the command";
        self.now.ok_or_else(|| rusqlite::Error::UserFunctionError(why.into()))
    }
}

impl Deref for Transaction<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.db
    }
}
