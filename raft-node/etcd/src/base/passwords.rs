//! Hashes and compares passwords. That takes long on purpose, so it has few threads, and requests wait for them.
//!
//! A request passes three queues: that of its connection, that of its IP address, and the common one. Each queue lets only
//! as many requests pass at a time as there are threads. So the addresses take turns, however many requests each has sent,
//! and the connections of one address take turns, too.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use raft_node_kv::auth::PasswordHash;
use raft_node_kv::service::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Code;

use super::errors::{Status, status};

/// bcrypt looks at no more.
const MAX_BYTES: usize = 72;

/// Whose requests share a queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Source {
    Connection(SocketAddr),
    Address(IpAddr),
    Anybody,
}

impl Source {
    /// The queues of a client, in the order in which it passes them.
    fn all_of(client: SocketAddr) -> [Source; 3] {
        [Source::Connection(client), Source::Address(client.ip()), Source::Anybody]
    }

    /// Most requests in its queue. No connection fills the queue of its address, and no address the common one.
    fn limit(self) -> usize {
        match self {
            Source::Connection(_) => 512,
            Source::Address(_) => 1024,
            Source::Anybody => 16_384,
        }
    }
}

struct HashQueue {
    /// The requests that wait, or are being served.
    length: usize,
    turns: Arc<Semaphore>,
}

pub(crate) struct Passwords {
    /// No queue is empty.
    queues: Mutex<HashMap<Source, HashQueue>>,
    threads: usize,
    cost: u32,
}

/// A place in the queues.
pub(crate) struct QueueSlot {
    passwords: Arc<Passwords>,
    from: SocketAddr,
    turns: [Arc<Semaphore>; 3],
}

impl Passwords {
    pub(crate) fn new(cost: u32) -> Arc<Self> {
        let threads = std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 4).max(1));
        Arc::new(Passwords { queues: Mutex::default(), threads, cost })
    }

    pub(crate) fn enter(self: &Arc<Self>, from: SocketAddr) -> Result<QueueSlot, Status> {
        let sources = Source::all_of(from);
        let mut queues = self.queues.lock();
        if sources.iter().any(|source| queues.get(source).is_some_and(|queue| queue.length >= source.limit())) {
            // With this code, etcd's client tries again.
            return Err(status(Code::Unavailable, "too many logins at once"));
        }
        let turns = sources.map(|source| {
            let empty = || HashQueue { length: 0, turns: Arc::new(Semaphore::new(self.threads)) };
            let queue = queues.entry(source).or_insert_with(empty);
            queue.length += 1;
            queue.turns.clone()
        });
        Ok(QueueSlot { passwords: self.clone(), from, turns })
    }
}

impl QueueSlot {
    pub(crate) async fn hash(self, password: String) -> Result<PasswordHash, Status> {
        if password.len() > MAX_BYTES {
            return Err(status(Code::InvalidArgument, format!("a password may have at most {MAX_BYTES} bytes")));
        }
        let cost = self.passwords.cost;
        let parts = self.run(move || bcrypt::hash_with_salt(password, cost, rand::random())).await?;
        let parts = parts.map_err(|_| status(Code::Internal, "the password cannot be hashed"))?;
        Ok(PasswordHash(parts.format_for_version(bcrypt::Version::TwoA)))
    }

    /// It takes as long without a hash, so the time does not tell which users exist.
    pub(crate) async fn matches(self, password: String, hash: Option<PasswordHash>) -> Result<bool, Error> {
        let cost = self.passwords.cost;
        self.run(move || {
            let matches = hash.and_then(|hash| bcrypt::verify(&password, &hash.0).ok());
            matches.unwrap_or_else(|| {
                let _ = std::hint::black_box(bcrypt::hash_with_salt(&password, cost, [0; 16]));
                false
            })
        })
        .await
    }

    /// The thread stays taken if the client goes away.
    async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let mut permits: Vec<OwnedSemaphorePermit> = Vec::new();
        for turns in &self.turns {
            permits.push(turns.clone().acquire_owned().await.map_err(|_| Error::Stopped)?);
        }
        let done = tokio::task::spawn_blocking(move || {
            let _held = (self, permits);
            work()
        });
        done.await.map_err(|_| Error::Stopped)
    }
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        let mut queues = self.passwords.queues.lock();
        for source in Source::all_of(self.from) {
            let Some(queue) = queues.get_mut(&source) else { continue };
            queue.length -= 1;
            if queue.length == 0 {
                queues.remove(&source);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    fn client(host: u8, port: u16) -> SocketAddr {
        ([10, 0, 0, host], port).into()
    }

    #[test]
    fn no_connection_and_no_address_fills_the_queue() {
        let passwords = Passwords::new(10);
        let flood =
            |host, port| -> Vec<_> { (0..600).filter_map(|_| passwords.enter(client(host, port)).ok()).collect() };
        let floods = [flood(1, 1), flood(1, 2), flood(1, 3), flood(2, 1)];
        assert_eq!(floods.each_ref().map(Vec::len), [512, 512, 0, 512]);
        let others: Vec<_> = (3..100).flat_map(|host| flood(host, 1)).collect();
        assert_eq!(others.len(), 16_384 - 3 * 512);
        drop((floods, others));
        assert!(passwords.queues.lock().is_empty());
    }

    #[tokio::test]
    async fn addresses_take_turns_and_so_do_the_connections_of_an_address() {
        let passwords = Arc::new(Passwords { queues: Mutex::default(), threads: 1, cost: 4 });
        let one_connection = (0..20).map(|_| client(1, 1));
        let many_connections = (0..20).map(|port| client(2, port));
        let latecomers = [client(1, 2), client(3, 1)];
        // The thread is taken until all requests wait.
        let first = passwords.enter(client(9, 1)).unwrap();
        let thread = first.turns[2].clone().acquire_owned().await.unwrap();
        let served = Arc::new(Mutex::new(Vec::new()));
        let requests = one_connection.chain(many_connections).chain(latecomers).map(|from| {
            let served = served.clone();
            tokio::spawn(passwords.enter(from).unwrap().run(move || served.lock().push(from)))
        });
        let requests: Vec<_> = requests.collect();
        let last = tokio::spawn(async move { drop(thread) });
        join_all(requests).await;
        last.await.unwrap();
        let served = served.lock();
        assert_eq!(served.len(), 42);
        assert!(latecomers.iter().all(|late| served[..6].contains(late)), "{served:?}");
    }
}
