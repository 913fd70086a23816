//! Hashes and compares passwords. That takes long on purpose, so it has few threads and a short queue.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use raft_node_kv::auth::PasswordHash;
use raft_node_kv::service::Error;
use tokio::sync::Semaphore;
use tonic::Code;

use super::errors::{Status, status};

/// bcrypt looks at no more.
const MAX_BYTES: usize = 72;
/// Most passwords in the queue: in all, from one IP address, and from one connection. So one client cannot fill it.
const MAX_QUEUED: [usize; 3] = [64, 32, 16];

pub(crate) struct Passwords {
    /// Who waits, or is being served.
    queue: Mutex<Vec<SocketAddr>>,
    threads: Arc<Semaphore>,
    cost: u32,
}

/// A place in the queue.
pub(crate) struct Place {
    passwords: Arc<Passwords>,
    from: SocketAddr,
}

impl Passwords {
    pub(crate) fn new(cost: u32) -> Arc<Self> {
        let threads = std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 4).max(1));
        Arc::new(Passwords { queue: Mutex::default(), threads: Arc::new(Semaphore::new(threads)), cost })
    }

    pub(crate) fn enter(self: &Arc<Self>, from: SocketAddr) -> Result<Place, Status> {
        let mut queue = self.queue.lock();
        let of_address = queue.iter().filter(|other| other.ip() == from.ip());
        let queued = [queue.len(), of_address.clone().count(), of_address.filter(|other| **other == from).count()];
        if queued.into_iter().zip(MAX_QUEUED).any(|(queued, most)| queued >= most) {
            // With this code, etcd's client tries again.
            return Err(status(Code::Unavailable, "too many logins at once"));
        }
        queue.push(from);
        Ok(Place { passwords: self.clone(), from })
    }
}

impl Place {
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
        let thread = self.passwords.threads.clone().acquire_owned().await.map_err(|_| Error::Stopped)?;
        let done = tokio::task::spawn_blocking(move || {
            let _held = (self, thread);
            work()
        });
        done.await.map_err(|_| Error::Stopped)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut queue = self.passwords.queue.lock();
        if let Some(at) = queue.iter().position(|other| *other == self.from) {
            queue.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_connection_and_no_address_fills_the_queue() {
        let passwords = Passwords::new(10);
        let flood = |host, port| -> Vec<_> {
            (0..100).filter_map(|_| passwords.enter(([10, 0, 0, host], port).into()).ok()).collect()
        };
        let floods = [flood(1, 1), flood(1, 2), flood(1, 3), flood(2, 1), flood(3, 1), flood(4, 1)];
        assert_eq!(floods.each_ref().map(Vec::len), [16, 16, 0, 16, 16, 0]);
        drop(floods);
        assert_eq!(flood(1, 1).len(), 16);
    }
}
