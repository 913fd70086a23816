//! Checks commands before they are proposed, on a thread of its own. The service runs on the thread of the node's loop,
//! where a slow check would delay heartbeats.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use raft_node_api::protocol::Response;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::sink::ConnectionSink;
use crate::base::requests::reply::{ReplySink as _, Responder};
use crate::base::requests::request::Proposal;
use crate::handle::Raft;

/// Most bytes of commands that wait for their check. A larger batch is taken when no other waits.
const WAITING_BYTES: usize = 64 << 20;
/// When to repeat a command for which there was no room.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The thread that checks commands. Clones share it, and it ends when all are dropped.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Checker {
    queue: mpsc::Sender<(Unchecked, OwnedSemaphorePermit)>,
    room: Arc<Semaphore>,
}

/// Commands that have come together, each with the id of its request.
pub(super) struct Unchecked {
    pub(super) raft: Arc<Raft>,
    pub(super) sink: Arc<ConnectionSink>,
    pub(super) commands: Vec<(u64, Bytes)>,
}

impl Checker {
    /// An error of `check` is the rest of the sentence "the leader ...". `check` must not panic.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(check: impl Fn(&[u8]) -> Result<(), String> + Send + 'static) -> io::Result<Self> {
        let (queue, batches) = mpsc::channel::<(Unchecked, _)>();
        std::thread::Builder::new().name("raft-checker".into()).spawn(move || {
            for (batch, _room) in batches {
                batch.propose(&check);
            }
        })?;
        Ok(Checker { queue, room: Arc::new(Semaphore::new(WAITING_BYTES)) })
    }

    /// Has the commands checked and proposed, in their order. Never waits.
    pub(super) fn submit(&self, batch: Unchecked) {
        let bytes: usize = batch.commands.iter().map(|(_, command)| command.len()).sum();
        let Ok(room) = self.room.clone().try_acquire_many_owned(bytes.min(WAITING_BYTES) as u32) else {
            return batch.refuse(&Response::Busy { retry_after: RETRY_AFTER });
        };
        if let Err(mpsc::SendError((batch, _))) = self.queue.send((batch, room)) {
            batch.refuse(&Response::ShuttingDown);
        }
    }
}

impl Unchecked {
    fn propose(self, check: impl Fn(&[u8]) -> Result<(), String>) {
        let Unchecked { raft, sink, commands } = self;
        let mut proposals = Vec::with_capacity(commands.len());
        for (id, command) in commands {
            match check(&command) {
                Ok(()) => proposals.push(Proposal { command, responder: Responder::new(sink.clone(), id) }),
                Err(why) => {
                    sink.respond(id, &refusal(&raft, &why));
                    sink.flush();
                }
            }
        }
        if !proposals.is_empty() {
            raft.propose_batch(proposals);
        }
    }

    fn refuse(self, response: &Response) {
        for (id, _) in self.commands {
            self.sink.respond(id, response);
        }
        self.sink.flush();
    }
}

/// Only the leader's refusal is final: another node may run an older program.
fn refusal(raft: &Raft, why: &str) -> Response {
    let id = raft.id();
    if *raft.leader().borrow() == Some(id) {
        Response::BadRequest(format!("the leader, node {id}, {why}"))
    } else {
        Response::NotLeader { hint: None }
    }
}
