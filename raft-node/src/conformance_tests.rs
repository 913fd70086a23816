use std::cell::Cell;
use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::kv::{Command, KvIdentity, KvOptions, KvStore, Query};
use crate::sessions::Once;
use crate::state_machine::Cut;

/// What is wrong with a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Fault {
    #[default]
    None,
    /// It also replies to entries that are no commands.
    RepliesToAll,
    /// It counts only commands as applied.
    LosesCount,
    /// Its replies depend on the size of the batch.
    KnowsBatches,
    /// It applies commands only if somebody waits for the replies.
    Lazy,
    /// It gives its first prompt answer again and again.
    CachesForEver,
    /// It makes an answer when the query is announced, and gives that even if an entry is applied in between.
    AnswersEarly,
    /// It skips commands while it catches up.
    Hurries,
    /// Its snapshot holds the state at the time of writing, not of the cut.
    CutsLate,
    CannotBeRestored,
    /// A restore adds to its old state, instead of replacing it.
    RestoresOnTop,
}

/// Adds up the lengths of all commands, and may have a fault.
#[derive(Default)]
struct Sum {
    fault: Fault,
    applied: LogIndex,
    total: Arc<AtomicU64>,
    cached: Cell<Option<u64>>,
    skips: bool,
}

impl Sum {
    fn sum(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    fn add(&self, more: u64) {
        self.total.fetch_add(more, Ordering::Relaxed);
    }
}

impl StateMachine for Sum {
    type Error = Infallible;

    fn applied(&self) -> LogIndex {
        self.applied
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Infallible> {
        for entry in entries.iter() {
            let is_command = entry.kind == EntryKind::Command;
            if is_command && !self.skips && (self.fault != Fault::Lazy || replies.wanted()) {
                self.add(entry.payload.len() as u64);
            }
            if is_command || self.fault == Fault::RepliesToAll {
                let batch = if self.fault == Fault::KnowsBatches { entries.len() as u64 } else { 0 };
                replies.push(&(self.sum() + batch).to_be_bytes());
            }
            if is_command || self.fault != Fault::LosesCount {
                self.applied = self.applied.next();
            }
        }
        Ok(())
    }

    fn query(&mut self, _: &[u8], answer: &mut BytesMut) -> Result<(), Infallible> {
        answer.extend_from_slice(&self.sum().to_be_bytes());
        Ok(())
    }

    fn query_promptly(&mut self, _: &[u8], answer: &mut BytesMut) -> Result<bool, Infallible> {
        let cached = self.cached.take();
        if self.fault == Fault::CachesForEver {
            self.cached.set(cached.or(Some(self.sum())));
        }
        Ok(cached.inspect(|sum| answer.extend_from_slice(&sum.to_be_bytes())).is_some())
    }

    fn prefetch(&self, _: &[&[u8]]) {
        if self.fault == Fault::AnswersEarly {
            self.cached.set(Some(self.sum()));
        }
    }

    fn set_catching_up(&mut self, is_catching_up: bool) {
        self.skips = is_catching_up && self.fault == Fault::Hurries;
    }

    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, Infallible> {
        let total = if self.fault == Fault::CutsLate { self.total.clone() } else { Arc::new(self.sum().into()) };
        Ok(Some(Box::new(Sum { total, ..Sum::default() })))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &mut dyn Read) -> Result<(), RestoreError<Infallible>> {
        if self.fault == Fault::CannotBeRestored {
            return Err(RestoreError::Unsupported);
        }
        let mut sum = [0; 8];
        data.read_exact(&mut sum)?;
        if self.fault != Fault::RestoresOnTop {
            self.total = Arc::default();
        }
        self.add(u64::from_be_bytes(sum));
        self.applied = meta.last.index;
        Ok(())
    }
}

impl Cut for Sum {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.sum().to_be_bytes())
    }
}

#[test]
fn each_rule_is_found_broken() {
    let check = |fault| {
        let create = || Sum { fault, ..Sum::default() };
        catch_unwind(AssertUnwindSafe(|| run(create, &["a", "bcd", "ef", "ghij"], &["?"])))
    };
    assert!(check(Fault::None).is_ok());
    for (fault, complaint) in [
        (Fault::RepliesToAll, "one reply for each command"),
        (Fault::LosesCount, "`applied` must be the last entry"),
        (Fault::KnowsBatches, "where each entry is a batch"),
        (Fault::Lazy, "nobody waited"),
        (Fault::CachesForEver, "`query_promptly` differs"),
        (Fault::AnswersEarly, "`prefetch` makes a difference"),
        (Fault::Hurries, "`set_catching_up` makes a difference"),
        (Fault::CutsLate, "than before the snapshot"),
        (Fault::CannotBeRestored, "as every machine must that can be cut"),
        (Fault::RestoresOnTop, "one that had a state"),
    ] {
        let panic = check(fault).expect_err("it is not right");
        let message = panic.downcast_ref::<String>().cloned().unwrap_or_default();
        assert!(message.contains(complaint), "{fault:?}: {message}");
    }
}

#[test]
fn sessions_around_a_machine_pass() {
    run(|| Once::new(Sum::default()), &["a", "bcd", "ef", "ghij"], &["?"]);
}

#[test]
fn the_key_value_store_passes() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut count = 0;
    let create = || {
        count += 1;
        let identity = KvIdentity { cluster: "test".into(), node: NodeId(1) };
        KvStore::open(dir.path().join(count.to_string()), &identity, &KvOptions::default()).expect("it is empty")
    };
    let (key, value) = (&b"a"[..], &b"1"[..]);
    let commands = [
        Command::Put { key, value }.encode(),
        Command::Cas { key, expected: 2, value: b"2" }.encode(),
        Command::Cas { key, expected: 2, value: b"3" }.encode(),
        Command::Register.encode(),
        Command::Put { key: b"b", value }.encode(),
        Command::Delete { key }.encode(),
        Command::Delete { key }.encode(),
        b"nonsense"[..].into(),
    ];
    let queries =
        [Query::Get { key }.encode(), Query::Scan { start: b"", end: None, limit: 9 }.encode(), b"\xff"[..].into()];
    run(create, &commands, &queries);
}
