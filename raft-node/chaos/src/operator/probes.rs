//! The clients. Each knows one machine, and tells the judge what the node there answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use raft_core::sim::schedule::Dice;
use raft_node_etcd_proto::etcdserverpb::cluster_client::ClusterClient;
use raft_node_etcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use raft_node_etcd_proto::etcdserverpb::kv_client::KvClient;
use raft_node_etcd_proto::etcdserverpb::request_op::Request::RequestPut;
use raft_node_etcd_proto::etcdserverpb::{Compare, MemberListRequest, RangeRequest};
use tokio::time::sleep;
use tonic::Request;

use super::Run;
use super::judge::{Key, Reading};
use super::machines::{ALL, Machine};
use super::revisions::Write;
use crate::api::{Connection, put_request, with_prefix};

const INTERVAL: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(10);
/// The prefix of the numbered keys.
const KEYS: &str = "key/";
/// The key of this prefix and etcd's cluster id has the cluster's name as its value. The id alone does not tell two
/// restores of one snapshot apart. These keys sort after the numbered ones, so one read finds both.
const NAMES: &str = "name/";

fn numbered(key: Key) -> String {
    format!("{KEYS}{key:08}")
}

fn number(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok()
}

impl Run {
    pub(super) fn connect(&self, machine: Machine) -> Connection {
        Connection::new(&[self.machines.borrow().clients[&machine]], Dice::new(self.seed, 2), TIMEOUT)
    }

    /// The number of the machine's process. An answer counts only if this is the same before and after the call.
    pub(super) fn process(&self, machine: Machine) -> Option<u64> {
        self.judge.borrow().at(machine).process.as_ref().map(|process| process.number)
    }

    /// Asks the machine's node for a read that needs no leader, for ever.
    pub(super) async fn keep_asking(&self, machine: Machine) {
        let mut connection = self.connect(machine);
        loop {
            sleep(INTERVAL).await;
            let Some(process) = self.process(machine) else { continue };
            let range = RangeRequest { serializable: true, ..with_prefix(NAMES) };
            // The request's metadata are dropped, because they may demand a leader.
            let send = |channel, range: Request<RangeRequest>| async {
                KvClient::new(channel).range(range.into_inner()).await
            };
            if connection.call(range, send).await.is_ok() && self.process(machine) == Some(process) {
                self.judge.borrow_mut().answered(machine, Instant::now());
            }
        }
    }

    /// Writes and reads at the machine's node, for ever.
    pub(super) async fn keep_writing(&self, machine: Machine) {
        let mut connection = self.connect(machine);
        loop {
            sleep(INTERVAL).await;
            let Some(process) = self.process(machine) else { continue };
            let Some(reading) = self.write_and_read(machine, &mut connection).await else { continue };
            if self.process(machine) != Some(process) {
                continue;
            }
            if self.readings(machine) == Some(0) {
                let Reading { cluster, keys, members, write, .. } = &reading;
                let state = format!("{} keys, revision {}", keys.len(), write.revision);
                self.say(&format!("    node {machine} serves cluster {cluster} of {members:?}, {state}"));
            }
            self.judge.borrow_mut().read(machine, reading, Instant::now());
        }
    }

    async fn write_and_read(&self, machine: Machine, connection: &mut Connection) -> Option<Reading> {
        // The first read of each process covers all keys. Later ones begin with the last key that is known.
        let last = self.judge.borrow().at(machine).keys.last().copied();
        let from = last.filter(|_| self.readings(machine) > Some(0)).unwrap_or(0);
        let written = self.next_key();
        let began = Instant::now();
        let revision = connection.put(put_request(&numbered(written), b"")).await.ok()?.cast_unsigned();
        let write = Write { revision, began, ended: Instant::now() };
        let read = connection.range(RangeRequest { key: numbered(from).into(), ..with_prefix("") }).await.ok()?;
        let name = format!("{NAMES}{}", read.header?.cluster_id);
        let Some(named) = read.kvs.iter().find(|kv| kv.key == name.as_bytes()) else {
            let put = RequestPut(put_request(&name, self.next_key().to_string().as_bytes()));
            let is_absent = Compare {
                key: name.into(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(0)),
                ..Compare::default()
            };
            // The next read shows which client has named the cluster.
            let _ = connection.txn(is_absent, vec![put], Vec::new()).await;
            return None;
        };
        let keys = read.kvs.iter().filter_map(|kv| number(kv.key.strip_prefix(KEYS.as_bytes())?)).collect();
        let members: BTreeSet<_> = self.members(connection).await?.into_keys().collect();
        Some(Reading { cluster: number(&named.value)?, written, write, from, keys, members })
    }

    fn next_key(&self) -> Key {
        self.keys.replace(self.keys.get() + 1)
    }

    /// The ids of the members by their machines, if the node answers.
    pub(super) async fn members(&self, connection: &mut Connection) -> Option<BTreeMap<Machine, u64>> {
        let list = |channel, list| async { ClusterClient::new(channel).member_list(list).await };
        let members = connection.call(MemberListRequest { linearizable: true }, list).await.ok()?.members;
        let urls = &self.machines.borrow().peer_urls;
        let id = |machine| members.iter().find(|member| member.peer_ur_ls.contains(&urls[&machine])).map(|it| it.id);
        Some(ALL.into_iter().filter_map(|machine| Some((machine, id(machine)?))).collect())
    }
}
