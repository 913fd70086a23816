//! etcd mode: the program in place of etcd, managed with etcd's flags and tools.

mod addresses;
mod backups;
mod ca;
mod check;
mod clients;
mod conversion;
mod limits;
mod log;
mod member_directory;
mod members;
mod metrics;
mod peers;
mod process;
mod schemes;
mod tcp;

use std::net::SocketAddr;
use std::process::Command;

use raft_node_etcd::url::member_id;
use testkit::etcd::{Member, initial, joining};
use testkit::{Cluster, Run as _, free_address};

/// Members in the order of their ids, so each dials those after it. `hosts` has the last byte of each peer address.
fn members_at<const N: usize>(scheme: &'static str, hosts: [u8; N]) -> (Cluster, [Member; N]) {
    let (cluster, mut members) = Cluster::prepare_members();
    let share = |peer: &SocketAddr| member_id(&peer.to_string()).0 / ((1 << 53) / N as u64 + 1) + 1;
    for (member, host) in members.iter_mut().zip(hosts) {
        let mut peers = std::iter::repeat_with(|| SocketAddr::from(([127, 0, 0, host], free_address().port())));
        member.peer = peers.find(|peer| share(peer) == member.node.0).unwrap();
        member.scheme = scheme;
    }
    (cluster, members)
}

fn members<const N: usize>() -> (Cluster, [Member; N]) {
    members_at("http", [1; N])
}

/// A member's id as `etcdctl` writes it.
fn hex_id(member: Member) -> String {
    format!("{:x}", member_id(&member.peer.to_string()).0)
}

/// The line that `asked` lists for `other`, without the id.
async fn listing(cluster: &Cluster, asked: Member, other: Member) -> Option<String> {
    let list = asked.ctl(cluster, "member list").await;
    list.lines().find_map(|line| Some(line.strip_prefix(&format!("{}, ", hex_id(other)))?.to_owned()))
}

/// Starts a member that never gets a peer, and waits until it is ready. Without a secret, it bootstraps without first
/// listening 5 s for former members.
async fn start_alone(cluster: &mut Cluster, member: Member, more: &str) {
    cluster.spawn_command(member.node, &mut cluster.command(&format!("etcd {}", member.flags(more))));
    member.ready().await;
}

/// Starts an initial member as an operator does who bootstraps without one that is down: it waits, and is told to
/// continue.
async fn start_as_asked(cluster: &mut Cluster, member: Member, more: &str) {
    cluster.spawn_member(member, more);
    cluster.prints(member.node, "raft-node new-cluster --data-dir").await;
    cluster.run(&format!("new-cluster --data-dir {}", member.name)).assert_says(0, "The node runs");
}

/// Adds `new` as a voter, starts it, and waits until it votes.
async fn admit(cluster: &mut Cluster, through: Member, new: Member) {
    through.ctl(cluster, &format!("member add {} --peer-urls {}", new.name, new.url())).await;
    cluster.start_member(new, &joining(&[through, new])).await;
    new.metric_becomes("etcd_server_is_learner", 0).await;
}

/// A line for `etcd` or `etcdutl`, in the cluster's directory.
fn tool(cluster: &Cluster, name: &str, line: &str) -> Command {
    let mut command = xtask_cluster::etcd::command(name).unwrap();
    command.current_dir(cluster.dir()).args(line.split_whitespace());
    command
}

/// Starts the real etcd as this member, and waits until it is ready.
async fn start_etcd(cluster: &mut Cluster, member: Member, more: &str) {
    cluster.spawn_command(member.node, &mut tool(cluster, "etcd", &member.flags(more)));
    member.ready().await;
}

/// Leaves the data directory of an etcd with the key `kept`, and a snapshot of it in `old.db`.
async fn save_from_etcd(cluster: &mut Cluster, member: Member, more: &str) {
    start_etcd(cluster, member, more).await;
    member.put("kept").await;
    member.ctl(cluster, "snapshot save old.db").await;
    cluster.terminate(member.node);
}

fn etcdutl(cluster: &Cluster, line: &str) -> String {
    tool(cluster, "etcdutl", line).run().assert_code(0).stdout
}

/// Makes the data directory of one of these initial members from a snapshot.
fn restore(cluster: &Cluster, file: &str, member: Member, all: &[Member]) {
    let flags = format!("--name {0} --data-dir {0} --initial-advertise-peer-urls {1}", member.name, member.url());
    etcdutl(cluster, &format!("snapshot restore {file} {flags} {}", initial(all)));
}
