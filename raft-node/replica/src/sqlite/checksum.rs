//! The checksum of a database's schema and rows. Nodes of different releases compare it, so it must not change.
//!
//! It is the sum of the CRC-32C of each row, so it depends neither on the layout of the file nor on the order of a scan.

use crc32c::{crc32c, crc32c_append};
use rusqlite::Connection;
use rusqlite::types::ValueRef;

const SCHEMA: &str = "SELECT type, name, sql FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'";
/// A virtual table counts with its rows. Its shadow tables depend on how commands were batched.
const TABLES: &str = "
    SELECT name FROM pragma_table_list
    WHERE schema = 'main' AND type IN ('table', 'virtual') AND name != 'raft_records'
        AND (name NOT GLOB 'sqlite_*' OR name = 'sqlite_sequence')";

pub(super) fn of(db: &Connection) -> rusqlite::Result<u64> {
    let mut sum = sum_of_rows(db, SCHEMA, 0)?;
    for table in db.prepare(TABLES)?.query_map([], |row| row.get::<_, String>(0))? {
        let table = table?;
        let select = format!("SELECT * FROM \"{}\"", table.replace('"', "\"\""));
        sum = sum.wrapping_add(sum_of_rows(db, &select, crc32c(table.as_bytes()))?);
    }
    Ok(sum)
}

fn sum_of_rows(db: &Connection, select: &str, seed: u32) -> rusqlite::Result<u64> {
    let mut select = db.prepare(select)?;
    let columns = select.column_count();
    let mut rows = select.query([])?;
    let mut sum = 0u64;
    while let Some(row) = rows.next()? {
        let crc = (0..columns).try_fold(seed, |crc, column| row.get_ref(column).map(|value| append(crc, value)))?;
        sum = sum.wrapping_add(crc.into());
    }
    Ok(sum)
}

fn append(crc: u32, value: ValueRef<'_>) -> u32 {
    let (kind, number, bytes): (u8, u64, &[u8]) = match value {
        ValueRef::Null => (0, 0, &[]),
        ValueRef::Integer(integer) => (1, integer.cast_unsigned(), &[]),
        ValueRef::Real(real) => (2, real.to_bits(), &[]),
        ValueRef::Text(text) => (3, text.len() as u64, text),
        ValueRef::Blob(blob) => (4, blob.len() as u64, blob),
    };
    [&[kind][..], &number.to_le_bytes(), bytes].into_iter().fold(crc, crc32c_append)
}
