//! What an application implements.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::time::Duration;

use raft_net::harmless;
use raft_node_api::Cut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::disk::BackgroundChecksum;
use super::format;

/// State that a [`Replica`](crate::Replica) keeps in memory, equal on all nodes.
///
/// # Formats
///
/// Commands, replies and snapshots are stored as `MessagePack`, with the names of fields and variants, so you may reorder
/// these. A node that meets a command or a snapshot with a name that it does not know stops, since it would otherwise
/// differ from the others.
///
/// As in JSON, `Some(None)` and `Some(())` come back as `None`. Use an enum for those.
///
/// # Time
///
/// `apply` must not read a clock. Set [`USES_TIME`](Self::USES_TIME), and [`advance_time`](Self::advance_time) gets a time that
/// is equal on all nodes and in each replay, and never goes back. It comes from the clocks of a majority, through the log.
/// `docs/library/time.md` in the repository says how accurate it is.
///
/// # Upgrades
///
/// Nodes are upgraded one at a time, and may go back, so two versions run side by side. For that to work:
///
/// 1. Raise [`VERSION`](Self::VERSION), and return it from [`needs`](Self::needs) for each new kind of command.
/// 2. Never change what an existing command does, or how it is encoded. Add a variant instead.
/// 3. Give a new field of the state `#[serde(default, skip_serializing_if = "...")]`, and leave it at its default until a
///    new command sets it. With `default` alone, even `None` is written, and stops the older nodes.
///
/// A new field of a command needs the same attributes, and `needs` must return the new version whenever it is set.
///
/// ```
/// # use serde::{Deserialize, Serialize};
/// #[derive(Serialize, Deserialize)]
/// struct Counter {
///     sum: u64,
///     #[serde(default, skip_serializing_if = "Option::is_none")]
///     limit: Option<u64>, // since version 1
/// }
///
/// #[derive(Serialize, Deserialize)]
/// enum Command {
///     Add(u64),
///     Limit(u64), // since version 1
/// }
///
/// # use raft_node_replica as raft_node;
/// impl raft_node::App for Counter {
///     type Command = Command;
///     type Reply = u64;
///     const VERSION: u32 = 1;
///
///     fn needs(command: &Command) -> u32 {
///         match command {
///             Command::Add(_) => 0,
///             Command::Limit(_) => 1,
///         }
///     }
///
///     fn apply(&mut self, command: Command) -> u64 {
///         match command {
///             Command::Add(more) => self.sum = self.sum.saturating_add(more).min(self.limit.unwrap_or(u64::MAX)),
///             Command::Limit(limit) => self.limit = Some(limit),
///         }
///         self.sum
///     }
/// }
/// ```
pub trait App: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// A change of the state; usually an enum.
    type Command: Serialize + DeserializeOwned + Send;
    /// What the caller of [`submit`](crate::Replica::submit) gets. Make it a `Result` if commands can be rejected.
    type Reply: Serialize + DeserializeOwned + Send;

    /// The version of this application. Raise it when you add a command: see [Upgrades](#upgrades).
    const VERSION: u32 = 0;

    /// The first version that can apply `command`.
    ///
    /// The command is [refused](crate::ReplicaError::Refused) until all members, learners too, run and have that version.
    /// After it was accepted once, the cluster requires the version for good, and older programs do not start any more.
    fn needs(command: &Self::Command) -> u32 {
        let _ = command;
        0
    }

    /// Carries out a committed command, on every node.
    ///
    /// The result must depend on the state and the command alone: no clock, no randomness, no iteration over a
    /// `HashMap`. After a restart the commands since the last snapshot are applied again, so do nothing outside the
    /// state. A panic stops the node.
    fn apply(&mut self, command: Self::Command) -> Self::Reply;

    /// Whether `command` is quick: [`apply`](Self::apply) takes microseconds for it, never blocks, and has a short reply. By
    /// default no command is. Neither the state nor a reply depends on this, so nodes may disagree.
    ///
    /// The node's event loop applies a quick command itself if no reader has the state locked, which saves switches of
    /// threads. The loop stands still meanwhile, so a wrong `true` delays heartbeats and all shards of the node, and can cost
    /// the leadership. With the [time](#time), the promise covers the calls around `apply`, as long as no deadline is due.
    ///
    /// Once one command was quick, the loop also decodes short commands, to ask about them. For those that are quick it calls
    /// [`needs`](Self::needs) and the closure of [`serve_clients`](crate::ReplicaBuilder::serve_clients), which must not block.
    ///
    /// The loop leaves a batch to an applier thread if a deadline is due, or the batch has more than 64 KiB or a
    /// command that is not quick. It also does so during a snapshot, a background checksum or a background query.
    ///
    /// An insert into a large `HashMap` is not quick, since it may rehash the map. A `DiskApp` has no quick commands.
    fn is_quick(command: &Self::Command) -> bool {
        let _ = command;
        false
    }

    /// Whether this application uses the [agreed time](#time).
    ///
    /// The time is switched on as soon as all members, learners too, run a program that sets this. From then on, no other
    /// program can open a data directory of the cluster, or join it.
    const USES_TIME: bool = false;

    /// Whether `command` waits until the time is on. Only called with [`USES_TIME`](Self::USES_TIME).
    ///
    /// If you add the time to a running application, return `false` for the existing commands, so that they work during
    /// the upgrade.
    fn needs_time(command: &Self::Command) -> bool {
        let _ = command;
        true
    }

    /// Tells the agreed time, since the Unix epoch. Once the time is on, this is called right before each command, and when
    /// the [next deadline](Self::next_deadline) has come. It may be called at other times, too.
    ///
    /// Keep `now` if `apply` needs it, and do all that is due by `now`. The rules of [`apply`](Self::apply) hold.
    fn advance_time(&mut self, now: Duration) {
        let _ = now;
    }

    /// When [`advance_time`](Self::advance_time) is to be called next, even if no command comes. This is asked after each
    /// batch of entries, so it must be cheap. A deadline that stays in the past costs up to 100 entries a second.
    ///
    /// Without [`USES_TIME`](Self::USES_TIME) no deadline is ever met. The first one is then logged as an error, and fails
    /// `/health` and a [`TestCluster`](crate::testing::TestCluster).
    ///
    /// `check_disk_app` panics then, too. `/readyz` and `/livez` still pass, since neither another node nor a restart
    /// would help. Once the time is switched on, deadlines that were computed from a time of zero are due at once.
    fn next_deadline(&self) -> Option<Duration> {
        None
    }

    /// What [`advance_time`](Self::advance_time) is about to do at `now`, such as the locks that expire. Readers of the
    /// changes get these values from [`Change::events`](crate::Change::events).
    ///
    /// This is called right before each `advance_time` on a node that records its changes, so it must be cheap. The result
    /// must depend on the state and `now` alone. It is not stored. A panic stops the node.
    ///
    /// Events can be added without a new `VERSION`. They are missing from the changes of nodes that run the older
    /// program.
    fn deadline_events(&self, now: Duration) -> Vec<impl Serialize> {
        let _ = now;
        Vec::<()>::new()
    }

    /// A copy of the state that later commands do not change, if that is cheap: `Some(self.clone())` for a state whose large
    /// parts are in persistent collections or behind `Arc`s. Commands wait while this runs.
    ///
    /// [Snapshots](Self::snapshot) and [checksums](Self::background_checksum) are then made from the copy on other threads,
    /// while commands go on. With `None`, the default, commands wait for them.
    ///
    /// While the copy lives, `Arc::make_mut` clones all that is behind the `Arc`. So split a large collection into many.
    ///
    /// What commands change meanwhile is in memory twice. The format of snapshots stays, so a running application can
    /// add this.
    fn cheap_copy(&self) -> Option<Self> {
        None
    }

    /// A checksum of the state, for [`verify`](crate::Replica::verify). With `None`, the default, states are not compared.
    ///
    /// Equal states must have the same checksum in every process and version. [`checksum(self)`](crate::checksum) does that
    /// for a state without a `HashMap` or `HashSet`. Commands wait while this runs, so give a large state a
    /// [`cheap_copy`](Self::cheap_copy).
    fn checksum(&self) -> Option<u64> {
        None
    }

    /// Fixes the present state, as a cheap copy, and returns what computes its checksum on another thread while commands
    /// go on. With `None`, [`checksum`](Self::checksum) is called instead. The default calls `checksum` on a
    /// [`cheap_copy`](Self::cheap_copy), if there is one.
    ///
    /// A node that stops waits for a checksum that it has begun.
    fn background_checksum(&self) -> Option<BackgroundChecksum> {
        let copy = self.cheap_copy()?;
        Some(Box::new(move || Ok(copy.checksum())))
    }

    /// The present state, to be written as a snapshot on another thread. Commands wait while this runs.
    ///
    /// The default takes a [`cheap_copy`](Self::cheap_copy), or else encodes the state into memory. Both write the same bytes.
    /// For a format of your own, implement this and [`restore`](Self::restore).
    fn snapshot(&self) -> Box<dyn Cut> {
        match self.cheap_copy() {
            Some(copy) => Box::new(Copied(copy)),
            None => Box::new(Encoded(format::encode(format::STATE, self))),
        }
    }

    /// Reads what [`snapshot`](Self::snapshot) has written, in this version of the program or an earlier one.
    ///
    /// # Errors
    /// The snapshot cannot be read or decoded. The node stops, or does not start.
    fn restore(data: &mut dyn Read) -> io::Result<Self> {
        format::decode_from(format::STATE, BufReader::new(data))
            .map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
    }
}

/// A state that cannot be encoded fails only the snapshot: the node goes on, and keeps its log.
struct Encoded(Result<Vec<u8>, String>);

impl Cut for Encoded {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.0.map_err(|why| unencodable(&why))?)
    }
}

/// A copy of the state. It is encoded piece by piece, and dropped, on the thread that writes the snapshot.
struct Copied<A>(A);

impl<A: App> Cut for Copied<A> {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        let mut out = BufWriter::new(out);
        out.write_all(&format::STATE)?;
        rmp_serde::encode::write_named(&mut out, &self.0).map_err(|error| match error {
            // The kind of an I/O error tells a full disk.
            rmp_serde::encode::Error::InvalidValueWrite(error) => error.into(),
            error => unencodable(&harmless(&error.to_string())),
        })?;
        out.flush()
    }
}

fn unencodable(why: &str) -> io::Error {
    io::Error::other(format!("the state cannot be encoded: {why}"))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Clone, Serialize, Deserialize)]
    struct Text<const HAS_COPY: bool> {
        text: String,
    }

    impl<const HAS_COPY: bool> App for Text<HAS_COPY> {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): ()) {}

        fn cheap_copy(&self) -> Option<Self> {
            HAS_COPY.then(|| self.clone())
        }
    }

    #[test]
    fn a_copy_is_written_in_the_default_format_and_keeps_the_kind_of_an_error() {
        for text in ["x".to_owned(), "x".repeat(100_000)] {
            let copied = Text::<true> { text: text.clone() };
            let [mut from_copy, mut at_once] = [Vec::new(), Vec::new()];
            copied.snapshot().write_to(&mut from_copy).unwrap();
            Text::<false> { text }.snapshot().write_to(&mut at_once).unwrap();
            assert_eq!(from_copy, at_once);
            let error = copied.snapshot().write_to(&mut io::Cursor::new([0; 5])).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::WriteZero);
        }
    }
}
