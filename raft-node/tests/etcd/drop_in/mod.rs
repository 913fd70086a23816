//! The program in place of etcd, managed with etcd's flags and tools.

mod addresses;
mod authority;
mod backups;
mod check;
mod clients;
mod files;
mod folder;
mod limits;
mod log;
mod members;
mod metrics;
mod peers;
mod schemes;
mod settings;
mod tcp;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use raft_node_etcd::url::member_id;
use rustix::process::{Pid, Signal, kill_process};
use xtask_cluster::free_tcp_address;

use crate::client::{Api, Http};
use crate::cluster::{Folder, Running, eventually};

const SECRET: &str = "0123456789abcdef0123456789abcdef";

/// The place of one member. Its data directory has its name.
#[derive(Clone, Debug)]
struct Member {
    name: String,
    client: SocketAddr,
    peer: SocketAddr,
    metrics: SocketAddr,
    /// Of its peer URL.
    scheme: &'static str,
}

/// Members in the order of their ids, so each dials those after it. `hosts` has the last byte of each peer address.
fn members_at<const N: usize>(scheme: &'static str, hosts: [u8; N]) -> [Member; N] {
    let free = || free_tcp_address().unwrap();
    let mut position = 0;
    hosts.map(|host| {
        position += 1;
        let share = |peer: &SocketAddr| member_id(&peer.to_string()).0 / ((1 << 53) / N as u64 + 1) + 1;
        let mut peers = std::iter::repeat_with(|| SocketAddr::from(([127, 0, 0, host], free().port())));
        let peer = peers.find(|peer| share(peer) == position).unwrap();
        Member { name: format!("m{position}"), client: free(), peer, metrics: free(), scheme }
    })
}

fn members<const N: usize>() -> [Member; N] {
    members_at("http", [1; N])
}

/// The flag that lists these members.
fn initial(members: &[&Member]) -> String {
    let items: Vec<_> = members.iter().map(|member| format!("{}={}", member.name, member.url())).collect();
    format!("--initial-cluster {}", items.join(","))
}

fn joining(members: &[&Member]) -> String {
    format!("{} --initial-cluster-state existing", initial(members))
}

impl Member {
    fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.peer)
    }

    /// As `etcdctl` writes it.
    fn id(&self) -> String {
        format!("{:x}", member_id(&self.peer.to_string()).0)
    }

    fn dir(&self, folder: &Folder) -> PathBuf {
        folder.path(&self.name)
    }

    /// Those that etcd takes, too. Of a flag that is repeated in `more`, that counts.
    fn flags(&self, more: &str) -> String {
        let (Member { name, client, metrics, .. }, url) = (self, self.url());
        format!(
            "--name {name} --data-dir {name} --listen-client-urls http://{client} --advertise-client-urls http://{client} \
             --listen-peer-urls {url} --initial-advertise-peer-urls {url} --listen-metrics-urls http://{metrics} \
             --bcrypt-cost 4 {} {more}",
            initial(&[self])
        )
    }

    fn command(&self, folder: &Folder, more: &str) -> Command {
        let mut command = folder.command(&format!("etcd {}", self.flags(more)));
        command.env("RAFT_NODE_PEER_SECRET", SECRET);
        command
    }

    fn start(&self, folder: &Folder, more: &str) -> Running {
        folder.spawn(self.command(folder, more))
    }

    /// Starts a process that is killed when its main thread begins one of these system `calls` for the `nth` time.
    fn start_until(&self, folder: &Folder, calls: &str, nth: u32) -> Running {
        let mut strace = xtask_cluster::killed_at(calls, nth, &crate::cluster::program());
        strace.arg("etcd").args(self.flags("").split_whitespace()).current_dir(folder.path(""));
        folder.spawn(strace)
    }

    async fn serve(&self, folder: &Folder, more: &str) -> Running {
        let running = self.start(folder, more);
        self.ready().await;
        running
    }

    /// Starts a founder as an operator does who wants a cluster without one that is down: it waits, and is asked to go on.
    async fn start_as_asked(&self, folder: &Folder, more: &str) -> Running {
        let waiting = self.start(folder, more);
        waiting.prints("raft-node new-cluster --data-dir").await;
        folder.says(&format!("new-cluster --data-dir {}", self.name), 0, "The node runs");
        waiting
    }

    /// The real etcd in this place.
    fn start_etcd(&self, folder: &Folder, more: &str) -> Running {
        let mut command = xtask_cluster::etcd::command("etcd").unwrap();
        command.current_dir(folder.path("")).args(self.flags(more).split_whitespace());
        folder.spawn(command)
    }

    async fn serve_etcd(&self, folder: &Folder, more: &str) -> Running {
        let running = self.start_etcd(folder, more);
        self.ready().await;
        running
    }

    /// Starts a process that must end with an error, and returns what it has printed.
    async fn refuses(&self, folder: &Folder, more: &str, why: &str) -> String {
        let mut running = self.start(folder, more);
        let (code, output) = (running.exit_code().await, running.output());
        assert!(code == Some(1) && output.contains(why), "{code:?} instead of {why:?}");
        output
    }

    /// The status of a page at its metrics port, if that answers.
    async fn probe(&self, path: &str) -> Option<u16> {
        Http::try_send(self.metrics, &format!("GET {path}")).await.map(|response| response.status)
    }

    async fn ready(&self) {
        eventually("the member is ready", async || (self.probe("/readyz").await? == 200).then_some(())).await;
    }

    fn api(&self) -> Api {
        Api::new(self.client)
    }

    async fn metric(&self, series: &str) -> Option<i64> {
        eventually("metrics are served", async || self.probe("/metrics").await.filter(|status| *status == 200)).await;
        Http::metric(self.metrics, series).await
    }

    /// Runs `etcdctl` until it succeeds. On a busy machine an election may get in its way.
    async fn ctl(&self, folder: &Folder, line: &str) -> String {
        let line = format!("etcdctl --endpoints {} {line}", self.client);
        eventually(&line, async || Some(folder.run(&line)).filter(|(code, _)| *code == Some(0))).await.1
    }

    /// The same for a call that is to fail for this reason.
    async fn ctl_fails(&self, folder: &Folder, line: &str, why: &str) {
        let line = format!("etcdctl --endpoints {} {line}", self.client);
        eventually(why, async || {
            let (code, output) = folder.run(&line);
            assert_ne!(code, Some(0), "{line}: {output}");
            output.contains(why).then_some(())
        })
        .await;
    }

    /// The line that this member lists for `other`, without the id.
    async fn listing(&self, folder: &Folder, other: &Member) -> Option<String> {
        let list = self.ctl(folder, "member list").await;
        list.lines().find_map(|line| Some(line.strip_prefix(&format!("{}, ", other.id()))?.to_owned()))
    }

    async fn put(&self, key: &str) {
        eventually("a put", async || self.api().put(key, "").await.ok()).await;
    }

    async fn has(&self, key: &str) -> bool {
        self.api().ready().await.get(key).await.is_some()
    }

    /// Adds `new` as a voter, starts it, and waits until it votes.
    async fn admit(&self, folder: &Folder, new: &Member) -> Running {
        self.ctl(folder, &format!("member add {} --peer-urls {}", new.name, new.url())).await;
        let running = new.serve(folder, &joining(&[self, new])).await;
        eventually("it votes", async || (new.metric("etcd_server_is_learner").await == Some(0)).then_some(())).await;
        running
    }
}

/// Founders that all serve.
async fn found<const N: usize>(folder: &Folder, members: &[Member; N]) -> [Running; N] {
    let all = initial(&members.each_ref());
    let running = members.each_ref().map(|member| member.start(folder, &all));
    for member in members {
        member.ready().await;
    }
    running
}

async fn terminate(mut running: Running) {
    kill_process(Pid::from_child(&running.process), Signal::TERM).unwrap();
    running.exit_code().await;
}

fn etcdutl(folder: &Folder, line: &str) -> String {
    let mut command = xtask_cluster::etcd::command("etcdutl").unwrap();
    let output = command.current_dir(folder.path("")).args(line.split_whitespace()).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Makes the data directory of one of these `founders` from a snapshot.
fn restore(folder: &Folder, file: &str, member: &Member, founders: &[&Member]) {
    let (name, url, founders) = (&member.name, member.url(), initial(founders));
    etcdutl(
        folder,
        &format!(
            "snapshot restore {file} --name {name} --data-dir {name} --initial-advertise-peer-urls {url} {founders}"
        ),
    );
}
