//! Requests that know the type of their reply.
//!
//! [`Command`] and [`Query`] are what is encoded, but the type of the reply depends on the variant. So each variant
//! that is sent for its reply has a type here, with the same name and fields. The variant says what it does.

use serde::de::DeserializeOwned;

use super::{Command, KeyRange, Put, Query, Range, Txn, TxnReply};

/// A command or a query, together with the type of its reply.
pub trait Request {
    /// The enum as which it is encoded.
    type Message;
    /// What the [response](super::Response) holds if the request succeeds.
    type Reply: DeserializeOwned;

    fn into_message(self) -> Self::Message;
}

/// Declares the request for one variant.
macro_rules! request {
    ($message:ident::$name:ident $({ $($field:ident: $type:ty),+ })? => $reply:ty) => {
        request!(@declare $name $($($field: $type),+)?);

        impl Request for $name {
            type Message = $message;
            type Reply = $reply;

            fn into_message(self) -> $message {
                $message::$name $({ $($field: self.$field),+ })?
            }
        }
    };
    (@declare $name:ident) => {
        #[derive(Clone, Debug)]
        pub struct $name;
    };
    (@declare $name:ident $($field:ident: $type:ty),+) => {
        #[derive(Clone, Debug)]
        pub struct $name {
            $(pub $field: $type),+
        }
    };
}

request!(Command::Prepare => ());
request!(Command::Compact { revision: i64 } => ());
request!(Command::CompactAll => ());
request!(Command::Bump { by: u32 } => ());
request!(Command::Grant { lease: i64, ttl: i64 } => i64);
request!(Command::Revoke { lease: i64 } => ());
request!(Command::Renew { leases: Vec<i64> } => Vec<i64>);
request!(Command::Publish { node: u64, url: String } => ());
request!(Command::Alarm { node: u64, alarm: Option<super::Alarm> } => bool);
request!(Command::PrepareUpgrade => ());
request!(Command::Member { node: u64, edit: super::MemberEdit } => ());

request!(Query::State => super::State);
request!(Query::Slice { range: Range, continues: bool } => super::Slice);
request!(Query::Changes { keys: KeyRange, from: i64 } => super::Changes);
request!(Query::Lease { lease: i64, with_keys: bool } => Option<super::Lease>);
request!(Query::Leases => Vec<i64>);
request!(Query::Upgrade => super::Phase);
request!(Query::ChangeSlice { ranges: Vec<KeyRange>, from: super::ChangeId, with_previous: bool } => super::ChangeSlice);
request!(Query::Members => super::Members);

impl Request for Put {
    type Message = Command;
    type Reply = TxnReply;

    fn into_message(self) -> Command {
        Command::Put(self)
    }
}

impl Request for Txn {
    type Message = Command;
    type Reply = TxnReply;

    fn into_message(self) -> Command {
        Command::Txn(self)
    }
}

/// [`Query::Txn`]: a transaction that cannot write, and so takes no entry in the log. It must be brief.
#[derive(Clone, Debug)]
pub struct ReadTxn(pub Txn);

impl Request for ReadTxn {
    type Message = Query;
    type Reply = TxnReply;

    fn into_message(self) -> Query {
        Query::Txn(self.0)
    }
}

/// [`Query::ShortTxn`].
#[derive(Clone, Debug)]
pub struct ShortTxn(pub Txn);

impl Request for ShortTxn {
    type Message = Query;
    type Reply = TxnReply;

    fn into_message(self) -> Query {
        Query::ShortTxn(self.0)
    }
}
