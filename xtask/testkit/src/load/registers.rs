//! Workers that use the keys of the key-value store as registers.

use std::time::Duration;

use raft_core::NodeId;
use raft_core::sim::linearizability::Action;
use raft_node_client::{Client, Consistency, Error, Versioned};

use super::{History, Load, Outcome};
use crate::{Cluster, eventually};

/// One operation in so many is a read.
const READ_EVERY: u64 = 8;

/// How a writer of [`Load::write`] works. By default it overwrites one key without a pause, and nothing may fail.
#[derive(Clone, Copy, Debug, Default)]
pub struct Writes {
    /// The length of a value, if that is to be more than the 8 bytes of its number.
    pub value_bytes: usize,
    /// Whether an operation may time out, and a write be in doubt.
    pub may_fail: bool,
    /// Whether each write has a new key, so that no later write hides its loss.
    pub new_keys: bool,
    /// The pause before each operation.
    pub pause: Duration,
}

impl Load<Action> {
    /// Starts a writer that puts ascending numbers to `key`, or to keys that begin so, and reads some of them back.
    pub fn write(&mut self, client: Client, key: &str, writes: Writes) {
        let key = key.to_owned();
        self.spawn_on_objects(move |number| {
            let is_read = number.is_multiple_of(READ_EVERY);
            let last_write = number - u64::from(is_read);
            let key = if writes.new_keys { format!("{key}-{last_write}") } else { key.clone() };
            let client = client.clone();
            (key.clone(), async move {
                if !writes.pause.is_zero() {
                    tokio::time::sleep(writes.pause).await;
                }
                let outcome = if is_read { get(&client, &key).await } else { put(&client, &key, number, writes).await };
                assert!(writes.may_fail || matches!(outcome, Outcome::Acknowledged(_)), "{key}: {outcome:?}");
                outcome
            })
        });
    }

    /// Reads `key` once, and records the result. Returns whether there was one in time.
    pub async fn read(&self, client: &Client, key: &str) -> bool {
        let invoked = self.recorder.now();
        let outcome = get(client, key).await;
        self.recorder.record(key, invoked, outcome);
        matches!(outcome, Outcome::Acknowledged(_))
    }

    /// Stops the writers, reads each key once more, and fails the test unless each key has behaved like a register.
    pub async fn verify(mut self, client: &Client) -> History<Action> {
        self.stop().await;
        let keys: Vec<String> = self.recorder.history.lock().objects().keys().cloned().collect();
        for key in &keys {
            eventually("the final read", async || self.read(client, key).await).await;
        }
        let history = self.finish().await;
        let mut operations = history.objects().values().flatten();
        let is_written = operations.any(|it| matches!(it.action, Action::Put(_)) && it.returned.is_some());
        assert!(is_written, "no write was acknowledged");
        history.check_registers();
        history
    }
}

impl Cluster {
    /// Waits until this node's own store has each value that the final reads of [`Load::verify`] have found.
    pub async fn has_final_values(&self, id: NodeId, history: &History<Action>) {
        let client = self.client_of(id);
        for (key, operations) in history.objects() {
            let Some(Action::Get(Some(expected))) = operations.last().map(|last| last.action) else { continue };
            eventually(&format!("node {id} has {expected} at {key}"), async || {
                let found = client.get(key.as_bytes(), Consistency::Stale).await.map(number_in);
                (found == Ok(Some(expected))).ok_or(found)
            })
            .await;
        }
    }
}

async fn put(client: &Client, key: &str, number: u64, writes: Writes) -> Outcome<Action> {
    let mut value = number.to_be_bytes().to_vec();
    value.resize(writes.value_bytes.max(value.len()), b'.');
    match client.put(key.as_bytes(), &value).await {
        Ok(_) => Outcome::Acknowledged(Action::Put(number)),
        Err(Error::OutcomeUnknown { .. }) => Outcome::InDoubt(Action::Put(number)),
        Err(Error::Timeout { .. }) => Outcome::Failed,
        Err(other) => panic!("a put of {key} has failed: {other}"),
    }
}

async fn get(client: &Client, key: &str) -> Outcome<Action> {
    match client.get(key.as_bytes(), Consistency::Linearizable).await {
        Ok(found) => Outcome::Acknowledged(Action::Get(number_in(found))),
        Err(Error::Timeout { .. }) => Outcome::Failed,
        Err(other) => panic!("a read of {key} has failed: {other}"),
    }
}

fn number_in(found: Option<Versioned>) -> Option<u64> {
    found.map(|found| u64::from_be_bytes(*found.value.first_chunk().expect("a number")))
}
