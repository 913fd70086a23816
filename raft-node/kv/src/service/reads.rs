//! Ranges, and transactions that cannot write. The store answers a short read itself, and hands a long one over to a
//! pool of threads.

use raft_node_api::Consistency;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::{Done, Error, KvService};
use crate::auth::Caller;
use crate::base::readers::{Allow, Halt, LongRead, ReadPermit, Sink, Size, Weight};
use crate::commands::{Failure, KeyRange, KeyValue, Op, OpReply, Query, Range, RangeReply, Txn, TxnReply, request};

/// Counts the memory of a read.
pub trait Memory: Send + 'static {
    type Error: From<Error> + Send + 'static;
    /// Counts until it is dropped.
    type Charge;

    /// Counts the bytes that the view of a long read keeps in memory. If these grow, the charge is dropped and made anew.
    /// An error ends the read.
    fn charge_view(&self, bytes: usize) -> Result<Self::Charge, Self::Error>;

    /// Is called before the read grows to this size, and from time to time meanwhile. An error ends the read.
    fn reserve(&mut self, size: Size) -> Result<(), Self::Error>;
}

/// A range that is to be read.
pub struct ListRequest<M> {
    pub range: Range,
    /// Whether the count must be that of the whole range, also if the limit leaves out keys.
    pub wants_count: bool,
    pub memory: M,
}

/// What has come of a [`ListRequest`].
pub struct Listed<S, M> {
    pub sink: S,
    pub memory: M,
    /// The revision that was read.
    pub revision: i64,
    /// See [`RangeReply`].
    pub more: bool,
    pub count: u64,
}

/// The checksum of all keys at one revision.
pub struct Hashed {
    pub hash: u32,
    pub revision: i64,
    /// The compaction mark when the read began.
    pub compacted: i64,
}

/// The checksum of the keys that it has been given.
#[derive(Default)]
struct KeyHasher(u32);

impl Sink for KeyHasher {
    fn push(&mut self, item: KeyValue, value: &[u8]) {
        self.0 = item.checksum_with(value, self.0);
    }
}

/// Reads from a view, on a thread of the pool.
type Read<T> = fn(&dyn LongRead, Allow<'_>) -> Result<T, Halt>;

impl KvService {
    /// Answers a transaction that cannot write, at one revision. A long one counts in the `memory` while it is read.
    pub async fn read_txn<M: Memory>(
        &self,
        caller: Option<&Caller>,
        txn: Txn,
        consistency: Consistency,
        memory: M,
    ) -> Result<Done<TxnReply>, M::Error> {
        if let Some(done) = self.read_short(caller, &txn, consistency).await? {
            return Ok(done);
        }
        let (done, _) = Box::pin(self.read_long(caller, txn, true, memory, |read, allow| read.txn(allow))).await?;
        Ok(done)
    }

    /// Reads a range at one revision into a new sink.
    pub async fn list<S: Sink + Default + Send + 'static, M: Memory>(
        &self,
        caller: Option<&Caller>,
        list: ListRequest<M>,
        consistency: Consistency,
    ) -> Result<Done<Listed<S, M>>, M::Error> {
        let ListRequest { range, wants_count, mut memory } = list;
        let wanted = range.revision.max(0);
        let txn = Txn::of(Op::Range(Range { revision: wanted, ..range }));
        let done = match self.read_short(caller, &txn, consistency).await? {
            Some(Done { revision, term, value }) => {
                let mut sink = S::default();
                let reply = pass_on(value, &mut sink, &mut memory)?;
                Done { revision, term, value: (reply, sink) }
            }
            None => {
                let done;
                (done, memory) = self.read_long(caller, txn, wants_count, memory, read_range::<S>).await?;
                done
            }
        };
        let Done { revision, term, value: (RangeReply { more, count, .. }, sink) } = done;
        let value = Listed { sink, memory, revision: if wanted > 0 { wanted } else { revision }, more, count };
        Ok(Done { revision, term, value })
    }

    /// A linearizable checksum of all keys at the `wanted` revision, or at the present one if that is not positive.
    pub async fn hash<M: Memory>(
        &self,
        caller: Option<&Caller>,
        wanted: i64,
        memory: M,
    ) -> Result<Done<Hashed>, M::Error> {
        // Brings this node up to date.
        self.read(None, request::State, Consistency::Linearizable).await?;
        let txn = Txn::of(Op::Range(Range { revision: wanted.max(0), ..Range::of(KeyRange::ALL) }));
        let read: Read<_> = |read, allow| {
            let (_, KeyHasher(hash)) = read_range::<KeyHasher>(read, allow)?;
            Ok((hash, read.compacted()))
        };
        let (done, _) = self.read_long(caller, txn, false, memory, read).await?;
        let Done { revision, term, value: (hash, compacted) } = done;
        let value = Hashed { hash, revision: if wanted > 0 { wanted } else { revision }, compacted };
        Ok(Done { revision, term, value })
    }

    /// `None`: the read is long. The attempt has brought this node up to date, so a view that it makes later is as recent
    /// as the `consistency` demands.
    async fn read_short(
        &self,
        caller: Option<&Caller>,
        txn: &Txn,
        consistency: Consistency,
    ) -> Result<Option<Done<TxnReply>>, Error> {
        if txn.has_many_operations() {
            // As good as the attempt, and far shorter to encode.
            return self.read(caller, request::Upgrade, consistency).await.map(|_| None);
        }
        match self.read(caller, request::ShortTxn(txn.clone()), consistency).await {
            Err(Error::Refused(Failure::TooMuchWork)) => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    /// Waits for a turn, has the store hand the transaction over, and runs `read` on another thread. That ends soon after
    /// this future is dropped. A read that turns out to be heavy while no heavy turn is free begins once more.
    async fn read_long<T: Send + 'static, M: Memory>(
        &self,
        caller: Option<&Caller>,
        txn: Txn,
        wants_counts: bool,
        mut memory: M,
        read: Read<T>,
    ) -> Result<(Done<T>, M), M::Error> {
        let attempts = self.begin_read();
        let readers = self.store().readers();
        for weight in [Weight::Light, Weight::Heavy] {
            let mut turn = timeout_at(attempts.end, readers.turn(weight)).await.map_err(|_| Error::Busy)?;
            let (sender, outcome) = oneshot::channel();
            let run = move |view: Box<dyn LongRead>| {
                let outcome = read_in_turn(view, read, &mut turn, &mut memory, || sender.is_closed());
                drop(turn);
                let _ = sender.send(outcome.map(|value| (value, memory)));
            };
            let runtime = Handle::current();
            let ticket = readers.enter(Box::new(move |view| drop(runtime.spawn_blocking(move || run(view)))));
            let query = Query::View { txn: txn.clone(), wants_counts, ticket: ticket.number };
            let Done { revision, term, value: () } =
                self.ask_here(caller, &query, Consistency::Stale, &attempts).await?;
            drop(ticket);
            let value;
            (value, memory) = outcome.await.map_err(|_| Error::Stopped)??;
            if let Some(value) = value {
                return Ok((Done { revision, term, value }, memory));
            }
            memory.reserve(Size::default())?;
        }
        Err(Error::Busy.into())
    }
}

/// `None`: the turn does not cover the read's work.
fn read_in_turn<T, M: Memory>(
    view: Box<dyn LongRead>,
    read: Read<T>,
    turn: &mut ReadPermit,
    memory: &mut M,
    is_cancelled: impl Fn() -> bool,
) -> Result<Option<T>, M::Error> {
    let mut view_bytes = view.view_bytes();
    let mut charge = Some(memory.charge_view(view_bytes)?);
    let mut count = |size| {
        let bytes = view.view_bytes();
        if bytes != view_bytes {
            view_bytes = bytes;
            drop(charge.take());
            charge = Some(memory.charge_view(bytes)?);
        }
        memory.reserve(size)
    };
    let mut refusal = None;
    let mut is_covered = true;
    let outcome = read(&*view, &mut |size, work| {
        refusal = count(size).err();
        is_covered = turn.covers(work);
        refusal.is_none() && is_covered && !is_cancelled()
    });
    drop(view);
    match (outcome, refusal) {
        (Ok(value), _) => Ok(Some(value)),
        (Err(_), Some(refusal)) => Err(refusal),
        (Err(_), None) if !is_covered => Ok(None),
        (Err(halt), None) => Err(error_of(halt).into()),
    }
}

fn read_range<S: Sink + Default>(read: &dyn LongRead, allow: Allow<'_>) -> Result<(RangeReply, S), Halt> {
    let mut sink = S::default();
    Ok((read.range(&mut sink, allow)?, sink))
}

/// Gives the sink the keys of a transaction that was just one range. Returns the rest of the range's reply.
fn pass_on<M: Memory>(mut reply: TxnReply, sink: &mut impl Sink, memory: &mut M) -> Result<RangeReply, M::Error> {
    let Some((_, OpReply::Range(mut reply))) = reply.replies.pop() else {
        return Err(Error::from(Failure::Malformed).into());
    };
    let bytes = reply.items.iter().map(|item| item.key.len() + item.value.len()).sum();
    memory.reserve(Size { keys: reply.items.len(), bytes })?;
    for mut item in std::mem::take(&mut reply.items) {
        let value = std::mem::take(&mut item.value);
        sink.push(item, &value);
    }
    Ok(reply)
}

fn error_of(halt: Halt) -> Error {
    match halt {
        Halt::Refused(failure) => failure.into(),
        Halt::Failed(error) => {
            tracing::error!(%error, "a read has failed");
            Error::Stopped
        }
        Halt::Abandoned => Error::Stopped,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::base::readers::Readers;

    /// Its view keeps 100 bytes more at each of its five steps.
    struct Growing(Cell<usize>);

    impl LongRead for Growing {
        fn view_bytes(&self) -> usize {
            self.0.get()
        }

        fn compacted(&self) -> i64 {
            0
        }

        fn txn(&self, _: Allow<'_>) -> Result<TxnReply, Halt> {
            Err(Halt::Abandoned)
        }

        fn range(&self, _: &mut dyn Sink, allow: Allow<'_>) -> Result<RangeReply, Halt> {
            for _ in 0..5 {
                self.0.set(self.0.get() + 100);
                if !allow(Size::default(), 0) {
                    return Err(Halt::Abandoned);
                }
            }
            Ok(RangeReply::default())
        }
    }

    /// Takes a view of up to so many bytes.
    struct Limited(usize);

    impl Memory for Limited {
        type Error = Error;
        type Charge = ();

        fn charge_view(&self, bytes: usize) -> Result<(), Error> {
            if bytes <= self.0 { Ok(()) } else { Err(Error::Busy) }
        }

        fn reserve(&mut self, _: Size) -> Result<(), Error> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_read_ends_when_its_view_outgrows_the_memory() {
        let mut turn = Readers::default().turn(Weight::Light).await;
        for (limit, refusal) in [(500, None), (499, Some(Error::Busy))] {
            let view = Box::new(Growing(Cell::new(0)));
            let outcome = read_in_turn(view, read_range::<KeyHasher>, &mut turn, &mut Limited(limit), || false);
            assert_eq!(outcome.err(), refusal);
        }
    }
}
