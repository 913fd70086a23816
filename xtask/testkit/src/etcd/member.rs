//! A member in etcd mode: its flags, and clients of its ports.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use raft_core::NodeId;

use super::{Api, Http};
use crate::{Cluster, Run as _, eventually};

/// The value of `RAFT_NODE_PEER_SECRET` for all members.
pub const SECRET: &str = "0123456789abcdef0123456789abcdef";

/// The name and addresses of a member. [`Cluster::spawn_member`] runs it.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// The number of its process and log in the [`Cluster`]. Its member id is another one, derived from `peer`.
    pub node: NodeId,
    /// Its name, which is also that of its data directory.
    pub name: &'static str,
    /// The address for clients.
    pub client: SocketAddr,
    /// The address for peers.
    pub peer: SocketAddr,
    /// The address for metrics and probes.
    pub metrics: SocketAddr,
    /// The scheme of its peer URL.
    pub scheme: &'static str,
}

/// The flag that lists these initial members.
pub fn initial(members: &[Member]) -> String {
    let items: Vec<_> = members.iter().map(|member| format!("{}={}", member.name, member.url())).collect();
    format!("--initial-cluster {}", items.join(","))
}

/// The flags with which one of these members joins the others.
pub fn joining(members: &[Member]) -> String {
    format!("{} --initial-cluster-state existing", initial(members))
}

impl Member {
    /// Its peer URL.
    pub fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.peer)
    }

    /// Its data directory.
    pub fn dir(&self, cluster: &Cluster) -> PathBuf {
        cluster.dir().join(self.name)
    }

    /// Its flags as a lone member, which etcd takes too. A flag in `more` overrides one of these.
    pub fn flags(&self, more: &str) -> String {
        let Member { name, client, metrics, .. } = self;
        let url = self.url();
        format!(
            "--name {name} --data-dir {name} --listen-client-urls http://{client} \
             --advertise-client-urls http://{client} --listen-peer-urls {url} --initial-advertise-peer-urls {url} \
             --listen-metrics-urls http://{metrics} --bcrypt-cost 4 {} {more}",
            initial(&[*self])
        )
    }

    /// The command that runs the program with these [`flags`](Member::flags) and the [`SECRET`].
    pub fn command(&self, cluster: &Cluster, more: &str) -> Command {
        cluster.command(&format!("RAFT_NODE_PEER_SECRET={SECRET} etcd {}", self.flags(more)))
    }

    /// Checks that a start with these flags fails for this reason. Returns the output.
    pub async fn refuses(&self, cluster: &Cluster, more: &str, why: &str) -> String {
        let mut process = self.command(cluster, more).start();
        let code = process.exit_code().await;
        let output = process.output();
        assert!(code == 1 && output.contains(why), "exit code {code} instead of 1 and {why:?}");
        output
    }

    /// The status of a page at its metrics port, if that answers.
    pub async fn probe(&self, path: &str) -> Option<u16> {
        Http::try_get(self.metrics, path).await.map(|response| response.status)
    }

    /// Waits until `/readyz` passes.
    pub async fn ready(&self) {
        eventually("the member is ready", async || self.probe("/readyz").await == Some(200)).await;
    }

    /// A gRPC client.
    pub fn api(&self) -> Api {
        Api::new(self.client)
    }

    /// See [`Http::metric`].
    pub async fn metric(&self, series: &str) -> Option<i64> {
        Http::metric(self.metrics, series).await
    }

    /// See [`Http::metric_becomes`].
    pub async fn metric_becomes(&self, series: &str, value: i64) {
        Http::metric_becomes(self.metrics, series, value).await;
    }

    /// Runs `etcdctl` until it succeeds, since an election may get in its way. Returns the output.
    pub async fn ctl(&self, cluster: &Cluster, line: &str) -> String {
        let line = format!("etcdctl --endpoints {} {line}", self.client);
        eventually(&line, async || cluster.run(&line).says(0, "")).await.text()
    }

    /// Runs `etcdctl` until it fails for this reason. It must never succeed.
    pub async fn ctl_fails(&self, cluster: &Cluster, line: &str, why: &str) {
        let line = format!("etcdctl --endpoints {} {line}", self.client);
        eventually(why, async || {
            let outcome = cluster.run(&line);
            assert_ne!(outcome.code, 0, "{line}: {outcome:?}");
            outcome.text().contains(why)
        })
        .await;
    }

    /// Puts a key with an empty value, as soon as that is possible.
    pub async fn put(&self, key: &str) {
        eventually("a put", async || self.api().put(key, "").await).await;
    }

    /// Whether a key exists, once the member serves.
    pub async fn has(&self, key: &str) -> bool {
        self.api().ready().await.get(key).await.is_some()
    }
}
