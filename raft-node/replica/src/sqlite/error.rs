//! Why the layer fails, and what an error of `apply` says about the other nodes.

use std::io;

use rusqlite::ErrorCode;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Sql(#[from] rusqlite::Error),
    #[error("cannot write a file beside the database: {0}")]
    File(#[from] io::Error),
    #[error("{0} is not allowed in a replicated database")]
    Forbidden(&'static str),
    #[error("a statement has rolled back the whole transaction: use `ABORT` in place of `ROLLBACK`")]
    RolledBack,
    #[error("`next_deadline` or `deadline_events` has changed the database")]
    NotReadOnly,
    #[error(
        "{source}. The database has only {version} of this program's migrations, and `apply` must handle that schema: see \
         `schema_version`"
    )]
    OlderSchema { version: u32, source: Box<Error> },
    #[error("migration {version} fails: {source}")]
    Migration { version: u32, source: Box<Error> },
    #[error("it leaves a row in the table `{0}` that violates a foreign key")]
    ForeignKey(String),
    #[error("migration {0} differs from the one that has run on the database: restore its text, and append a new one")]
    Edited(u32),
    #[error("the database has {found} migrations, but this program has only {own}")]
    NewerSchema { found: u32, own: u32 },
    #[error("the file is no database of a `SqlApp`, or is of a newer version of the library")]
    Foreign,
    #[error("the database in the snapshot is corrupt: {0}")]
    Corrupt(String),
}

/// How SQLite's messages begin for errors that a command's values cause, and that have no code of their own. Any other message
/// with the generic code may be about the schema.
const ERRORS_OF_VALUES: [&str; 10] = [
    "malformed JSON",
    "bad JSON path",
    "JSON ",
    "json_object() labels",
    "integer overflow",
    "LIKE or GLOB pattern too complex",
    "ESCAPE expression",
    "fts5: ",
    "unterminated string",
    "unknown special query",
];

/// What an error depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The command and the rows, as with a constraint. Every node meets the error.
    Data,
    /// Perhaps the program's SQL, as with a missing column. Every node with this program meets the error.
    Statement,
    /// This node, as with a full disk. That is also the guess for a code that is not known.
    Node,
}

impl Error {
    pub(super) fn cause(&self) -> Cause {
        use rusqlite::Error as Sql;
        match self {
            Error::Forbidden(_) => Cause::Data,
            Error::Sql(Sql::SqliteFailure(error, message)) => match error.code {
                ErrorCode::ConstraintViolation | ErrorCode::TooBig | ErrorCode::TypeMismatch => Cause::Data,
                ErrorCode::AuthorizationForStatementDenied | ErrorCode::ParameterOutOfRange => Cause::Statement,
                _ if i32::from(error.extended_code) & 0xff == rusqlite::ffi::SQLITE_ERROR => {
                    let message = message.as_deref().unwrap_or_default();
                    let is_of_values = ERRORS_OF_VALUES.iter().any(|start| message.starts_with(start));
                    if is_of_values { Cause::Data } else { Cause::Statement }
                }
                _ => Cause::Node,
            },
            Error::Sql(
                Sql::QueryReturnedNoRows
                | Sql::QueryReturnedMoreThanOneRow
                | Sql::StatementChangedRows(_)
                | Sql::IntegralValueOutOfRange(..)
                | Sql::InvalidColumnType(..)
                | Sql::FromSqlConversionFailure(..)
                | Sql::ToSqlConversionFailure(_)
                | Sql::UserFunctionError(_)
                | Sql::Utf8Error(..)
                | Sql::NulError(_),
            ) => Cause::Data,
            // The others come from rusqlite's checks of a call.
            Error::Sql(_) => Cause::Statement,
            _ => Cause::Node,
        }
    }
}
