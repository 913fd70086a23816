//! The commands of clients. The leader alone decides about them, since another node may run an older program.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use raft_node_api::RequestError;
use raft_node_api::protocol::Response;
use raft_node_api::sessions::{self, Envelope, Refused, SessionAnswer};
use raft_node_remote::wire::{self, Place, Submission};
use raft_node_runtime::cluster::route::Repeat;
use raft_node_runtime::server::Ticket;

use super::{Clients, refuse};
use crate::application::format;
use crate::application::owners::{FIRST_OWNER, SessionOwner};
use crate::application::replicated::Application;
use crate::error::ReplicaError;
use crate::port::rights::guarded;
use crate::state::quick::{Thread, is_quick};

/// The node's encoding of a command may be so many times as long as the client's, plus [`GROWTH_BYTES`]. It has the fields that
/// an older client leaves out. Without a limit, a list of empty structs would grow a hundredfold before any right is checked.
const GROWTH_FACTOR: usize = 8;
const GROWTH_BYTES: usize = 4 << 10;

/// A command that its client may submit.
struct Allowed {
    /// `None` if the client asks for a session.
    place: Option<Place>,
    checked: Checked,
}

/// A command that is fit for the log, and what it has to wait for.
pub(crate) struct Checked {
    pub(crate) command: Vec<u8>,
    pub(crate) version: u32,
    pub(crate) needs_time: bool,
}

/// A caller's command as the nodes will apply it, and its bytes for the log.
pub(crate) struct Decoded<A: Application> {
    command: A::Command,
    bytes: Vec<u8>,
}

impl<A: Application> Decoded<A> {
    const CHECK: &str = "the application's check of the command";

    /// Decodes the command that a caller has `sent`.
    pub(crate) fn of(sent: &[u8]) -> Result<Self, ReplicaError> {
        let (command, bytes) = guarded(Self::CHECK, || normalise::<A>(sent))?;
        Ok(Decoded { command, bytes })
    }

    pub(crate) fn check(
        self,
        check_rights: impl FnOnce(&A::Command) -> Result<(), ReplicaError>,
    ) -> Result<Checked, ReplicaError> {
        guarded(Self::CHECK, || {
            let Decoded { command, bytes } = self;
            check_rights(&command)?;
            let needs_time = A::USES_TIME && A::needs_time(&command);
            Ok(Checked { command: bytes, version: A::needs(&command), needs_time })
        })
    }
}

/// A client's command, before its rights are checked.
struct Submitted<A: Application> {
    ticket: Ticket,
    /// `None` if the client asks for a session.
    place: Option<Place>,
    decoded: Decoded<A>,
}

/// Decodes a client's command, and returns it with the bytes for the log.
///
/// Those bytes are the node's own encoding. `MessagePack` can also name a field or a variant by its position, which another
/// version of the application would read as another one.
pub(crate) fn normalise<A: Application>(sent: &[u8]) -> Result<(A::Command, Vec<u8>), ReplicaError> {
    let refused = |what, why| ReplicaError::Refused(format!("the command cannot be {what}: {why}"));
    let command = wire::decode_untrusted(format::COMMAND, sent).map_err(|why| refused("decoded", why))?;
    let limit = GROWTH_FACTOR * sent.len() + GROWTH_BYTES;
    let bytes = wire::encode_within(limit, &format::COMMAND, &command)
        .map_err(|why| refused("encoded with all its fields", why))?;
    if bytes == sent {
        return Ok((command, bytes));
    }
    drop(command);
    // The rights are checked on the command that the nodes will apply.
    let command = wire::decode_untrusted(format::COMMAND, &bytes).map_err(|why| refused("decoded again", why))?;
    Ok((command, bytes))
}

impl<A: Application> Clients<A> {
    /// Decodes the commands, and proposes those that are allowed. The loop leaves those that are not quick to a task.
    pub(super) fn submit(self: &Arc<Self>, writes: Vec<(Ticket, Bytes)>, thread: Thread) {
        if writes.is_empty() {
            return;
        }
        if !self.leads() {
            return writes.into_iter().for_each(|(ticket, _)| self.redirect(ticket));
        }
        let submitted = writes.into_iter().filter_map(|(ticket, body)| match self.decode(ticket.caller(), &body) {
            Ok((place, decoded)) => Some(Submitted { ticket, place, decoded }),
            Err(refusal) => {
                refuse(ticket, refusal);
                None
            }
        });
        if thread != Thread::Loop {
            return self.propose(submitted);
        }
        let (quick, others): (Vec<_>, Vec<_>) = submitted.partition(|one| is_quick::<A>(&one.decoded.command));
        self.propose(quick);
        if !others.is_empty() {
            let clients = self.clone();
            self.runtime.spawn(async move { clients.propose(others) });
        }
    }

    /// Checks the rights to one client's commands, and proposes them in one batch. A command that has to wait for something
    /// gets a task of its own.
    fn propose(self: &Arc<Self>, commands: impl IntoIterator<Item = Submitted<A>>) {
        let mut commands = commands.into_iter().peekable();
        let Some(first) = commands.peek() else { return };
        let owner = SessionOwner::named(first.ticket.caller());
        let mut proposals = Vec::new();
        for Submitted { ticket, place, decoded } in commands {
            let allowed = match decoded.check(|command| self.rights.check_submit(self.caller(ticket.caller()), command))
            {
                Ok(checked) => Allowed { place, checked },
                Err(refusal) => {
                    refuse(ticket, refusal);
                    continue;
                }
            };
            let own_place = allowed.place.filter(|place| self.owners.cached(place.session) == Some(owner));
            match own_place
                .filter(|_| self.is_required(allowed.checked.version))
                .map(|place| self.entry(place, &allowed))
            {
                Some(Ok(entry)) => proposals.push(ticket.propose(entry)),
                Some(Err(refusal)) => refuse(ticket, refusal),
                None => _ = self.runtime.spawn(self.clone().submit_slowly(ticket, owner, allowed)),
            }
        }
        if !proposals.is_empty() {
            self.router.raft.propose_batch(proposals);
        }
    }

    fn is_required(&self, version: u32) -> bool {
        version == 0 || version <= self.shared.events.required_version()
    }

    fn decode(&self, caller: &str, body: &[u8]) -> Result<(Option<Place>, Decoded<A>), ReplicaError> {
        self.rights.check_served(self.caller(caller))?;
        let Some(Submission { place, command }) = Submission::decode(body) else {
            return Err(ReplicaError::Refused("this node does not know the kind of request".to_owned()));
        };
        if place.is_some_and(|place| place.serial >= FIRST_OWNER) {
            return Err(ReplicaError::Refused("the serial number is too high".to_owned()));
        }
        Ok((place, Decoded::of(command)?))
    }

    /// The log entry for a command. Its session keeps only the newest reply.
    fn entry(&self, Place { session, serial }: Place, allowed: &Allowed) -> Result<Bytes, ReplicaError> {
        let clock = &self.shared.clock;
        if allowed.checked.needs_time && !clock.is_on() {
            return Err(ReplicaError::Unavailable(format!("the agreed time is not on: {}", clock.obstacle.lock())));
        }
        let ticket = sessions::Ticket { session, serial, first_unanswered: serial };
        let entry = Envelope::Command { ticket, command: &allowed.checked.command }.encode();
        clock.stamp(entry).map_err(|unheard| ReplicaError::Unavailable(unheard.to_string()))
    }

    /// Waits for the members' versions, and opens the session or looks up its owner, unless this node ceases to lead.
    async fn submit_slowly(self: Arc<Self>, ticket: Ticket, owner: SessionOwner, allowed: Allowed) {
        let raft = &self.router.raft;
        let mut leader = raft.leader();
        let deposed = async { drop(leader.wait_for(|leader| *leader != Some(raft.id())).await) };
        let next = tokio::select! {
            next = self.prepare(owner, &allowed) => next,
            () = deposed => Err(Obstacle::Node(RequestError::NotLeader { hint: None })),
        };
        match next {
            Ok(WriteStep::Propose(entry)) => raft.propose_batch(vec![ticket.propose(entry)]),
            Ok(WriteStep::Tell(answer)) => ticket.respond(&Response::Done(answer.encode().into())),
            Err(Obstacle::Call(refusal)) => refuse(ticket, refusal),
            Err(Obstacle::Node(busy @ RequestError::Busy { .. })) => ticket.fail(busy),
            // Whatever became of the step that has failed, the client's command was not proposed.
            Err(Obstacle::Node(_)) => self.redirect(ticket),
        }
    }

    async fn prepare(&self, owner: SessionOwner, allowed: &Allowed) -> Result<WriteStep, Obstacle> {
        let raft = &self.router.raft;
        if !self.is_required(allowed.checked.version) {
            // Boxed: the future is large and rarely needed.
            Box::pin(self.versions.require(self.router.begin(Repeat::Harmless), &self.shared, allowed.checked.version))
                .await?;
        }
        let Some(place) = allowed.place else {
            let later = |why: &str| ReplicaError::Unavailable(why.to_owned());
            if !self.owners.may_open(owner, Instant::now()) {
                return Err(later("clients with this name have opened too many sessions lately").into());
            }
            let session =
                self.owners.open(raft, owner).await?.ok_or_else(|| later("a new session has ended at once"))?;
            return Ok(WriteStep::Tell(SessionAnswer::Opened { session }));
        };
        if self.owners.look_up(raft, place.session).await? != Some(owner) {
            return Ok(WriteStep::Tell(SessionAnswer::Refused(Refused::SessionExpired)));
        }
        Ok(WriteStep::Propose(self.entry(place, allowed)?))
    }
}

enum WriteStep {
    Propose(Bytes),
    Tell(SessionAnswer<'static>),
}

#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(transparent)]
    Call(#[from] ReplicaError),
    #[error(transparent)]
    Node(#[from] RequestError),
}
