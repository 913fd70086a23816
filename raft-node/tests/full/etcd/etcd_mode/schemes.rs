//! Where a member with certificates and a secret takes the schemes of the peer URLs from.

use std::fs;

use testkit::etcd::{Member, SECRET, initial, joining};
use testkit::{Cluster, eventually};

use super::ca::Authority;
use super::peers::{certified, has_peers, update_to_https};
use super::{hex_id, listing, members_at, restore};

fn with_http(member: Member) -> Member {
    Member { scheme: "http", ..member }
}

/// Starts a member with its certificate and the secret, but without any of the flags `--initial-*`.
fn start_without_initial_flags(cluster: &mut Cluster, member: Member) {
    let (Member { name, client, metrics, .. }, url) = (member, member.url());
    let mut command = cluster.command(&format!(
        "etcd --name {name} --data-dir {name} --listen-client-urls http://{client} --advertise-client-urls http://{client} \
         --listen-peer-urls {url} --listen-metrics-urls http://{metrics} {}",
        certified(name)
    ));
    cluster.spawn_command(member.node, command.env("RAFT_NODE_PEER_SECRET", SECRET));
}

/// Waits until `judge` has refused `suspect` several times, and checks that it has not heard from it.
async fn assert_unheard(judge: Member, suspect: Member) {
    let received = format!("etcd_network_peer_received_bytes_total{{From=\"{}\"}}", hex_id(suspect));
    let refusals = async || {
        let rejected = judge.metric("raft_network_rejected_connections_total").await.unwrap_or(0);
        assert_eq!(judge.metric(&received).await.unwrap_or(0), 0);
        rejected > 2
    };
    eventually("it has called again and again", refusals).await;
}

async fn restore_all(cluster: &mut Cluster, members: &[Member]) {
    let source = with_http(members[0]);
    cluster.start_member(source, "--data-dir old").await;
    source.ctl(cluster, "snapshot save old.db").await;
    cluster.kill(source.node);
    members.iter().for_each(|member| restore(cluster, "old.db", *member, members));
}

/// Adds `new`, whose first start ends before it connects to anybody as a member, because its metrics port is taken.
async fn join_without_catching_up(cluster: &Cluster, through: Member, new: Member, flags: &str) {
    through.ctl(cluster, &format!("member add {} --peer-urls {}", new.name, new.url())).await;
    let flags = format!("{flags} --listen-metrics-urls http://{}", through.metrics);
    new.refuses(cluster, &flags, "metrics cannot be served").await;
}

#[tokio::test]
async fn the_urls_of_a_restored_directory_count_and_not_the_flags() {
    let (mut cluster, all @ [one, two, three]) = members_at("https", [11, 12, 13]);
    Authority::new(&cluster).issue_to(&all);
    restore_all(&mut cluster, &all).await;
    let outdated = initial(&all.map(with_http));
    start_without_initial_flags(&mut cluster, two);
    cluster.spawn_member(with_http(three), &format!("{outdated} {}", certified(three.name)));
    two.ready().await;
    three.ready().await;
    for (judge, member) in [(two, one), (two, three), (three, one), (three, two)] {
        let line = listing(&cluster, judge, member).await.unwrap();
        assert!(line.contains(&member.url()), "{line}");
    }
    cluster.spawn_member(with_http(one), &outdated);
    assert_unheard(two, one).await;
    assert_unheard(three, one).await;
}

#[tokio::test]
async fn a_lone_restored_member_is_listed_with_the_url_of_its_directory() {
    let (mut cluster, all @ [member]) = members_at("https", [11]);
    Authority::new(&cluster).issue_to(&all);
    restore_all(&mut cluster, &[member]).await;
    start_without_initial_flags(&mut cluster, member);
    member.ready().await;
    assert!(listing(&cluster, member, member).await.unwrap().contains(&member.url()));
}

#[tokio::test]
async fn a_member_that_joins_takes_the_word_of_the_members_that_all_have_https() {
    let (mut cluster, all @ [one, two]) = members_at("https", [11, 12]);
    Authority::new(&cluster).issue_to(&all);
    cluster.start_member(one, &certified(one.name)).await;
    cluster.prints(one.node, "is accepted from nobody").await;
    let flags = format!("{} {}", joining(&[with_http(one), two]), certified(two.name));
    join_without_catching_up(&cluster, one, two, &flags).await;
    cluster.kill(one.node);

    cluster.spawn_member(two, &certified(two.name));
    cluster.spawn_member(with_http(one), "");
    assert_unheard(two, one).await;
}

#[tokio::test]
async fn members_with_https_and_only_the_secret_change_to_certificates_by_way_of_http_and_back() {
    let (mut cluster, all @ [one, two]) = members_at("https", [11, 12]);
    Authority::new(&cluster).issue_to(&all);
    cluster.start_members(&all).await;
    let update_to_http = async |cluster: &Cluster, member: Member, other: Member| {
        member.ctl(cluster, &format!("member update {} --peer-urls http://{}", hex_id(member), member.peer)).await;
        let stored = async || {
            let bytes = fs::read(other.dir(cluster).join("member/peer-schemes")).unwrap_or_default();
            String::from_utf8_lossy(&bytes).contains(&member.peer.to_string())
        };
        eventually("the other member has stored the change", stored).await;
    };
    update_to_http(&cluster, one, two).await;
    update_to_http(&cluster, two, one).await;
    for member in all {
        cluster.terminate(member.node);
        cluster.start_member(member, &certified(member.name)).await;
        cluster.prints(member.node, "is accepted in place of a certificate from these members").await;
        cluster.prints(member.node, "listens at https://, but is listed with http://").await;
    }
    update_to_https(&cluster, one, one).await;
    update_to_https(&cluster, one, two).await;
    for member in all {
        cluster.prints(member.node, "is accepted from nobody").await;
    }
    one.put("a").await;

    update_to_http(&cluster, two, one).await;
    cluster.terminate(two.node);
    cluster.start_member(with_http(two), "").await;
    has_peers(two, 1).await;
}

#[tokio::test]
async fn a_member_without_its_file_of_schemes_refuses_the_secret_also_at_an_http_listener() {
    let (mut cluster, all @ [one, two]) = members_at("https", [11, 12]);
    Authority::new(&cluster).issue_to(&all);
    cluster.start_member(one, "").await;
    join_without_catching_up(&cluster, one, two, &joining(&[one, two])).await;
    let file = two.dir(&cluster).join("member/peer-schemes");
    fs::remove_file(&file).unwrap();
    cluster.spawn_member(two, &format!("{} --listen-peer-urls http://{}", certified(two.name), two.peer));
    eventually("the file is back", async || file.exists()).await;
    assert_unheard(two, one).await;
}
