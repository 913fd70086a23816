//! Which requests a node takes at its native port, from clients and from the other members.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use raft_core::GroupId;
use raft_net::ClientConnection;
use raft_node_api::kv::Refusal;
use raft_node_api::protocol::{Request, Response};
use raft_node_runtime::RequestError;
use raft_node_runtime::request_log::Summary;
use raft_node_runtime::server::{Batch, GroupService, ServiceStatus, carry_out};

use super::decoded::Decoded;
use super::leader::FutureResponse;
use super::writes::{ClientWrite, Write, Writes, explained};
use super::{KvService, key_count, summary, users};
use crate::access::{Access, Right};
use crate::auth::Caller;
use crate::commands::{Command, Failure, Phase, Progress, Query};
use crate::{auth, commands};

/// What clients and probes are told of the alarm.
pub const ALARM: &str = "the alarm NOSPACE is raised: if space is short, run `raft-node history compact`; if it was \
    raised by hand, run `etcdctl alarm disarm`";

/// How a request is carried out that has passed all checks.
enum Way {
    /// The group gets it as it is, and the outcome goes straight to the caller.
    Unchanged,
    /// It is a write that can be proposed at once.
    Write(Write),
    /// It has to wait for something.
    Task(FutureResponse),
}

/// What the settings allow clients.
#[derive(Clone, Debug)]
pub struct Rules {
    /// These two apply at the native port.
    pub access: Access,
    pub max_value_bytes: usize,
    /// The size of the store from which this node refuses puts while it leads.
    pub quota_bytes: Option<u64>,
}

fn is_client(name: &str) -> bool {
    ClientConnection::node_named(name).is_none()
}

fn bad_request(failure: Failure) -> Response {
    Response::BadRequest(failure.to_string())
}

impl GroupService for KvService {
    /// Proposes all writes that need not wait in one batch. Only the others get a task.
    fn serve(self: Arc<Self>, batch: Batch) {
        let mut writes = Writes::new(self.clone());
        carry_out(batch.into_iter().filter_map(|(ticket, request)| {
            match self.admit(ticket.caller(), &request).and_then(|()| self.choose_way(ticket.caller(), &request)) {
                Ok(Way::Unchanged) => return Some((ticket, request)),
                Ok(Way::Write(write)) => writes.push(ticket, write),
                Ok(Way::Task(response)) => ticket.respond_later(response),
                Err(refusal) => ticket.respond(&refusal),
            }
            None
        }));
        writes.propose();
    }

    fn status(&self, name: &str, request: &Request) -> Result<ServiceStatus, Response> {
        self.admit(name, request).map(|()| ServiceStatus::default())
    }

    fn summarize(&self, request: &Request) -> Option<Summary> {
        summary::summarize(request)
    }

    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(self.duties.run(&self), key_count::keep_counting(&self));
        })
    }
}

impl KvService {
    /// A member has checked the rights of the clients that it speaks for.
    fn admit(&self, name: &str, request: &Request) -> Result<(), Response> {
        if !is_client(name) {
            return Ok(());
        }
        let verdict = self.rules.access.admit(name, request).and_then(|()| users::admit(self.store(), name, request));
        verdict.inspect_err(|denial| summary::audit_denial(name, request, denial))?;
        match request {
            // A wrapper could name any user.
            Request::Write { command: message, .. } | Request::Read { query: message, .. }
                if auth::is_marked(message) =>
            {
                Err(bad_request(Failure::Malformed))
            }
            _ => Ok(()),
        }
    }

    /// Checks the content of a request that was admitted.
    fn choose_way(self: &Arc<Self>, name: &str, request: &Request) -> Result<Way, Response> {
        match *request {
            Request::Write { ref command, .. } => self.choose_way_of_write(name, request, command),
            Request::Read { group, consistency, ref query } => {
                self.admit_query(auth::unwrap(query).1)?;
                let Some(caller) = self.caller(name)?.filter(|_| group == GroupId::FIRST) else {
                    return Ok(Way::Unchanged);
                };
                let (service, query) = (self.clone(), auth::wrap(&caller, query));
                let request = request.clone();
                Ok(Way::Task(Box::pin(async move {
                    let answer = service.raft().read(query, consistency).await;
                    let response = answer.map_or_else(|error| service.leader.failed(&error), Response::Done);
                    users::explained(Some(&caller), &request, response)
                })))
            }
            Request::Bootstrap { group: GroupId::FIRST, is_dry_run } => Ok(Way::Task(Box::pin(
                self.bootstrap.clone().respond(self.raft().clone(), name.to_owned(), is_dry_run),
            ))),
            _ => {
                let Some(piece) = self.backups.handle(self.raft(), name, request) else { return Ok(Way::Unchanged) };
                Ok(Way::Task(if is_client(name) {
                    users::if_still_admitted(self.store(), name, request, piece)
                } else {
                    piece
                }))
            }
        }
    }

    fn choose_way_of_write(self: &Arc<Self>, name: &str, request: &Request, encoded: &Bytes) -> Result<Way, Response> {
        let is_client = is_client(name);
        let decoded = match commands::sharing(encoded, || Some(encoded.clone()), || Decoded::of(encoded)) {
            Ok(decoded) => Some(decoded),
            Err(failure) if is_client => return Err(bad_request(failure)),
            // Members also forward the commands for users and roles.
            Err(_) => None,
        };
        if let Some(decoded) = decoded.as_ref().filter(|_| is_client) {
            self.rules.check(name, decoded)?;
        }
        if matches!(decoded, Some(Decoded::History(Command::CompactAll))) {
            self.admit_format_5(name)?;
        }
        let stores_a_value = decoded.as_ref().is_some_and(Decoded::stores_a_value);
        let Progress { phase, has_alarm, .. } = self.progress();
        // On full disks, the budget tells the cause.
        if has_alarm && stores_a_value && !self.budget.is_full() {
            return Err(Response::Refused { later: true, why: ALARM.to_owned() });
        }
        // Other nodes refer the command to the leader.
        self.budget.spend(encoded.len(), || stores_a_value && self.leads())?;
        let caller = self.caller(name)?;
        if phase != Phase::On && caller.is_none() {
            return Ok(Way::Unchanged);
        }
        let encoded_with_caller = self.wrap(caller.as_ref(), encoded.clone());
        let has_rights = self.has_rights(&encoded_with_caller, decoded.as_ref());
        let command = decoded.and_then(|decoded| decoded.in_history(encoded));
        let client = is_client.then(|| Box::new(ClientWrite { caller, request: request.clone() }));
        // `None` if the write has to wait.
        let admitted = match &command {
            _ if !has_rights => None,
            Some(Command::Renew { .. } | Command::Revoke { .. }) => None,
            Some(command) => self.leader.admit_unmeasured(command).map(Some),
            None => Some(None),
        };
        if let Some(admitted) = admitted {
            return Ok(Way::Write(Write { encoded: encoded_with_caller, admitted, client }));
        }
        let service = self.clone();
        Ok(Way::Task(Box::pin(async move {
            explained(client.as_deref(), service.carry_out(command.as_ref(), encoded_with_caller).await)
        })))
    }

    /// Once there are users, the writes and reads of a client are wrapped with its caller. Members have wrapped what
    /// they forward.
    fn caller(&self, name: &str) -> Result<Option<Caller>, Response> {
        if !self.auth().is_used() || !is_client(name) {
            return Ok(None);
        }
        if self.progress().phase != Phase::On {
            return Err(users::STARTING);
        }
        Ok(Some(Caller::Certificate(name.to_owned())))
    }

    /// To a client a refusal looks like that by a node that does not know the command.
    fn admit_format_5(&self, name: &str) -> Result<(), Response> {
        // The first such command closes the way back to version 0.4.0.
        let is_first = self.progress().marks.is_none();
        if is_first && is_client(name) && self.rules.access.require(name, Right::Administer).is_err() {
            return Err(Response::BadRequest("only an administrator may switch the store to format 5".to_owned()));
        }
        if self.may_use_format_5() {
            Ok(())
        } else if self.leads() {
            Err(Response::BadRequest("this command needs history, and all members connected and upgraded".to_owned()))
        } else {
            Err(self.leader.failed(&RequestError::NotLeader { hint: *self.leaders.borrow() }))
        }
    }

    fn admit_query(&self, query: &[u8]) -> Result<(), Response> {
        let malformed = || Err(bad_request(Failure::Malformed));
        if auth::is_marked(query) {
            return malformed();
        }
        // The store tells a client that its query is malformed.
        let Some(Ok(query)) = commands::is_marked(query).then(|| commands::decode(query)) else { return Ok(()) };
        match query {
            // Only the node itself asks these.
            Query::Cost { .. }
            | Query::View { .. }
            | Query::ShortTxn(_)
            | Query::ChangeSlice { .. }
            | Query::Members => malformed(),
            // Only the leader hears of all renewals.
            Query::Lease { .. } if !self.leads() => Err(Response::NotLeader { hint: None }),
            Query::Lease { .. }
            | Query::Leases
            | Query::State
            | Query::Upgrade
            | Query::Slice { .. }
            | Query::Txn(_)
            | Query::Changes { .. } => Ok(()),
        }
    }

    fn leads(&self) -> bool {
        *self.leaders.borrow() == Some(self.raft().id())
    }
}

impl Rules {
    /// Refuses a client's command before it is replicated, if the store would refuse it or the client may not send it.
    fn check(&self, name: &str, command: &Decoded<'_>) -> Result<(), Response> {
        match command {
            Decoded::History(command) => self.check_for_history(name, command),
            Decoded::Native(command) => command.check(self.max_value_bytes).map_err(|refusal| match refusal {
                Refusal::ValueTooLong { size, limit } => Response::TooLarge { size, limit },
                other => Response::BadRequest(other.to_string()),
            }),
        }
    }

    fn check_for_history(&self, name: &str, command: &Command) -> Result<(), Response> {
        match command {
            Command::Enable { .. }
            | Command::Expire { .. }
            | Command::Publish { .. }
            | Command::Alarm { .. }
            | Command::Upgrade { .. }
            | Command::Member { .. }
            | Command::EnterFormat5
            | Command::Raise { .. }
            | Command::QuotaAlarm { .. }
            | Command::SetClusterId { .. } => Err(Response::BadRequest("only nodes propose this command".to_owned())),
            Command::Prepare | Command::PrepareUpgrade | Command::Bump { .. } => {
                let request = Request::Write { group: GroupId::FIRST, command: commands::encode(command) };
                let verdict = self.access.require(name, Right::Administer);
                verdict.inspect_err(|denial| summary::audit_denial(name, &request, denial))
            }
            Command::Put(_) | Command::Txn(_) => match command.longest_value() {
                Some(size) if size > self.max_value_bytes => {
                    Err(Response::TooLarge { size: size as u64, limit: self.max_value_bytes as u64 })
                }
                _ => Ok(()),
            },
            Command::Compact { .. }
            | Command::CompactAll
            | Command::Grant { .. }
            | Command::Revoke { .. }
            | Command::Renew { .. } => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_node_api::kv::Command;

    use super::*;

    fn check(command: &[u8], max_value_bytes: usize) -> Result<(), Response> {
        let rules = Rules { access: Access::default(), max_value_bytes, quota_bytes: None };
        rules.check("client", &Decoded::of(command).map_err(bad_request)?)
    }

    #[test]
    fn the_edge_refuses_what_the_store_would() {
        assert_eq!(check(&Command::Put { key: b"k", value: b"12" }.encode(), 2), Ok(()));
        let too_large = Response::TooLarge { size: 3, limit: 2 };
        assert_eq!(check(&Command::Put { key: b"k", value: b"123" }.encode(), 2), Err(too_large));
        let Err(Response::BadRequest(why)) = check(b"garbage", 2) else { panic!("must be refused") };
        assert_eq!(why, "the request cannot be decoded");
        let Err(Response::BadRequest(why)) = check(&Command::Delete { key: b"" }.encode(), 2) else {
            panic!("must be refused")
        };
        assert_eq!(why, "the key is empty");
    }
}
