//! Clients that own one lease after another. Each renews its lease for a while, takes the lock with it meanwhile, and
//! then lets it expire.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use parking_lot::Mutex;
use raft_core::sim::schedule::Dice;
use raft_node_etcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use raft_node_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use raft_node_etcd_proto::etcdserverpb::request_op::Request;
use raft_node_etcd_proto::etcdserverpb::{Compare, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest};
use raft_node_etcd_proto::v3lockpb::lock_client::LockClient;
use raft_node_etcd_proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::time::sleep;
use tonic::Response;

use super::leases::Lease;
use super::locks::Hold;
use super::shared::{PATIENCE, Shared};
use super::watchers::COMPACTED;
use crate::api::{self, Connection, Failure};

/// The longest TTL, in seconds.
pub(super) const LONGEST_TTL: u64 = 4;
/// The name of the lock, and the prefix of its keys.
const LOCK: &str = "lock";
pub(super) const LOCK_KEYS: &str = "lock/";
/// How long a client waits for the lock: longer than its lease lasts, so that waiters expire too.
const LOCK_PATIENCE: Duration = Duration::from_secs(2 * LONGEST_TTL);
/// How often an owner looks whether its key is still there.
const EVERY: Duration = Duration::from_millis(100);
/// The errors of a call whose lease has expired: before it, or while it waited for the lock.
const EXPIRED: [&str; 2] = ["etcdserver: requested lease not found", "mutex: session is expired"];

/// Owns leases until the run stops, and the last one is gone.
pub(super) async fn own(shared: Arc<Shared>, mut dice: Dice) {
    let [mut reads, mut renewals, mut writes] = [(); 3].map(|()| shared.connection(&mut dice, PATIENCE));
    let mut locks = shared.connection(&mut dice, LOCK_PATIENCE);
    while !shared.state.lock().stop {
        let (seconds, sent) = (dice.between(2, LONGEST_TTL), shared.now());
        let grant = LeaseGrantRequest { ttl: seconds.cast_signed(), id: 0 };
        let send = |channel, grant| async { LeaseClient::new(channel).lease_grant(grant).await };
        let Some(granted) = shared.answer("LeaseGrant", renewals.call(grant, send).await) else { continue };
        let (id, ttl) = (granted.id, Duration::from_secs(seconds));
        let until = shared.now() + dice.time(Duration::ZERO, 2 * ttl);
        let lease = Mutex::new(Lease { id, ttl, renewed: sent, abandoned: until, gone: None });
        let owner = Owner { shared: &shared, id, until, lease };
        tokio::join!(owner.observe(&mut reads), owner.renew(&mut renewals), async {
            // A call in doubt may still take effect, so after one the lease is of no more use for the lock.
            while owner.is_active() && owner.hold(&mut locks, &mut writes, &mut dice).await.is_some() {}
        });
        let (lease, mut state) = (owner.lease.into_inner(), shared.state.lock());
        state.counts.expiries += u64::from(lease.gone.is_some());
        state.leases.push(lease);
    }
}

struct Owner<'a> {
    shared: &'a Shared,
    id: i64,
    /// When it stops using the lease.
    until: Duration,
    lease: Mutex<Lease>,
}

impl Owner<'_> {
    fn is_active(&self) -> bool {
        self.shared.now() < self.until && self.lease.lock().gone.is_none() && !self.shared.state.lock().stop
    }

    fn gone(&self) {
        self.lease.lock().gone.get_or_insert(self.shared.now());
    }

    /// As [`Shared::answer`], for a call that needs the lease.
    fn answer<T>(&self, call: &str, outcome: Result<T, Failure>) -> Option<T> {
        if matches!(&outcome, Err(Failure::Other(error)) if EXPIRED.contains(&error.as_str())) {
            self.gone();
            return None;
        }
        self.shared.answer(call, outcome)
    }

    /// Attaches a key to the lease, and reads it until it is gone or overdue.
    async fn observe(&self, connection: &mut Connection) {
        let (key, mut attached) = (format!("lease/{:x}", self.id), false);
        loop {
            let (healed, lease) = (self.shared.state.lock().healed, *self.lease.lock());
            if lease.gone.is_some() || healed.is_some_and(|healed| self.shared.now() > lease.deadline(healed)) {
                return;
            }
            if !attached {
                let put = PutRequest { lease: self.id, ..api::put_request(&key, b"0:") };
                attached = self.answer("Put", connection.put(put).await).is_some();
            } else if self.shared.answer("Range", connection.get(&key).await) == Some(None) {
                self.gone();
            }
            sleep(EVERY).await;
        }
    }

    async fn renew(&self, connection: &mut Connection) {
        let ttl = self.lease.lock().ttl;
        while self.is_active() {
            let sent = self.shared.now();
            let send = |channel, requests| async {
                let mut responses = LeaseClient::new(channel).lease_keep_alive(requests).await?.into_inner();
                responses.message().await.map(Response::new)
            };
            let outcome = connection.call(stream::iter([LeaseKeepAliveRequest { id: self.id }]), send).await;
            self.lease.lock().abandoned = self.shared.now();
            match self.shared.answer("LeaseKeepAlive", outcome) {
                Some(Some(response)) if response.ttl > 0 => {
                    self.lease.lock().renewed = sent;
                    self.shared.state.lock().counts.renewals += 1;
                    sleep(ttl / 3).await;
                }
                Some(Some(_)) => self.gone(),
                Some(None) => return self.shared.violation("LeaseKeepAlive: the stream ends without an answer"),
                None => {}
            }
        }
    }

    /// Takes the lock, writes under it, and releases it. Sometimes it writes for so long that its lease expires first.
    async fn hold(&self, locks: &mut Connection, writes: &mut Connection, dice: &mut Dice) -> Option<()> {
        let lock = LockRequest { name: LOCK.into(), lease: self.id };
        let locked = locks.call(lock, |channel, lock| async { LockClient::new(channel).lock(lock).await }).await;
        if matches!(locked, Err(Failure::NotDone)) {
            return Some(());
        }
        let locked = self.answer("Lock", locked)?;
        let revision = api::revision(locked.header);
        let keys = loop {
            match writes.range(RangeRequest { revision, ..api::with_prefix(LOCK_KEYS) }).await {
                Err(Failure::Other(error)) if error == COMPACTED => return None,
                Err(Failure::NotDone | Failure::InDoubt) if self.is_active() => {}
                outcome => break self.shared.answer("Range", outcome)?.kvs,
            }
        };
        let fence = keys.iter().find(|kv| kv.key == locked.key).map(|kv| kv.create_revision);
        let oldest = keys.iter().map(|kv| kv.create_revision).min();
        self.shared.state.lock().holds.push(Hold { revision, fence, oldest });

        let compare = Compare {
            key: locked.key.clone(),
            target: CompareTarget::Create.into(),
            target_union: Some(TargetUnion::CreateRevision(fence?)),
            ..Compare::default()
        };
        let value = format!("{}:", fence?);
        // Two keys, so that watchers get revisions with more than one event.
        let [a, b] = ["fenced/a", "fenced/b"].map(|key| Request::RequestPut(api::put_request(key, value.as_bytes())));
        let success = vec![a, b, Request::RequestRange(api::with_prefix(LOCK_KEYS))];
        let rounds = if dice.chance(1, 30) { 200 } else { dice.between(1, 3) };
        for _ in 0..rounds {
            sleep(dice.time(Duration::ZERO, EVERY)).await;
            let outcome = writes.txn(compare.clone(), success.clone(), Vec::new()).await;
            let Some(txn) = self.shared.answer("Txn", outcome) else { continue };
            if !txn.succeeded {
                self.gone();
                return None;
            }
            let (revision, oldest) = (api::revision(txn.header), api::found(txn).map(|kv| kv.create_revision).min());
            self.shared.state.lock().holds.push(Hold { revision, fence, oldest });
        }
        let send = |channel, unlock| async { LockClient::new(channel).unlock(unlock).await };
        self.shared.answer("Unlock", writes.call(UnlockRequest { key: locked.key }, send).await).map(drop)
    }
}
