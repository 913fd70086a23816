//! Ranges, and transactions that cannot write. The store answers a short read itself, and hands a long one over to a
//! pool of threads.

use raft_node_api::Consistency;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::{Done, Error, KvService};
use crate::auth::Caller;
use crate::base::readers::{Allow, Halt, LongRead, Sink, Size};
use crate::commands::{Failure, Op, OpReply, Query, Range, RangeReply, Txn, TxnReply, request};

/// Counts the memory of a read.
pub trait Memory: Send + 'static {
    type Error: From<Error> + Send + 'static;

    /// Is called before the read grows to this size, and from time to time meanwhile. An error ends the read.
    fn reserve(&mut self, size: Size) -> Result<(), Self::Error>;
}

/// For a read whose sink keeps nothing, or that has only a few keys.
pub struct Uncounted;

impl Memory for Uncounted {
    type Error = Error;

    fn reserve(&mut self, _: Size) -> Result<(), Error> {
        Ok(())
    }
}

/// A range, and where its keys go.
pub struct List<S, M> {
    pub range: Range,
    /// Whether the count must be that of the whole range, also if the limit leaves out keys.
    pub wants_count: bool,
    pub sink: S,
    pub memory: M,
}

/// What has come of a [`List`].
pub struct Listed<S, M> {
    pub sink: S,
    pub memory: M,
    /// The revision that was read.
    pub revision: i64,
    /// See [`RangeReply`].
    pub more: bool,
    pub count: u64,
}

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

    /// Reads a range at one revision.
    pub async fn list<S: Sink + Send + 'static, M: Memory>(
        &self,
        caller: Option<&Caller>,
        list: List<S, M>,
        consistency: Consistency,
    ) -> Result<Done<Listed<S, M>>, M::Error> {
        let List { range, wants_count, mut sink, mut memory } = list;
        let wanted = range.revision.max(0);
        let txn = Txn::of(Op::Range(Range { revision: wanted, ..range }));
        let done = match self.read_short(caller, &txn, consistency).await? {
            Some(Done { revision, term, value }) => {
                let reply = pass_on(value, &mut sink, &mut memory)?;
                Done { revision, term, value: (reply, sink) }
            }
            None => {
                let read = move |read: &dyn LongRead, allow: Allow<'_>| Ok((read.range(&mut sink, allow)?, sink));
                let done;
                (done, memory) = self.read_long(caller, txn, wants_count, memory, read).await?;
                done
            }
        };
        let Done { revision, term, value: (RangeReply { more, count, .. }, sink) } = done;
        let value = Listed { sink, memory, revision: if wanted > 0 { wanted } else { revision }, more, count };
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
        match self.read(caller, request::ShortTxn(txn.clone()), consistency).await {
            Err(Error::Refused(Failure::TooMuchWork)) => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    /// Waits for a turn, has the store hand the transaction over, and runs `read` on another thread. That ends soon after
    /// this future is dropped.
    async fn read_long<T: Send + 'static, M: Memory>(
        &self,
        caller: Option<&Caller>,
        txn: Txn,
        wants_counts: bool,
        mut memory: M,
        read: impl FnOnce(&dyn LongRead, Allow<'_>) -> Result<T, Halt> + Send + 'static,
    ) -> Result<(Done<T>, M), M::Error> {
        let attempts = self.begin_read();
        let readers = self.store().readers();
        let turn = timeout_at(attempts.end, readers.turns.clone().acquire_owned()).await.map_err(|_| Error::Busy)?;
        let (sender, outcome) = oneshot::channel();
        let run = move |view: Box<dyn LongRead>| {
            let mut refusal = None;
            let outcome = read(&*view, &mut |size| {
                refusal = memory.reserve(size).err();
                refusal.is_none() && !sender.is_closed()
            });
            let _ = sender.send(match outcome {
                Ok(value) => Ok((value, memory)),
                Err(halt) => Err(refusal.unwrap_or_else(|| error_of(halt).into())),
            });
            drop((view, turn));
        };
        let runtime = Handle::current();
        let ticket = readers.enter(Box::new(move |view| drop(runtime.spawn_blocking(move || run(view)))));
        let query = Query::View { txn, wants_counts, ticket: ticket.number };
        let Done { revision, term, value: () } = self.ask_here(caller, &query, Consistency::Stale, &attempts).await?;
        drop(ticket);
        let (value, memory) = outcome.await.map_err(|_| Error::Stopped)??;
        Ok((Done { revision, term, value }, memory))
    }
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
