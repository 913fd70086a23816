//! The requests that administer a group: changes of its members, transfers of leadership, snapshots and backups.

use std::sync::Arc;

use raft_core::{NodeId, TransferError};
use raft_node_api::protocol::{Request, Response};

use super::audited::AuditedChange;
use super::sink::ConnectionSink;
use crate::base::error::{SnapshotError, TransferFailure};
use crate::base::logging::request_log::Requester;
use crate::base::requests::reply::{ReplySink as _, RequestError, Responder};
use crate::handle::Raft;

/// Begins to carry out a request. Its response goes to `sink`.
pub(super) fn administer(raft: &Arc<Raft>, request: Request, by: Requester<'_>, id: u64, sink: &Arc<ConnectionSink>) {
    let refuse = |why: &str| {
        sink.respond(id, &Response::BadRequest(why.to_owned()));
        sink.flush();
    };
    match request {
        Request::Member { change, .. } => {
            let audited = AuditedChange::new(by, raft.group(), &change, sink.clone());
            raft.change_membership_with((*change).into(), Responder::new(audited, id));
        }
        Request::Transfer { to, .. } => transfer(raft.clone(), to, id, sink.clone()),
        Request::Snapshot { .. } => snapshot(raft.clone(), id, sink.clone()),
        // The admission of a program's own service may let clients read only a part of the state.
        Request::Backup { .. } => refuse("this node sends no backups: its own program makes them"),
        Request::Bootstrap { .. } => refuse("this node is bootstrapped by its own program, and not on request"),
        Request::Write { .. } | Request::Read { .. } | Request::Status { .. } => {
            refuse("this request administers nothing");
        }
    }
}

/// Transfers leadership, in a task of its own: it takes as long as an election, and other requests go on meanwhile.
fn transfer(raft: Arc<Raft>, to: Option<NodeId>, id: u64, sink: Arc<ConnectionSink>) {
    tokio::spawn(async move {
        let response = match raft.transfer_leadership(to).await {
            // If the named node leads already, an earlier copy of this request may have done that, and its answer was
            // lost.
            Ok(leader) | Err(TransferFailure::Refused(TransferError::Leads { to: leader })) => {
                Response::Done(leader.0.to_le_bytes().to_vec().into())
            }
            Err(TransferFailure::ShuttingDown) => Response::ShuttingDown,
            Err(TransferFailure::Refused(TransferError::NotLeader { hint })) => {
                let address = |id| raft.addresses().borrow().get(&id).cloned();
                Response::from_error(&RequestError::NotLeader { hint }, address)
            }
            Err(why) => Response::BadRequest(why.to_string()),
        };
        sink.respond(id, &response);
        sink.flush();
    });
}

/// Makes a snapshot, in a task of its own: all of the state is written, and other requests go on meanwhile.
fn snapshot(raft: Arc<Raft>, id: u64, sink: Arc<ConnectionSink>) {
    tokio::spawn(async move {
        let response = match raft.snapshot().await {
            Ok(last) => Response::Done(last.0.to_le_bytes().to_vec().into()),
            Err(SnapshotError::ShuttingDown) => Response::ShuttingDown,
            Err(why) => Response::BadRequest(why.to_string()),
        };
        sink.respond(id, &response);
        sink.flush();
    });
}
