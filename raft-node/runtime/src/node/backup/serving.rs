//! Sends backups at the native port. Each comes from a view of the state, as fast as its client asks for the pieces, and
//! needs no file.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft_core::GroupId;
use raft_node_api::Consistency;
use raft_node_api::protocol::{BackupPiece, Request, Response};
use tokio::sync::{Semaphore, oneshot};

use super::write_backup;
use crate::base::error::SnapshotError;
use crate::base::logging::audit;
use crate::base::logging::request_log::Requester;
use crate::base::requests::view::View;
use crate::handle::Raft;

/// Bytes of a piece, except for the last.
const PIECE: usize = 1 << 20;
/// Most backups at a time.
const MAX_BACKUPS: usize = 4;
/// Most requests in progress. Each gets a piece, so this limits the memory for a client that sends many at once.
const MAX_REQUESTS: usize = 4 * MAX_BACKUPS;
/// A backup is given up if its client asks for no further piece for so long, because a view keeps the state's old files on
/// the disk. Also the time that the node has to catch up before a backup begins.
const TIMEOUT: Duration = Duration::from_secs(30);
const BUSY: Response = Response::Busy { retry_after: Duration::from_millis(100) };

/// The name of a client, and the id that it has given its backup.
type Key = (String, u64);

/// The backups of one group that are in progress.
pub struct Backups {
    /// The way to the thread of each. `None` once the node stops.
    threads: Mutex<Option<BTreeMap<Key, Sender<Ask>>>>,
    requests: Arc<Semaphore>,
    /// When this node last sent a whole backup, at any port.
    pub last_sent: Mutex<Option<SystemTime>>,
}

/// A request for the piece with this number.
struct Ask {
    number: u64,
    response: oneshot::Sender<Response>,
}

impl Default for Backups {
    fn default() -> Self {
        Backups {
            threads: Mutex::new(Some(BTreeMap::new())),
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
            last_sent: Mutex::new(None),
        }
    }
}

impl Backups {
    /// Carries out a request for a backup that was admitted. `None` for any other request.
    pub fn handle(
        self: &Arc<Self>,
        raft: &Raft,
        client: &str,
        request: &Request,
    ) -> Option<BoxFuture<'static, Response>> {
        let piece = match request {
            Request::Backup { group, piece } if *group == raft.group() => *piece,
            _ => return None,
        };
        let permit = self.requests.clone().try_acquire_owned();
        let (backups, raft, key) = (self.clone(), raft.clone(), (client.to_owned(), piece.backup));
        Some(Box::pin(async move {
            let Ok(_permit) = permit else { return BUSY };
            backups.fetch(&raft, key, piece).await.unwrap_or_else(|refusal| refusal)
        }))
    }

    /// Sends what `write` writes, as the backup of the `client` with this `id`. `announce` is called once the client can
    /// ask for its pieces. Blocks the calling thread.
    ///
    /// # Errors
    /// The client has not got it all, or the node sends too many backups.
    pub fn send(
        &self,
        client: &str,
        id: u64,
        announce: impl FnOnce(),
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let key = (client.to_owned(), id);
        let (thread, asks) = mpsc::channel();
        match &mut *self.threads.lock() {
            Some(threads) if threads.len() < MAX_BACKUPS => threads.insert(key.clone(), thread),
            _ => return Err(io::Error::other(format!("the node stops, or is sending {MAX_BACKUPS} backups already"))),
        };
        announce();
        self.feed(&key, asks, write).ok_or_else(|| io::Error::other("the client has not taken all of it"))
    }

    /// Whether the backup of the `client` with this `id` is in progress.
    pub fn is_sending(&self, client: &str, id: u64) -> bool {
        self.threads.lock().as_ref().is_some_and(|threads| threads.contains_key(&(client.to_owned(), id)))
    }

    /// Answers the `asks` for the backup with this `key`, and then forgets it. Returns whether its client has got it all.
    fn feed(&self, key: &Key, asks: Receiver<Ask>, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> bool {
        let is_whole = Pieces::new(asks, TIMEOUT).send(write);
        if let Some(threads) = &mut *self.threads.lock() {
            threads.remove(key);
        }
        is_whole
    }

    /// Gives up all backups. A node does not stop before their views are dropped.
    pub fn stop(&self) {
        self.threads.lock().take();
    }

    async fn fetch(self: Arc<Self>, raft: &Raft, key: Key, piece: BackupPiece) -> Result<Response, Response> {
        let known = self.threads.lock().as_ref().and_then(|threads| threads.get(&key).cloned());
        let given_up = || Response::BadRequest("the node has given up the backup, or was restarted".to_owned());
        let thread = match known {
            Some(thread) => thread,
            None if piece.number == 0 => self.begin(key, raft.group(), view(raft, piece.may_be_stale).await?)?,
            None => return Err(given_up()),
        };
        let (response, answer) = oneshot::channel();
        thread.send(Ask { number: piece.number, response }).map_err(|_| given_up())?;
        drop(thread);
        answer.await.map_err(|_| given_up())
    }

    fn begin(self: &Arc<Self>, key: Key, group: GroupId, view: View) -> Result<Sender<Ask>, Response> {
        let mut threads = self.threads.lock();
        let threads = threads.as_mut().ok_or(Response::ShuttingDown)?;
        // The client has repeated its first request.
        if let Some(thread) = threads.get(&key) {
            return Ok(thread.clone());
        }
        if threads.len() >= MAX_BACKUPS {
            return Err(Response::BadRequest(format!("the node is sending {MAX_BACKUPS} backups already")));
        }
        let (thread, asks) = mpsc::channel();
        let (backups, own_key) = (self.clone(), key.clone());
        let spawned = thread::Builder::new().name("backup".into()).spawn(move || {
            if backups.feed(&own_key, asks, |out| write_backup(view, out)) {
                *backups.last_sent.lock() = Some(SystemTime::now());
            }
        });
        spawned.map_err(|error| Response::BadRequest(format!("the node cannot start a thread: {error}")))?;
        audit::backup(Requester { user: Some(&key.0), address: None }, group);
        threads.insert(key, thread.clone());
        Ok(thread)
    }
}

/// A view with every write that has been acknowledged, unless it `may_be_stale`.
async fn view(raft: &Raft, may_be_stale: bool) -> Result<View, Response> {
    if !may_be_stale {
        let read = tokio::time::timeout(TIMEOUT, raft.read(Bytes::new(), Consistency::Linearizable)).await;
        read.map_err(|_| BUSY)?.map_err(|error| Response::from_error(&error, |_| None))?;
    }
    raft.view().await.map_err(|error| match error {
        SnapshotError::ShuttingDown => Response::ShuttingDown,
        SnapshotError::Unsupported => Response::BadRequest("the node has no data yet".to_owned()),
        error => Response::BadRequest(error.to_string()),
    })
}

/// Cuts what is written into pieces, and waits until the client asks for each.
struct Pieces {
    asks: Receiver<Ask>,
    timeout: Duration,
    /// The beginning of the next piece, and its number.
    next: Vec<u8>,
    number: u64,
    /// The client asks for this piece again if its connection was lost.
    previous: Bytes,
    is_abandoned: bool,
}

impl Pieces {
    fn new(asks: Receiver<Ask>, timeout: Duration) -> Self {
        Pieces { asks, timeout, next: Vec::new(), number: 0, previous: Bytes::new(), is_abandoned: false }
    }

    /// Sends what `write` writes, and then an empty piece; or else the error of `write`. Returns whether the
    /// client has got it all.
    fn send(mut self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> bool {
        let mut sent = write(&mut self);
        if !self.next.is_empty() {
            sent = sent.and_then(|()| self.send_next());
        }
        if let Err(error) = sent.and_then(|()| self.send_next()) {
            tracing::warn!(%error, "a backup has failed");
            // The client may be gone.
            let _ = self.respond(Response::BadRequest(format!("the backup has failed: {error}")));
            return false;
        }
        true
    }

    fn send_next(&mut self) -> io::Result<()> {
        let piece = Bytes::from(std::mem::take(&mut self.next));
        self.respond(Response::Done(piece.clone()))?;
        self.previous = piece;
        self.number += 1;
        Ok(())
    }

    /// Waits for the request for the next piece, and gives it this `response`.
    fn respond(&mut self, response: Response) -> io::Result<()> {
        let deadline = Instant::now() + self.timeout;
        while !self.is_abandoned
            && let Some(left) = deadline.checked_duration_since(Instant::now())
            && let Ok(ask) = self.asks.recv_timeout(left)
        {
            // A response that nobody takes is asked for again.
            if ask.number == self.number {
                let _ = ask.response.send(response);
                return Ok(());
            }
            let _ = ask.response.send(if Some(ask.number) == self.number.checked_sub(1) {
                Response::Done(self.previous.clone())
            } else {
                Response::BadRequest(format!("the next piece of the backup is {}, not {}", self.number, ask.number))
            });
        }
        self.is_abandoned = true;
        Err(io::Error::other("its client asks for no more, or the node stops"))
    }
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.next.len() == PIECE {
            self.send_next()?;
        }
        let length = bytes.len().min(PIECE - self.next.len());
        self.next.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The responses to requests for these pieces: the length of each piece, or the refusal.
    fn responses(numbers: &[u64], write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Vec<Result<usize, String>> {
        let (thread, asks) = mpsc::channel();
        let ask = |&number: &u64| {
            let (response, answer) = oneshot::channel();
            thread.send(Ask { number, response }).unwrap();
            answer
        };
        let answers: Vec<_> = numbers.iter().map(ask).collect();
        drop(thread);
        Pieces::new(asks, Duration::from_hours(1)).send(write);
        let outcome = |mut answer: oneshot::Receiver<Response>| match answer.try_recv().unwrap() {
            Response::Done(piece) => Ok(piece.len()),
            Response::BadRequest(why) => Err(why),
            other => panic!("{other:?}"),
        };
        answers.into_iter().map(outcome).collect()
    }

    #[test]
    fn a_piece_can_be_asked_for_again_but_none_is_skipped() {
        let skipped = Err("the next piece of the backup is 1, not 2".to_owned());
        let found = responses(&[0, 0, 2, 1, 1, 2], |out| out.write_all(&vec![7; PIECE + 5]));
        assert_eq!(found, [Ok(PIECE), Ok(PIECE), skipped, Ok(5), Ok(5), Ok(0)]);
        assert_eq!(responses(&[0, 1], |out| out.write_all(&vec![7; PIECE])), [Ok(PIECE), Ok(0)]);
    }

    #[test]
    fn a_backup_that_fails_ends_with_its_error_and_not_with_an_empty_piece() {
        let write = |out: &mut dyn Write| out.write_all(&vec![7; PIECE + 5]).and(Err(io::Error::other("damage")));
        assert_eq!(responses(&[0, 1], write), [Ok(PIECE), Err("the backup has failed: damage".to_owned())]);
    }

    #[test]
    fn a_backup_whose_client_asks_for_nothing_is_given_up() {
        let (_thread, asks) = mpsc::channel();
        let mut pieces = Pieces::new(asks, Duration::from_millis(1));
        assert!(io::copy(&mut io::repeat(7), &mut pieces).is_err());
    }
}
