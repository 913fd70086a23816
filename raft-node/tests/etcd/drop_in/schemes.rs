//! Where a member with certificates and a secret takes the schemes of the peer URLs from.

use std::fs;

use super::authority::{Authority, BOTH};
use super::peers::{certified, has_peers, update_to_https};
use super::{Member, SECRET, found, initial, joining, members_at, restore, terminate};
use crate::cluster::{Folder, Running, eventually};

fn certify(folder: &Folder, members: &[Member]) {
    let ca = Authority::new(folder);
    members.iter().for_each(|member| ca.issue(&member.name, &[&member.peer.ip().to_string()], BOTH));
}

fn with_http(member: &Member) -> Member {
    Member { scheme: "http", ..member.clone() }
}

/// Starts a member with its certificate and the secret, but without any of the flags `--initial-*`.
fn start_without_initial_flags(folder: &Folder, member: &Member) -> Running {
    let (Member { name, client, metrics, .. }, url) = (member, member.url());
    let mut command = folder.command(&format!(
        "etcd --name {name} --data-dir {name} --listen-client-urls http://{client} --advertise-client-urls http://{client} \
         --listen-peer-urls {url} --listen-metrics-urls http://{metrics} {}",
        certified(name)
    ));
    command.env("RAFT_NODE_PEER_SECRET", SECRET);
    folder.spawn(command)
}

/// Waits until `judge` has refused `suspect` several times, and checks that it has not heard from it.
async fn assert_unheard(judge: &Member, suspect: &Member) {
    let received = format!("etcd_network_peer_received_bytes_total{{From=\"{}\"}}", suspect.id());
    let refusals = async || {
        let rejected = judge.metric("raft_network_rejected_connections_total").await.unwrap_or(0);
        assert_eq!(judge.metric(&received).await.unwrap_or(0), 0);
        (rejected > 2).then_some(())
    };
    eventually("it has called again and again", refusals).await;
}

async fn restore_all(folder: &Folder, members: &[&Member]) {
    let source = with_http(members[0]);
    let running = source.serve(folder, "--data-dir old").await;
    source.ctl(folder, "snapshot save old.db").await;
    drop(running);
    members.iter().for_each(|member| restore(folder, "old.db", member, members));
}

/// Adds `new`, whose first start ends before it connects to anybody as a member, because its metrics port is taken.
async fn join_without_catching_up(folder: &Folder, through: &Member, new: &Member, flags: &str) {
    through.ctl(folder, &format!("member add {} --peer-urls {}", new.name, new.url())).await;
    let flags = format!("{flags} --listen-metrics-urls http://{}", through.metrics);
    new.refuses(folder, &flags, "metrics cannot be served").await;
}

#[tokio::test]
async fn the_urls_of_a_restored_directory_count_and_not_the_flags() {
    let (folder, all @ [one, two, three]) = (Folder::new(), &members_at("https", [11, 12, 13]));
    certify(&folder, all);
    restore_all(&folder, &all.each_ref()).await;
    let outdated = initial(&all.each_ref().map(with_http).each_ref());
    let _two = start_without_initial_flags(&folder, two);
    let _three = with_http(three).start(&folder, &format!("{outdated} {}", certified(&three.name)));
    two.ready().await;
    three.ready().await;
    for (judge, member) in [(two, one), (two, three), (three, one), (three, two)] {
        let line = judge.listing(&folder, member).await.unwrap();
        assert!(line.contains(&member.url()), "{line}");
    }
    let _only_secret = with_http(one).start(&folder, &outdated);
    assert_unheard(two, one).await;
    assert_unheard(three, one).await;
}

#[tokio::test]
async fn a_lone_restored_member_is_listed_with_the_url_of_its_directory() {
    let (folder, all @ [member]) = (Folder::new(), &members_at("https", [11]));
    certify(&folder, all);
    restore_all(&folder, &[member]).await;
    let _running = start_without_initial_flags(&folder, member);
    member.ready().await;
    assert!(member.listing(&folder, member).await.unwrap().contains(&member.url()));
}

#[tokio::test]
async fn a_member_that_joins_takes_the_word_of_the_members_that_all_have_https() {
    let (folder, all @ [one, two]) = (Folder::new(), &members_at("https", [11, 12]));
    certify(&folder, all);
    let first = one.serve(&folder, &certified(&one.name)).await;
    first.prints("is accepted from nobody").await;
    let flags = format!("{} {}", joining(&[&with_http(one), two]), certified(&two.name));
    join_without_catching_up(&folder, one, two, &flags).await;
    drop(first);

    let _two = two.start(&folder, &certified(&two.name));
    let _only_secret = with_http(one).start(&folder, "");
    assert_unheard(two, one).await;
}

#[tokio::test]
async fn members_with_https_and_only_the_secret_change_to_certificates_by_way_of_http_and_back() {
    let (folder, all @ [one, two]) = (Folder::new(), &members_at("https", [11, 12]));
    certify(&folder, all);
    let mut running = found(&folder, all).await.map(Some);
    let update_to_http = async |member: &Member, other: &Member| {
        member.ctl(&folder, &format!("member update {} --peer-urls http://{}", member.id(), member.peer)).await;
        let stored = async || {
            let bytes = fs::read(other.dir(&folder).join("member/peer-schemes")).ok()?;
            String::from_utf8_lossy(&bytes).contains(&member.peer.to_string()).then_some(())
        };
        eventually("the other member has stored the change", stored).await;
    };
    update_to_http(one, two).await;
    update_to_http(two, one).await;
    for (member, running) in all.iter().zip(&mut running) {
        terminate(running.take().unwrap()).await;
        let restarted = running.insert(member.serve(&folder, &certified(&member.name)).await);
        restarted.prints("is accepted in place of a certificate from these members").await;
        restarted.prints("listens at https://, but is listed with http://").await;
    }
    update_to_https(&folder, one, one).await;
    update_to_https(&folder, one, two).await;
    for running in running.iter().flatten() {
        running.prints("is accepted from nobody").await;
    }
    one.put("a").await;

    update_to_http(two, one).await;
    terminate(running[1].take().unwrap()).await;
    let _two = with_http(two).serve(&folder, "").await;
    has_peers(two, 1).await;
}

#[tokio::test]
async fn a_member_without_its_file_of_schemes_refuses_the_secret_also_at_an_http_listener() {
    let (folder, all @ [one, two]) = (Folder::new(), &members_at("https", [11, 12]));
    certify(&folder, all);
    let _only_secret = one.serve(&folder, "").await;
    join_without_catching_up(&folder, one, two, &joining(&[one, two])).await;
    let file = two.dir(&folder).join("member/peer-schemes");
    fs::remove_file(&file).unwrap();
    let _judge = two.start(&folder, &format!("{} --listen-peer-urls http://{}", certified(&two.name), two.peer));
    eventually("the file is back", async || file.exists().then_some(())).await;
    assert_unheard(two, one).await;
}
