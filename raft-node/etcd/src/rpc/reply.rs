//! Replies on their way out. They count as buffered from when they are in memory until they are sent.

use std::sync::Arc;

use bytes::Bytes;
use raft_node_kv::commands::Failure;
use raft_node_kv::service::{Error, Memory, Size};
use tonic::Code;

use super::format::{Format, Message, PREFIX, Response};
use super::spare::SPARE;
use crate::api::{Client, SMALL_BYTES};
use crate::base::blocking;
use crate::base::blocking::LARGE_BYTES;
use crate::base::budget::{Budget, Charge};
use crate::base::errors::{Status, status};

/// Memory that a key in a reply takes besides its bytes: its fields, the allocator's share, and room to sort it.
pub(crate) const KEY_BYTES: usize = 192;
/// Bytes that the names and numbers of a key take in JSON, roughly.
const KEY_TEXT: usize = 128;

/// Why a reply is not sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unsent {
    /// No retry can help.
    #[error("reply is too large: {}; read in pages", beyond(*.limit))]
    TooLarge { limit: usize },
    #[error(transparent)]
    Failed(#[from] Error),
}

fn beyond(limit: usize) -> String {
    format!("it needs more than the {limit} bytes that one connection gets, half of `etcd.max_buffered_bytes`")
}

impl Unsent {
    /// The status of a request that may have written. Its client must not think that nothing was done.
    pub(crate) fn after_write(self) -> Status {
        match self {
            Unsent::TooLarge { limit } => {
                status(Code::ResourceExhausted, format!("{}: {}", Failure::ReplyTooLarge, beyond(limit)))
            }
            Unsent::Failed(Error::Stopped) => Error::TimedOut.into(),
            Unsent::Failed(_) => Failure::ReplyTooLarge.into(),
        }
    }
}

impl From<Unsent> for Status {
    fn from(unsent: Unsent) -> Status {
        match unsent {
            Unsent::TooLarge { .. } => status(Code::ResourceExhausted, unsent),
            Unsent::Failed(error) => error.into(),
        }
    }
}

/// Fails if so many bytes would not fit even on an idle node.
pub(crate) fn check_size(client: &Client, bytes: usize) -> Result<(), Unsent> {
    let limit = client.buffered.limit();
    if bytes > limit.max(SMALL_BYTES) { Err(Unsent::TooLarge { limit }) } else { Ok(()) }
}

/// Counts only the view of a long read. For a read whose sink keeps nothing, or that has only a few keys.
pub(crate) struct ViewMemory {
    /// The node's budget. A view is no part of what the connection gets, which limits the reply.
    buffered: Arc<Budget>,
}

impl ViewMemory {
    pub(crate) fn new(client: &Client) -> Self {
        ViewMemory { buffered: client.api.metrics.buffered.clone() }
    }
}

impl Memory for ViewMemory {
    type Error = Error;
    type Charge = Option<Charge>;

    fn charge_view(&self, bytes: usize) -> Result<Option<Charge>, Error> {
        // On an idle node, any view must fit beside the largest reply.
        let bytes = bytes.min(self.buffered.limit() / 2);
        (bytes > SMALL_BYTES).then(|| self.buffered.charge(bytes).ok_or(Error::Busy)).transpose()
    }

    fn reserve(&mut self, _: Size) -> Result<(), Error> {
        Ok(())
    }
}

/// Counts the keys of a reply as buffered while they are read, and the view that they are read from.
pub(crate) struct Reservation {
    client: Arc<Client>,
    /// `None`: the keys are few.
    pub(crate) charge: Option<Charge>,
}

impl Reservation {
    pub(crate) fn new(client: Arc<Client>) -> Self {
        Reservation { client, charge: None }
    }
}

impl Memory for Reservation {
    type Error = Unsent;
    type Charge = Option<Charge>;

    fn charge_view(&self, bytes: usize) -> Result<Option<Charge>, Unsent> {
        Ok(ViewMemory::new(&self.client).charge_view(bytes)?)
    }

    fn reserve(&mut self, size: Size) -> Result<(), Unsent> {
        let bytes = size.bytes + size.keys * KEY_BYTES;
        if self.charge.as_ref().is_none_or(|charge| charge.bytes() != bytes) {
            check_size(&self.client, bytes)?;
            self.charge = None;
            self.charge = self.client.charge(bytes)?;
        }
        Ok(())
    }
}

/// Bytes that count as buffered until they have been sent.
struct Charged(Vec<u8>, #[expect(dead_code, reason = "it is dropped")] Charge);

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Charged {
    fn drop(&mut self) {
        SPARE.give_back(std::mem::take(&mut self.0));
    }
}

/// Counts bytes that must be sent whatever the limit.
pub(super) fn forced(budget: &Arc<Budget>, bytes: Vec<u8>) -> Bytes {
    if bytes.len() <= SMALL_BYTES {
        return bytes.into();
    }
    let charge = budget.force(bytes.len());
    Bytes::from_owner(Charged(bytes, charge))
}

/// What a call with one response returns.
pub(crate) trait Reply: Send + 'static {
    /// Its bytes in protobuf.
    fn length(&self) -> usize;

    /// Whether its request has only read, although that kind of request may write.
    fn is_read_only(&self) -> bool {
        false
    }

    fn into_response(self, client: &Client, format: Format) -> impl Future<Output = Result<Response, Unsent>> + Send;
}

impl<T: Message> Reply for T {
    fn length(&self) -> usize {
        self.encoded_len()
    }

    fn into_response(self, client: &Client, format: Format) -> impl Future<Output = Result<Response, Unsent>> + Send {
        WithKeys { message: self, keys: 0, is_read_only: false }.into_response(client, format)
    }
}

/// A message, and the number of keys in it. Short keys take far more memory than protobuf needs for them.
pub(crate) struct WithKeys<T> {
    pub(crate) message: T,
    pub(crate) keys: usize,
    pub(crate) is_read_only: bool,
}

impl<T: Message> Reply for WithKeys<T> {
    fn length(&self) -> usize {
        self.message.encoded_len()
    }

    fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    async fn into_response(self, client: &Client, format: Format) -> Result<Response, Unsent> {
        let WithKeys { message, keys, .. } = self;
        let length = message.encoded_len();
        let memory = length + keys * KEY_BYTES;
        let bytes = if memory <= LARGE_BYTES {
            format.encode(&message, length)
        } else {
            let encoded = if format == Format::Grpc { PREFIX + length } else { length / 3 * 4 + keys * KEY_TEXT };
            check_size(client, memory.max(encoded))?;
            // The message counts only for the node: with its encoding it may be twice what a connection gets.
            let for_message = client.api.metrics.buffered.charge(memory).ok_or(Error::Busy)?;
            let for_encoding = client.charge(encoded)?;
            let encode = move || {
                let _charges = (for_message, for_encoding);
                let bytes = format.encode(&message, length);
                drop(message);
                bytes
            };
            Box::pin(blocking::run(true, encode)).await?
        };
        check_size(client, bytes.len())?;
        Ok(format.success(match client.charge(bytes.len())? {
            Some(charge) => Bytes::from_owner(Charged(bytes, charge)),
            None => bytes.into(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn views_are_refused_when_the_budget_is_used_up_but_never_on_an_idle_node() {
        let memory = ViewMemory { buffered: Budget::new(1 << 20) };
        let charges = [usize::MAX, 400 << 10].map(|bytes| memory.charge_view(bytes).unwrap());
        assert_eq!(memory.charge_view(400 << 10).err(), Some(Error::Busy));
        drop(charges);
        assert_eq!(memory.buffered.used(), 0);
    }
}
