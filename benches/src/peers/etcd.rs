//! etcd: started by us, loaded over its own interface, asked for its own counters.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use raft_core::NodeId;
use raft_node::Consistency;
use raft_node_etcd_proto::etcdserverpb::{PutRequest, RangeRequest, StatusRequest, StatusResponse};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::grpc::{Channel, GrpcLine, STATUS};
use super::members::{Members, without_settings};
use super::messages;
use crate::cluster::Leadership;
use crate::lines::{Line, Loop};
use crate::meter::Meter;
use crate::network::Network;
use crate::probe::{Counters, disk_bytes};
use crate::target::Moment;
use crate::workload::Workload;

/// How long the cluster may be without a leader before the measurement is given up.
const LEADER_WITHIN: Duration = Duration::from_secs(20);
/// Time limit for reading the status or the metrics of a member.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Metric with the number of syncs of the write-ahead log.
const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";
/// Metric with the bytes of messages to other members.
const PEER_BYTES: &str = "etcd_network_peer_sent_bytes_total";

/// A cluster of etcd. Its processes end with it.
pub(crate) struct Etcd {
    members: std::cell::RefCell<Members>,
    clients: Vec<SocketAddr>,
    pids: Vec<u32>,
    version: String,
}

impl Etcd {
    /// Starts `count` members with an empty state in `dir`.
    pub(crate) fn start(program: &Path, dir: &Path, count: usize, network: Network) -> Result<Self> {
        let version = version(program)?;
        let members = Members::start(program, dir, count, network, &[])?;
        Ok(Etcd { clients: members.clients(), pids: members.pids(), members: members.into(), version })
    }

    /// The members, numbered from 1.
    pub(crate) fn members(&self) -> Vec<NodeId> {
        (1..=self.clients.len() as u64).map(NodeId).collect()
    }

    pub(crate) fn version(&self) -> &str {
        &self.version
    }

    /// Kills a member.
    pub(crate) fn kill(&self, node: NodeId) -> Result<()> {
        self.members.borrow_mut().kill_member(node.0 as usize)
    }

    /// Starts a member that was killed.
    pub(crate) fn spawn(&self, node: NodeId) -> Result<()> {
        self.members.borrow_mut().start_member(node.0 as usize)
    }

    /// Index of the last entry that a member has applied.
    pub(crate) async fn applied_index(&self, node: NodeId) -> Result<u64> {
        Ok(status(self.client(node)?).await?.raft_applied_index)
    }

    fn client(&self, node: NodeId) -> Result<SocketAddr> {
        let at = (node.0 as usize).checked_sub(1).and_then(|at| self.clients.get(at));
        at.copied().context("there is no such member")
    }

    /// The processes with which the members began.
    pub(crate) fn pids(&self) -> &[u32] {
        &self.pids
    }

    /// Waits until there is a leader that all members agree on.
    pub(crate) async fn leadership(&self) -> Result<Leadership> {
        agreement(&self.clients, LEADER_WITHIN, || self.members.borrow_mut().check()).await
    }

    /// Asks all members about themselves.
    pub(crate) async fn look(&self) -> Result<Moment> {
        self.members.borrow_mut().check()?;
        let leadership = agreed(&statuses(&self.clients).await?);
        let mut all = Vec::new();
        for &client in &self.clients {
            all.push(metrics(client).await.with_context(|| format!("the metrics of {client}"))?);
        }
        let sum = |name: &str| all.iter().map(|metrics| metrics.get(name).copied()).sum::<Option<u64>>();
        let counters = Counters {
            syncs: sum(SYNCS),
            peer_bytes: sum(PEER_BYTES),
            disk_bytes: disk_bytes(&self.pids),
            ..Counters::default()
        };
        Ok(Moment { leadership, counters })
    }

    /// One connection to a member.
    pub(crate) async fn connect(
        &self,
        node: NodeId,
        kind: Loop,
        meter: Rc<Meter>,
        workload: Workload,
        tasks: &mut JoinSet<Result<()>>,
    ) -> Result<Rc<dyn Line>> {
        let (channel, connection) = Channel::connect(self.client(node)?).await?;
        let line = GrpcLine::new(channel, kind, meter, workload);
        tasks.spawn_local(line.clone().run(connection));
        Ok(line)
    }
}

/// The program of etcd: the `given` one, or else version 3.5, which is installed if need be.
pub(crate) fn program(given: Option<&Path>) -> Result<PathBuf> {
    given.map_or_else(|| Ok(xtask_cluster::etcd::install()?.join("etcd")), |given| Ok(given.to_owned()))
}

/// Asks a program of etcd for its version.
pub(crate) fn version(program: &Path) -> Result<String> {
    let mut command = Command::new(program);
    without_settings(&mut command);
    let output = command.arg("--version").output().with_context(|| format!("cannot start {}", program.display()))?;
    version_of(&String::from_utf8_lossy(&output.stdout))
}

/// Waits until all servers of etcd's API at `clients` agree on a leader. Gives up after `patience`, or if `check` fails.
pub(crate) async fn agreement(
    clients: &[SocketAddr],
    patience: Duration,
    mut check: impl FnMut() -> Result<()>,
) -> Result<Leadership> {
    let begin = Instant::now();
    loop {
        check()?;
        let last = match statuses(clients).await.map(|statuses| agreed(&statuses)) {
            Ok(Some(leadership)) => return Ok(leadership),
            Ok(None) => "the members do not agree on a leader".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        ensure!(begin.elapsed() < patience, "no leader within {patience:?}: {last}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Puts of `value_size` bytes over `keys` keys.
pub(crate) fn workload(keys: u64, value_size: usize, seed: u64) -> Result<Workload> {
    Workload::with(keys, value_size, seed, |key, value| {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        Ok(messages::frame(&PutRequest { key, value, ..PutRequest::default() })?.into())
    })
}

/// Makes `percent` of 100 requests of `puts` gets of the same keys.
pub(crate) fn reading(puts: Workload, percent: u32, consistency: Consistency) -> Result<Workload> {
    ensure!(consistency != Consistency::Lease, "etcd does not read by a lease");
    puts.reading_with(percent, |key| {
        let (key, serializable) = (Bytes::copy_from_slice(key), consistency == Consistency::Stale);
        Ok(messages::frame(&RangeRequest { key, serializable, ..RangeRequest::default() })?.into())
    })
}

async fn statuses(clients: &[SocketAddr]) -> Result<Vec<StatusResponse>> {
    let mut all = Vec::new();
    for &client in clients {
        let status = tokio::time::timeout(ANSWER_WITHIN, status(client)).await;
        all.push(status.with_context(|| format!("{client} does not answer"))??);
    }
    Ok(all)
}

async fn status(client: SocketAddr) -> Result<StatusResponse> {
    let (channel, connection) = Channel::connect(client).await?;
    tokio::select! {
        answer = channel.ask(STATUS, &StatusRequest {}) => Ok(answer?),
        _ = connection => bail!("the connection broke"),
    }
}

/// The leadership in which all members agree, if they do. Members are numbered from 1, in the order in which they were started.
fn agreed(statuses: &[StatusResponse]) -> Option<Leadership> {
    let first = statuses.first()?;
    let all = statuses.iter().all(|status| (status.leader, status.raft_term) == (first.leader, first.raft_term));
    let at =
        statuses.iter().position(|status| status.header.as_ref().is_some_and(|own| own.member_id == first.leader))?;
    (all && first.leader != 0).then_some(Leadership { leader: NodeId(at as u64 + 1), term: first.raft_term })
}

/// The counters of a member, without their labels.
async fn metrics(client: SocketAddr) -> Result<BTreeMap<String, u64>> {
    let exchange = async {
        let mut stream = TcpStream::connect(client).await?;
        // With HTTP/1.0 the answer is not split into chunks, and ends with the connection.
        stream.write_all(format!("GET /metrics HTTP/1.0\r\nHost: {client}\r\n\r\n").as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        Ok::<_, std::io::Error>(answer)
    };
    let answer = tokio::time::timeout(ANSWER_WITHIN, exchange).await.context("no answer")??;
    let (head, body) = answer.split_once("\r\n\r\n").context("no HTTP")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "refused: {}", head.lines().next().unwrap_or_default());
    Ok(parse_metrics(body))
}

/// Sums what differs in its labels only. Lines are `name{labels} value`, or comments.
fn parse_metrics(text: &str) -> BTreeMap<String, u64> {
    let mut all = BTreeMap::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let Some((name, value)) = line.rsplit_once(' ') else { continue };
        let name = name.split('{').next().unwrap_or(name);
        if let Some(value) = value.parse::<f64>().ok().filter(|value| value.is_finite() && *value >= 0.0) {
            *all.entry(name.to_owned()).or_insert(0) += value as u64;
        }
    }
    all
}

/// From the first line, `etcd Version: 3.4.23`.
fn version_of(text: &str) -> Result<String> {
    let line = text.lines().next().unwrap_or_default();
    let version = line.strip_prefix("etcd Version: ").with_context(|| format!("this is not etcd: {line:?}"))?;
    Ok(version.trim().to_owned())
}

#[cfg(test)]
mod full;

#[cfg(test)]
mod tests {
    use raft_node_etcd_proto::etcdserverpb::ResponseHeader;

    use super::*;

    #[test]
    fn the_leader_is_the_one_that_all_members_name() {
        let member = |member_id, leader, raft_term| StatusResponse {
            header: Some(ResponseHeader { member_id, ..ResponseHeader::default() }),
            leader,
            raft_term,
            ..StatusResponse::default()
        };
        let good = [member(7, 9, 3), member(9, 9, 3), member(8, 9, 3)];
        assert_eq!(agreed(&good), Some(Leadership { leader: NodeId(2), term: 3 }));
        assert_eq!(agreed(&[member(7, 9, 3), member(9, 9, 4)]), None);
        assert_eq!(agreed(&[member(7, 0, 3), member(9, 0, 3)]), None);
        assert_eq!(agreed(&[]), None);
    }

    #[test]
    fn counters_are_summed_over_their_labels() {
        let text = "# HELP x y\n# TYPE x counter\nsent{To=\"a b\"} 1.5e+03\nsent{To=\"c\"} 2\nsyncs 7\nbad NaN\n\n";
        let metrics = parse_metrics(text);
        assert_eq!(metrics, [("sent".to_owned(), 1502), ("syncs".to_owned(), 7)].into());
    }

    #[test]
    fn only_etcd_is_etcd() {
        assert_eq!(version_of("etcd Version: 3.4.23\nGit SHA: x\n").unwrap(), "3.4.23");
        assert!(version_of("hello\n").is_err());
        assert!(Etcd::start(Path::new("/there/is/none"), Path::new("/tmp/none"), 3, Network::Loopback).is_err());
    }

    #[test]
    fn a_put_carries_the_key_and_the_value_of_the_workload() {
        let mut workload = workload(1, 64, 1).unwrap();
        let (mut first, mut second) = (bytes::BytesMut::new(), bytes::BytesMut::new());
        workload.append(0, &mut first);
        workload.append(u64::MAX, &mut second);
        assert_eq!(first.len(), second.len());
        let key_end = first.len() - 64 - 2;
        assert_eq!(first[..key_end], second[..key_end], "there is one key, and no id");
        assert!(first[..key_end].ends_with(b"bench/000000000000"), "{first:?}");
        assert_ne!(first[key_end..], second[key_end..]);
    }
}
