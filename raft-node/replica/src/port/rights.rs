//! What an application gives in order to serve clients that are no members: its queries, and the closure with the rights.

use std::fmt::Display;
use std::marker::PhantomData;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use raft_core::GroupId;
use raft_net::{ClientConnection, harmless};
use raft_node_api::ShardId;
use raft_node_api::protocol::DEFAULT_ADMINISTRATOR;
use raft_node_remote::wire::{self, ReadAt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinHandle;

use crate::application::disk::AppError;
use crate::application::replicated::{Application, State};
use crate::error::{ReplicaError, caught};
use crate::state::feed::Feed;
use crate::state::reads;
use crate::state::shared::Shared;

/// The queries that a [`Remote`](crate::Remote) can send. Implement it for your [`App`](crate::App) or
/// [`DiskApp`](crate::DiskApp), and call [`serve_clients`](crate::ReplicaBuilder::serve_clients).
///
/// Queries and answers have the [formats](crate::App#formats) of commands and replies, but are never stored. A node
/// refuses a query that it does not know, so upgrade the nodes before their clients.
pub trait Queries {
    /// What a client asks; usually an enum.
    type Query: Serialize + DeserializeOwned + Send;
    /// What the client gets. If queries can fail, make it a `Result`, or implement [`TryQueries`] instead.
    type Answer: Serialize + DeserializeOwned + Send;

    /// Answers a query, on one node. Commands wait while this runs, so it must be short, whatever a client asks. It must
    /// change nothing. After a panic the query is refused, and the node goes on.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// For a query that may take long: fixes the present state, and returns what answers the query on a thread for blocking
    /// work. With `None`, the default, [`query`](Self::query) is called instead.
    ///
    /// Commands wait while this runs, but go on while the closure does, which must not see them. So make a cheap copy or open
    /// a read transaction here, and read in the closure. It counts as one of the node's 64 [queries](crate::Replica::query),
    /// and a node that stops waits for it.
    fn background_query(&self, query: &Self::Query) -> Option<Box<dyn FnOnce() -> Self::Answer + Send>> {
        let _ = query;
        None
    }
}

/// [`Queries`] that can fail, as those of a database can. Implement one of the two traits: the first implies this one.
///
/// An error reaches the caller as [`ReplicaError::Refused`], with its message. The node goes on.
pub trait TryQueries {
    /// What a client asks; usually an enum.
    type Query: Serialize + DeserializeOwned + Send;
    /// What the client gets if the query succeeds.
    type Answer: Serialize + DeserializeOwned + Send + 'static;

    /// Answers a query as [`Queries::query`] does, or fixes the state for it as [`Queries::background_query`] does.
    ///
    /// # Errors
    /// The query is refused.
    fn try_query(&self, query: Self::Query) -> Result<Answering<Self::Answer>, AppError>;
}

/// How a [query](TryQueries::try_query) is answered.
#[non_exhaustive]
pub enum Answering<Answer> {
    /// With this value.
    Now(Answer),
    /// By this closure, on a thread for blocking work, while commands go on.
    Later(Box<dyn FnOnce() -> Result<Answer, AppError> + Send>),
}

impl<S: Queries<Answer: 'static>> TryQueries for S {
    type Query = S::Query;
    type Answer = S::Answer;

    fn try_query(&self, query: S::Query) -> Result<Answering<S::Answer>, AppError> {
        Ok(match self.background_query(&query) {
            Some(later) => Answering::Later(Box::new(|| Ok(later()))),
            None => Answering::Now(self.query(query)),
        })
    }
}

/// What the caller of a query that has failed is told.
pub(crate) fn query_failed(error: impl Display) -> ReplicaError {
    ReplicaError::Refused(format!("the query has failed: {}", harmless(&error.to_string())))
}

/// What has become of a query when the state is unlocked again.
pub(crate) enum Queried {
    /// The encoded answer.
    Answered(Vec<u8>),
    InBackground(JoinHandle<Result<Vec<u8>, ReplicaError>>),
    /// The node has too many queries in the background.
    NoRoom,
    /// This node's program cannot answer the query, for this reason. That of another node may.
    Declined(String),
}

/// What a client asks for. The closure of [`serve_clients`](crate::ReplicaBuilder::serve_clients) decides about it.
#[derive(Debug)]
#[non_exhaustive]
pub enum Call<'a, Command, Query> {
    /// To have this command applied.
    Submit(&'a Command),
    /// To have this query answered.
    Query(&'a Query),
    /// To read the stream of changes, which shows the commands and replies of all clients.
    Watch,
    /// To administer the cluster, as the commands of the program `raft-node` do.
    Admin(Admin),
}

/// An administrative [`Call`].
///
/// For a call of a [`ShardsAdmin`](crate::ShardsAdmin), the closure is asked first without a shard. It is then asked for the
/// shard that the call names, or for each shard in a backup. All answers must allow the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Admin {
    /// Adds, promotes, moves or removes members. With `Shards`, no client changes the members of a shard, or removes or
    /// demotes a node that has copies.
    ChangeMembers,
    /// Makes another node the leader.
    TransferLeadership,
    /// Has a node write a snapshot, and compact its log.
    Snapshot,
    /// Has all members compute a checksum of their state.
    Verify,
    /// Takes a backup, **which shows the whole state**.
    Backup,
    /// Reads the placement of shards, or a node's troubles with their details, which may quote the application's data.
    ///
    /// The program `raft-node` also needs this for `shards backup --local`, and for the default of `--copies`.
    Inspect,
    /// Creates a shard.
    CreateShard,
    /// Deletes a shard for good.
    DeleteShard,
    /// Moves one copy of a shard, drains or undrains a node, or balances the copies.
    MoveCopies,
    /// Adds, replaces or removes a node of `Shards`, and moves its copies.
    ChangeNodes,
    /// Rebuilds one copy of a shard from the others.
    Repair,
    /// Lets a shard that has no majority go on from one copy or from none, or discards the copies from before that.
    Recover,
    /// Restores shards from a backup that the client uploads.
    Restore,
}

impl Admin {
    /// Completes the sentence "the client may not ...".
    pub(crate) fn action(self) -> &'static str {
        match self {
            Admin::ChangeMembers => "change the members",
            Admin::TransferLeadership => "transfer leadership",
            Admin::Snapshot => "ask for a snapshot",
            Admin::Verify => "ask for checksums",
            Admin::Backup => "take a backup",
            Admin::Inspect => "inspect the shards",
            Admin::CreateShard => "create this shard",
            Admin::DeleteShard => "delete this shard",
            Admin::MoveCopies => "move copies",
            Admin::ChangeNodes => "add, replace or remove nodes",
            Admin::Repair => "repair this copy",
            Admin::Recover => "recover this shard",
            Admin::Restore => "restore a backup",
        }
    }
}

/// The query type of an application's state.
pub(crate) type QueryOf<A> = <<A as Application>::State as TryQueries>::Query;

/// Who makes a call, and in which group.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) name: &'a str,
    pub(crate) group: GroupId,
}

impl Caller<'_> {
    /// A member calls on behalf of its own program, so it needs no rights.
    pub(crate) fn is_member(&self) -> bool {
        ClientConnection::node_named(self.name).is_some()
    }

    /// Names the shard at the end of a sentence. Empty for any other group.
    pub(crate) fn place(&self) -> String {
        ShardId::of(self.group).map_or_default(|(shard, _)| format!(" (in shard {shard})"))
    }
}

type AdminRights = Arc<dyn Fn(Caller<'_>, Admin) -> Result<(), ReplicaError> + Send + Sync>;

/// Whose commands, queries and polls a replica takes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Audience {
    /// Only those of other nodes.
    Members,
    /// Also those of the clients that the closure allows.
    Clients,
    /// The replica is the home group of a node with shards. No node takes a client's call in that group.
    Home,
}

/// The rights of a replica's clients. By default it serves no `Remote`, and only one client may administer it.
pub(crate) struct Rights<A> {
    audience: Audience,
    /// There if the node answers queries.
    typed: Option<Arc<dyn Typed<A>>>,
    admin: Option<AdminRights>,
}

impl<A> Default for Rights<A> {
    fn default() -> Self {
        Rights { audience: Audience::Members, typed: None, admin: None }
    }
}

impl<A> Clone for Rights<A> {
    fn clone(&self) -> Self {
        Rights { audience: self.audience, typed: self.typed.clone(), admin: self.admin.clone() }
    }
}

impl<A> Rights<A> {
    /// The rights in the home group, on a node whose other groups have these rights. Clients can only administer it.
    pub(crate) fn of_home<H>(&self) -> Rights<H> {
        Rights { audience: Audience::Home, typed: None, admin: self.admin.clone() }
    }

    /// Refuses a client that calls the home group as if that were a shard.
    pub(crate) fn check_group(&self, caller: Caller<'_>) -> Result<(), ReplicaError> {
        if self.audience != Audience::Home || caller.is_member() {
            return Ok(());
        }
        Err(ReplicaError::Refused("this cluster has shards, and the call names none: use `.shard(id)`".to_owned()))
    }

    /// Why this node takes none of the caller's commands, queries and polls, if it takes none. Another node may.
    pub(crate) fn why_not_served(&self, caller: Caller<'_>) -> Option<&'static str> {
        let is_served = self.audience == Audience::Clients || caller.is_member();
        (!is_served).then_some("this node serves no clients: its program has not called `serve_clients`")
    }

    pub(crate) fn check_admin(&self, caller: Caller<'_>, admin: Admin) -> Result<(), ReplicaError> {
        match &self.admin {
            Some(check) => check(caller, admin),
            None if caller.is_member() || caller.name == DEFAULT_ADMINISTRATOR => Ok(()),
            None => Err(ReplicaError::Refused(format!(
                "client `{}` may not administer the cluster: only `{DEFAULT_ADMINISTRATOR}` may, unless the closure of \
                 `serve_clients` allows others",
                caller.name
            ))),
        }
    }
}

impl<A: Application> Rights<A> {
    pub(crate) fn new(
        allows: impl Fn(&str, GroupId, Call<'_, A::Command, QueryOf<A>>) -> bool + Send + Sync + 'static,
    ) -> Self
    where
        A::State: TryQueries,
    {
        let closure = Arc::new(Closure { allows, application: PhantomData::<fn() -> A> });
        let typed = closure.clone();
        Rights {
            audience: Audience::Clients,
            typed: Some(typed),
            admin: Some(Arc::new(move |caller, admin| closure.check(caller, Call::Admin(admin)))),
        }
    }

    /// Answers the queries of members from now on. What clients may do stays as it is.
    pub(crate) fn answer_members(&mut self)
    where
        A::State: TryQueries,
    {
        if self.typed.is_none() {
            self.typed = Self::new(|_, _, _| false).typed;
        }
    }

    /// Refuses a caller that this node does [not serve](Self::why_not_served).
    pub(crate) fn check_served(&self, caller: Caller<'_>) -> Result<(), ReplicaError> {
        self.why_not_served(caller).map_or(Ok(()), |why| Err(ReplicaError::Refused(why.to_owned())))
    }

    pub(crate) fn check_submit(&self, caller: Caller<'_>, command: &A::Command) -> Result<(), ReplicaError> {
        match &self.typed {
            Some(typed) => typed.check_submit(caller, command),
            None => self.check_served(caller),
        }
    }

    pub(crate) fn check_watch(&self, caller: Caller<'_>) -> Result<(), ReplicaError> {
        match &self.typed {
            Some(typed) => typed.check_watch(caller),
            None => self.check_served(caller),
        }
    }

    /// Decodes a query, checks the caller's right to it, and runs or starts it. Without a `caller`, the query comes from
    /// this node's own program.
    pub(crate) async fn query(
        &self,
        caller: Option<Caller<'_>>,
        body: &[u8],
        state: &State<A>,
        shared: &Shared,
    ) -> Result<Queried, ReplicaError> {
        if let Some(why) = caller.and_then(|caller| self.why_not_served(caller)) {
            return Ok(Queried::Declined(why.to_owned()));
        }
        let Some(typed) = &self.typed else {
            let why = "the node answers no queries: its program must call `answer_queries` or `serve_clients`";
            return Ok(Queried::Declined(why.to_owned()));
        };
        typed.query(caller, body, state, shared).await
    }
}

/// Calls the application for a client. The message of a panic may show the state, so only the log gets it.
pub(crate) fn guarded<T>(what: &str, call: impl FnOnce() -> Result<T, ReplicaError>) -> Result<T, ReplicaError> {
    caught(call).unwrap_or_else(|panic| {
        tracing::error!(panic, "{what} has panicked; the client's call is refused");
        Err(ReplicaError::Refused(format!("{what} has panicked")))
    })
}

/// The closure, with the type of the queries hidden.
trait Typed<A>: Send + Sync {
    fn check_submit(&self, caller: Caller<'_>, command: &A::Command) -> Result<(), ReplicaError>
    where
        A: Application;

    fn check_watch(&self, caller: Caller<'_>) -> Result<(), ReplicaError>;

    fn query<'a>(
        &'a self,
        caller: Option<Caller<'a>>,
        body: &'a [u8],
        state: &'a State<A>,
        shared: &'a Shared,
    ) -> BoxFuture<'a, Result<Queried, ReplicaError>>;
}

struct Closure<A, F> {
    allows: F,
    application: PhantomData<fn() -> A>,
}

impl<A, F> Closure<A, F>
where
    A: Application<State: TryQueries>,
    F: Fn(&str, GroupId, Call<'_, A::Command, QueryOf<A>>) -> bool,
{
    fn check(&self, caller: Caller<'_>, call: Call<'_, A::Command, QueryOf<A>>) -> Result<(), ReplicaError> {
        let what = match call {
            Call::Submit(_) => "submit this command",
            Call::Query(_) => "ask this query",
            Call::Watch => "read the changes",
            Call::Admin(admin) => admin.action(),
        };
        let Caller { name, group } = caller;
        if caller.is_member() || guarded("the closure of `serve_clients`", || Ok((self.allows)(name, group, call)))? {
            return Ok(());
        }
        Err(ReplicaError::Refused(format!("client `{name}` may not {what}{}", caller.place())))
    }
}

impl<A, F> Typed<A> for Closure<A, F>
where
    A: Application<State: TryQueries>,
    F: Fn(&str, GroupId, Call<'_, A::Command, QueryOf<A>>) -> bool + Send + Sync,
{
    fn check_submit(&self, caller: Caller<'_>, command: &A::Command) -> Result<(), ReplicaError> {
        self.check(caller, Call::Submit(command))
    }

    fn check_watch(&self, caller: Caller<'_>) -> Result<(), ReplicaError> {
        self.check(caller, Call::Watch)
    }

    fn query<'a>(
        &'a self,
        caller: Option<Caller<'a>>,
        body: &'a [u8],
        state: &'a State<A>,
        shared: &'a Shared,
    ) -> BoxFuture<'a, Result<Queried, ReplicaError>> {
        Box::pin(async move {
            let tag = if body.starts_with(&wire::QUERY_CURSOR) { wire::QUERY_CURSOR } else { wire::QUERY };
            let query: QueryOf<A> = match guarded("the decoder of queries", || Ok(wire::decode_untrusted(tag, body)))? {
                Ok(query) => query,
                // A node with a newer program may know the query.
                Err(why) => return Ok(Queried::Declined(format!("the query cannot be decoded: {why}"))),
            };
            if let Some(caller) = caller {
                self.check(caller, Call::Query(&query))?;
            }
            shared.first_migration().await;
            let feed = &shared.feed;
            let history = (tag == wire::QUERY_CURSOR).then(|| feed.history().ok_or_else(Feed::unnamed)).transpose()?;
            let run = |state: &A::State| {
                let at = ReadAt { index: feed.state_index(), cursor: history.map(|_| feed.state_cursor(history)) };
                let later = match state.try_query(query).map_err(query_failed)? {
                    Answering::Now(answer) => return Ok(Ran::AtOnce(at, answer)),
                    Answering::Later(later) => later,
                };
                let work = move || guarded("the query", || encode_answer(at, later().map_err(query_failed)?));
                Ok(Ran::Later(shared.readers.start(work).map_or(Queried::NoRoom, Queried::InBackground)))
            };
            match reads::read(state, &shared.work, |state| guarded("the query", || run(state))).await?? {
                Ran::AtOnce(at, answer) => encode_answer(at, answer).map(Queried::Answered),
                Ran::Later(queried) => Ok(queried),
            }
        })
    }
}

/// Takes an answer out of the state's lock, so that commands do not wait for its encoding.
enum Ran<Answer> {
    AtOnce(ReadAt, Answer),
    Later(Queried),
}

fn encode_answer(at: ReadAt, answer: impl Serialize) -> Result<Vec<u8>, ReplicaError> {
    guarded("the encoder of answers", move || {
        wire::encode_answer(at, &answer)
            .map_err(|why| ReplicaError::Refused(format!("the answer cannot be encoded: {why}")))
    })
}
