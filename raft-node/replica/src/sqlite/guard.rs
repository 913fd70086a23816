//! A connection on which the application's SQL can neither break the layer nor make the nodes differ.
//!
//! The rules hold only while the connection is [lent](Guarded::lend). The authorizer sees a statement when that is prepared,
//! so the layer's cached statements end with a comment, and the application does not find them in the cache.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rusqlite::config::DbConfig;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, OpenFlags, params_from_iter};

use super::error::{Cause, Error};

/// The page cache has up to 1 MiB. The operating system caches the rest.
const SETTINGS: &str = "PRAGMA synchronous = NORMAL; PRAGMA foreign_keys = ON; PRAGMA cache_size = -1024";
const CACHED_STATEMENTS: usize = 64;
/// How long to wait for a lock. Only a connection that closes, or that recovers the WAL, holds one against the others.
pub(super) const BUSY_TIMEOUT: Duration = Duration::from_mins(1);
/// Instructions of a query between two looks at the clock.
const STEPS_PER_CHECK: i32 = 10_000;

/// No command that keeps the rules inserts enough rows to get from here to SQLite's own limit.
const LARGEST_ROWID: i64 = i64::MAX - (1 << 32);

/// They describe the schema, or SQLite runs them by itself, for `ALTER TABLE` and for virtual tables.
const ALLOWED_PRAGMAS: [&str; 10] = [
    "table_list",
    "index_xinfo",
    "table_info",
    "table_xinfo",
    "index_list",
    "index_info",
    "foreign_key_list",
    "quick_check",
    "data_version",
    "page_size",
];
/// Their results differ from node to node.
const FORBIDDEN_FUNCTIONS: [&str; 8] = [
    "random",
    "randomblob",
    "current_date",
    "current_time",
    "current_timestamp",
    "total_changes",
    "sqlite_version",
    "sqlite_source_id",
];
/// Each with the position of its last time value. Modifiers follow that.
const DATE_FUNCTIONS: [(&str, usize); 7] =
    [("date", 0), ("time", 0), ("datetime", 0), ("julianday", 0), ("unixepoch", 0), ("strftime", 1), ("timediff", 1)];

thread_local! {
    /// Has the built-in date functions, which a writer replaces.
    static PLAIN: rusqlite::Result<Connection> = Connection::open_in_memory();
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// What a connection shares with its hooks.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// Whether the application has the connection.
    pub(super) is_lent: bool,
    /// When a reader's statements are interrupted.
    pub(super) deadline: Option<Instant>,
    /// The length of the WAL after a writer's last commit.
    pub(super) wal_pages: i32,
    /// What the application has tried against the rules.
    violation: Option<&'static str>,
}

#[derive(Debug)]
pub(super) struct Guarded {
    pub(super) db: Connection,
    pub(super) watch: Arc<Mutex<Watch>>,
}

impl Guarded {
    /// The file must exist.
    pub(super) fn open(path: &Path, access: Access) -> rusqlite::Result<Self> {
        let flags = match access {
            Access::Read => OpenFlags::SQLITE_OPEN_READ_ONLY,
            Access::Write => OpenFlags::SQLITE_OPEN_READ_WRITE,
        };
        let db = Connection::open_with_flags(path, flags | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
        db.busy_timeout(BUSY_TIMEOUT)?;
        db.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        db.execute_batch(SETTINGS)?;
        let mut guarded = Guarded { db, watch: Arc::default() };
        guarded.authorize()?;
        match access {
            Access::Read => guarded.limit_time()?,
            Access::Write => {
                guarded.watch_writes()?;
                guarded.replace_functions()?;
            }
        }
        Ok(guarded)
    }

    /// Runs one of the layer's statements.
    pub(super) fn run(&self, sql: &str) -> rusqlite::Result<()> {
        self.db.prepare_cached(sql)?.execute([]).map(drop)
    }

    /// Runs the application's code under the rules. A violation is an error even if the application has ignored it.
    pub(super) fn lend<T>(&self, call: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> Result<T, Error> {
        let was_in_transaction = !self.db.is_autocommit();
        self.watch.lock().is_lent = true;
        let outcome = call(&self.db).map_err(Error::from);
        let mut watch = self.watch.lock();
        watch.is_lent = false;
        match (outcome, watch.violation.take()) {
            (Err(error), _) if error.cause() == Cause::Node => Err(error),
            _ if was_in_transaction && self.db.is_autocommit() => Err(Error::RolledBack),
            (_, Some(what)) => Err(Error::Forbidden(what)),
            (outcome, None) => outcome,
        }
    }

    fn authorize(&mut self) -> rusqlite::Result<()> {
        let watch = self.watch.clone();
        self.db.authorizer(Some(move |context: AuthContext<'_>| {
            let mut watch = watch.lock();
            let Some(what) = forbidden(&context).filter(|_| watch.is_lent) else { return Authorization::Allow };
            watch.violation = Some(what);
            Authorization::Deny
        }))
    }

    fn limit_time(&mut self) -> rusqlite::Result<()> {
        let watch = self.watch.clone();
        let is_late = move || watch.lock().deadline.is_some_and(|deadline| Instant::now() >= deadline);
        self.db.progress_handler(STEPS_PER_CHECK, Some(is_late))
    }

    fn watch_writes(&mut self) -> rusqlite::Result<()> {
        // After `OR ROLLBACK` has ended the transaction, the next statement would be committed without the records.
        let watch = self.watch.clone();
        self.db.commit_hook(Some(move || watch.lock().is_lent))?;
        let watch = self.watch.clone();
        self.db.update_hook(Some(move |_, _: &str, _: &str, rowid| {
            if rowid > LARGEST_ROWID {
                watch.lock().violation = Some("a rowid near the largest, beyond which new rows get random ones,");
            }
        }))?;
        // This also turns the automatic checkpoints off.
        let watch = self.watch.clone();
        self.db.wal_hook(Some(move |_: &mut rusqlite::hooks::Wal, pages| {
            watch.lock().wal_pages = pages;
            Ok(())
        }))
    }

    /// The authorizer would not do for these: it sees neither arguments nor the default values of columns.
    fn replace_functions(&self) -> rusqlite::Result<()> {
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        let refusal = |what: &'static str| {
            let watch = self.watch.clone();
            move || {
                watch.lock().violation = Some(what);
                Err::<Value, _>(rusqlite::Error::UserFunctionError(Error::Forbidden(what).into()))
            }
        };
        for name in FORBIDDEN_FUNCTIONS {
            let refuse = refusal("a function that differs between nodes, such as `random()` or `CURRENT_TIMESTAMP`,");
            self.db.create_scalar_function(name, -1, flags, move |_| refuse())?;
        }
        for (name, last_time) in DATE_FUNCTIONS {
            let refuse = refusal("a date function that reads the node's clock or time zone");
            self.db.create_scalar_function(name, -1, flags | FunctionFlags::SQLITE_DETERMINISTIC, move |call| {
                if reads_clock(call, last_time) { refuse() } else { call_built_in(name, call) }
            })?;
        }
        Ok(())
    }
}

fn forbidden(context: &AuthContext<'_>) -> Option<&'static str> {
    match context.action {
        AuthAction::Transaction { .. } | AuthAction::Savepoint { savepoint_name: "raft_command", .. } => {
            Some("`BEGIN`, `COMMIT` or `ROLLBACK`")
        }
        AuthAction::Attach { .. } | AuthAction::Detach { .. } => Some("`ATTACH`"),
        AuthAction::Pragma { pragma_name, .. } if !ALLOWED_PRAGMAS.contains(&pragma_name) => Some("this `PRAGMA`"),
        // To create a temporary object is to insert it into the temporary schema.
        AuthAction::Insert { .. } if context.database_name == Some("temp") => {
            Some("a temporary table, view or trigger")
        }
        AuthAction::Read { table_name: "raft_records" | "dbstat", .. } => Some("reading what differs between nodes"),
        AuthAction::Insert { table_name }
        | AuthAction::Update { table_name, .. }
        | AuthAction::Delete { table_name }
        | AuthAction::DropTable { table_name }
        | AuthAction::AlterTable { table_name, .. }
        | AuthAction::CreateIndex { table_name, .. }
        | AuthAction::CreateTrigger { table_name, .. }
            if matches!(table_name, "raft_records" | "raft_migrations") =>
        {
            Some("changing the library's tables")
        }
        _ => None,
    }
}

fn reads_clock(call: &Context<'_>, last_time: usize) -> bool {
    let is_local = |position| {
        let (ValueRef::Text(bytes) | ValueRef::Blob(bytes)) = call.get_raw(position) else { return false };
        // SQLite reads up to the first NUL.
        let word = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
        let local: &[&str] =
            if position <= last_time { &["now", "subsec", "subsecond"] } else { &["localtime", "utc"] };
        local.iter().any(|local| word.eq_ignore_ascii_case(local.as_bytes()))
    };
    // A time value that is left out means now.
    call.len() <= last_time || (0..call.len()).any(is_local)
}

fn call_built_in(name: &str, call: &Context<'_>) -> rusqlite::Result<Value> {
    let arguments = (0..call.len()).map(|position| call.get(position)).collect::<Result<Vec<Value>, _>>()?;
    let sql = format!("SELECT {name}({})", vec!["?"; arguments.len()].join(", "));
    PLAIN.with(|db| {
        // Only a lack of memory keeps a database in memory from opening.
        let no_memory =
            |_| rusqlite::Error::SqliteFailure(rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_NOMEM), None);
        db.as_ref().map_err(no_memory)?.prepare_cached(&sql)?.query_one(params_from_iter(arguments), |row| row.get(0))
    })
}
