//! Who never counts in a majority. Each cluster needs the node under test, and serves as soon as that is mended.

use std::fs;
use std::process::Command;

use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use testkit::etcd::{Member, SECRET, initial, joining, one};
use testkit::{Cluster, Run as _, eventually};

use super::ca::{Authority, BOTH};
use super::{admit, hex_id, members, members_at, restore, save_from_etcd, start_as_asked};

/// The flags for the certificate with this name.
pub(super) fn certified(name: &str) -> String {
    format!(
        "--peer-trusted-ca-file ca.pem --peer-crl-file crl.pem --peer-cert-file {name}.pem --peer-key-file {name}.key"
    )
}

/// Starts a node that `judge` must refuse for this reason, and then removes it.
async fn assert_refused(cluster: &mut Cluster, judge: Member, suspect: Member, mut start: Command, why: &str) {
    cluster.spawn_command(suspect.node, &mut start);
    cluster.prints(judge.node, why).await;
    let received = format!("etcd_network_peer_received_bytes_total{{From=\"{}\"}}", hex_id(suspect));
    assert_eq!(
        (judge.metric(&received).await, judge.metric("etcd_server_has_leader").await),
        (Some(0), Some(0)),
        "{why}"
    );
    assert_eq!(suspect.metric("raft_connected_peers").await, Some(0), "{why}");
    cluster.kill(suspect.node);
    fs::remove_dir_all(suspect.dir(cluster)).unwrap();
}

/// Waits until a member has rejected more than `count` further connections.
async fn rejects_more_than(member: Member, count: i64) {
    let rejected = async || member.metric("raft_network_rejected_connections_total").await.unwrap();
    let before = rejected().await;
    eventually("connections are rejected again and again", async || rejected().await > before + count).await;
}

#[tokio::test]
async fn a_founder_with_a_wrong_certificate_or_of_another_cluster_makes_no_majority() {
    let (mut cluster, [suspect, judge]) = members_at("https", [11, 12]);
    let (ca, founders) = (Authority::new(&cluster), initial(&[suspect, judge]));
    for name in ["sound", "revoked"] {
        ca.issue(name, &["127.0.0.11"], BOTH);
    }
    ca.issue("judge", &["127.0.0.12"], BOTH);
    ca.issue("client", &["127.0.0.11"], &[ClientAuth]);
    ca.issue("elsewhere", &["127.0.0.13"], BOTH);
    ca.revoke(&["revoked"]);
    let judge_flags = format!("{founders} {}", certified("judge"));

    suspect
        .refuses(&cluster, &format!("{founders} {}", certified("client")), "needs both serverAuth and clientAuth")
        .await;
    let from_elsewhere = format!("--listen-peer-urls https://127.0.0.13:{}", suspect.peer.port());
    for (name, more, why) in [
        ("elsewhere", "", "does not name its host, 127.0.0.11"),
        ("sound", &*from_elsewhere, "it sends from 127.0.0.13"),
        ("sound", "--initial-cluster-token other", "different data or tokens"),
        ("revoked", "", "its certificate is revoked"),
    ] {
        // A node does not log the same kind of refusal twice.
        cluster.spawn_member(judge, &judge_flags);
        let start = suspect.command(&cluster, &format!("{founders} {} {more}", certified(name)));
        assert_refused(&mut cluster, judge, suspect, start, why).await;
    }

    cluster.spawn_member(judge, &judge_flags);
    cluster.start_member(suspect, &format!("{founders} {}", certified("sound"))).await;
    judge.put("a").await;
    ca.revoke(&["revoked", "sound"]);
    judge.metric_becomes("etcd_server_has_leader", 0).await;
    assert_eq!(judge.metric("raft_connected_peers").await, Some(0));
}

#[tokio::test]
async fn a_member_that_was_down_learns_from_the_others_that_one_has_moved_to_another_host() {
    let (mut cluster, [one, away, mover, place]) = members_at("https", [11, 12, 13, 14]);
    let (ca, founders) = (Authority::new(&cluster), initial(&[one, away, mover]));
    ca.issue_to(&[one, away, mover, place]);
    let flags = |member: Member| format!("{founders} {}", certified(member.name));
    for member in [one, away, mover] {
        cluster.spawn_member(member, &flags(member));
    }
    away.ready().await;
    mover.ready().await;
    cluster.kill(away.node);
    one.ctl(&cluster, &format!("member update {} --peer-urls {}", hex_id(mover), place.url())).await;
    cluster.kill(mover.node);
    let moved = Member { peer: place.peer, ..mover };
    let mut leader = moved.command(&cluster, &certified(place.name));
    cluster.spawn_command(moved.node, leader.env("RAFT_NODE_RAFT_PRIORITY", "1"));
    moved.metric_becomes("etcd_server_is_leader", 1).await;
    cluster.start_member(away, &flags(away)).await;
    away.put("a").await;
}

#[tokio::test]
async fn a_member_that_restores_while_the_others_run_ends_and_says_what_to_do() {
    let (mut cluster, all @ [one, two]) = members();
    save_from_etcd(&mut cluster, one, "--data-dir old").await;
    all.into_iter().for_each(|member| restore(&cluster, "old.db", member, &all));
    cluster.start_members(&all).await;
    cluster.kill(two.node);
    fs::remove_dir_all(two.dir(&cluster)).unwrap();
    restore(&cluster, "old.db", two, &all);
    two.refuses(&cluster, "", "stop all of them first").await;
}

/// The cluster has its name from the snapshot, and the emptied founders have theirs from the token.
#[tokio::test]
async fn emptied_founders_of_a_restored_cluster_end_instead_of_beginning_another() {
    let (mut cluster, all @ [one, two, _]) = members();
    save_from_etcd(&mut cluster, one, "--data-dir old").await;
    all.into_iter().for_each(|member| restore(&cluster, "old.db", member, &all));
    cluster.start_members(&all).await;
    cluster.kill(one.node);
    cluster.kill(two.node);
    for member in [one, two] {
        fs::remove_dir_all(member.dir(&cluster)).unwrap();
        cluster.spawn_member(member, &initial(&all));
    }
    for member in [one, two] {
        assert_eq!(cluster.ended(member.node).code(), Some(1));
        let output = cluster.log(member.node);
        assert!(output.contains("does not admit this empty member") && !output.contains("became leader"), "{output}");
    }
}

#[tokio::test]
async fn a_second_cluster_cannot_tell_a_member_that_it_was_removed() {
    let (mut cluster, all @ [one, two, three]) = members();
    cluster.start_members(&all).await;
    three.put("old").await;
    cluster.pause(three.node);
    cluster.kill(one.node);
    cluster.kill(two.node);
    for member in [one, two] {
        fs::remove_dir_all(member.dir(&cluster)).unwrap();
    }
    let founders = initial(&all);
    start_as_asked(&mut cluster, one, &founders).await;
    cluster.spawn_member(two, &founders);
    one.ctl(&cluster, &format!("member remove {}", hex_id(three))).await;
    cluster.resume(three.node);
    cluster.prints(three.node, "belong to separate clusters").await;
    cluster.prints(one.node, "belong to separate clusters").await;
    rejects_more_than(one, 5).await;
    assert!(cluster.is_running(three.node));
}

#[tokio::test]
async fn a_member_is_cut_off_at_its_former_host() {
    let (mut cluster, [one, two, mover, place]) = members_at("https", [11, 12, 13, 14]);
    let (ca, all) = (Authority::new(&cluster), [one, two, mover]);
    ca.issue_to(&all);
    for member in all {
        cluster.spawn_member(member, &format!("{} {}", initial(&all), certified(member.name)));
    }
    has_peers(mover, 2).await;
    // The answer of a leader that is moved does not arrive.
    eventually("it leads", async || {
        let endpoints = all.map(|member| member.client.to_string()).join(",");
        cluster.run(&format!("etcdctl --endpoints {endpoints} move-leader {}", hex_id(mover)));
        mover.metric("etcd_server_is_leader").await == Some(1)
    })
    .await;
    one.ctl(&cluster, &format!("member update {} --peer-urls {}", hex_id(mover), place.url())).await;
    has_peers(mover, 0).await;
    two.put("a").await;
}

#[tokio::test]
async fn a_founder_with_a_wrong_secret_or_none_makes_no_majority() {
    let (mut cluster, [suspect, judge]) = members();
    let founders = initial(&[suspect, judge]);
    cluster.spawn_member(judge, &founders);
    let with_secret = |cluster: &Cluster, secret: &str| {
        let mut command = suspect.command(cluster, &founders);
        command.env("RAFT_NODE_PEER_SECRET", secret);
        command
    };
    for (secret, why) in [("", "give all members the same RAFT_NODE_PEER_SECRET"), ("too-short", "at least 32")] {
        let mut refused = with_secret(&cluster, secret).start();
        assert!(
            refused.exit_code().await == 1 && refused.output().contains(why) && !refused.output().contains("too-short")
        );
    }
    let start = with_secret(&cluster, &"x".repeat(32));
    assert_refused(&mut cluster, judge, suspect, start, "another CA").await;
    cluster.start_member(suspect, &founders).await;
    assert!(!cluster.log(judge.node).contains(SECRET));
}

#[tokio::test]
async fn the_secret_is_changed_one_member_at_a_time() {
    let (mut cluster, all) = members::<2>();
    cluster.start_members(&all).await;
    for former in [SECRET, ""] {
        for member in all {
            let mut command = member.command(&cluster, "");
            command.env("RAFT_NODE_PEER_SECRET", "n".repeat(32)).env("RAFT_NODE_PEER_SECRET_FORMER", former);
            cluster.spawn_command(member.node, &mut command);
            member.ready().await;
            member.put("a").await;
        }
    }
}

/// The flags with which a member that was founded with http listens at https. It keeps its secret.
fn switched(member: Member) -> String {
    format!("{} --listen-peer-urls https://{}", certified(member.name), member.peer)
}

pub(super) async fn update_to_https(cluster: &Cluster, through: Member, member: Member) {
    through.ctl(cluster, &format!("member update {} --peer-urls https://{}", hex_id(member), member.peer)).await;
}

pub(super) async fn has_peers(member: Member, count: i64) {
    member.metric_becomes("raft_connected_peers", count).await;
}

#[tokio::test]
async fn members_change_to_certificates_one_at_a_time_and_then_their_secret_counts_for_nothing() {
    let (mut cluster, all @ [one, two, three]) = members_at("http", [11, 12, 13]);
    let (ca, founders) = (Authority::new(&cluster), initial(&all));
    ca.issue_to(&all);
    cluster.start_members(&all).await;
    for (member, through) in [(three, one), (one, two), (two, three)] {
        update_to_https(&cluster, through, member).await;
        cluster.terminate(member.node);
        cluster.start_member(member, &format!("{founders} {}", switched(member))).await;
        has_peers(member, 2).await;
        member.put("a").await;
    }
    ca.revoke(&[three.name]);
    has_peers(three, 0).await;
    one.put("b").await;
    let stored = async || {
        let Ok(bytes) = fs::read(one.dir(&cluster).join("member/peer-schemes")) else { return false };
        let text = String::from_utf8_lossy(&bytes);
        [two, three].iter().all(|other| !text.contains(&other.peer.to_string()))
    };
    eventually("member 1 has stored that nobody has http", stored).await;

    // Member 1 is killed, and has no leader to catch up with. Its flags and its store still list member 2 with http.
    cluster.kill_all();
    cluster.spawn_member(one, &format!("{founders} {}", switched(one)));
    cluster.spawn_member(two, &founders);
    cluster.prints(one.node, "another CA").await;
    rejects_more_than(one, 2).await;
    let received = format!("etcd_network_peer_received_bytes_total{{From=\"{}\"}}", hex_id(two));
    assert_eq!(one.metric(&received).await, Some(0));
}

#[tokio::test]
async fn a_member_that_has_only_the_secret_is_a_peer_until_its_url_has_https() {
    let (mut cluster, [one, two, three]) = members_at("http", [11, 12, 13]);
    let ca = Authority::new(&cluster);
    ca.issue_to(&[one, two]);
    // Member 2 has the files, but listens at http.
    let first = Member { scheme: "https", ..one };
    let founders = initial(&[first, two]);
    for member in [first, two] {
        cluster.spawn_member(member, &format!("{founders} {}", certified(member.name)));
    }
    first.ready().await;
    admit(&mut cluster, first, three).await;
    has_peers(three, 2).await;

    // New files do not change who may show the secret.
    ca.revoke(&["nobody"]);
    cluster.prints(two.node, "the certificate was replaced").await;
    has_peers(three, 2).await;
    three.put("a").await;

    update_to_https(&cluster, two, three).await;
    has_peers(three, 0).await;
    first.put("b").await;
}

#[tokio::test]
async fn a_lone_member_without_a_secret_adds_nobody() {
    let (mut cluster, [one, two]) = members();
    cluster.spawn_command(one.node, one.command(&cluster, "").env_remove("RAFT_NODE_PEER_SECRET"));
    one.ctl_fails(&cluster, &format!("member add m2 --peer-urls {}", two.url()), "RAFT_NODE_PEER_SECRET").await;
}

#[tokio::test]
async fn a_member_with_an_emptied_disk_makes_no_majority_and_ends() {
    let (mut cluster, all @ [one, two, three]) = members();
    cluster.start_members(&all).await;
    has_peers(one, 2).await;
    has_peers(two, 2).await;
    cluster.kill(two.node);
    cluster.kill(three.node);
    for flags in [initial(&all), joining(&all)] {
        fs::remove_dir_all(three.dir(&cluster)).unwrap();
        three.refuses(&cluster, &flags, "has already been bootstrapped").await;
        assert_eq!(one.metric("etcd_server_has_leader").await, Some(0));
    }
    cluster.start_member(two, "").await;
}

#[tokio::test]
async fn a_founder_that_lists_only_itself_begins_anew_without_its_disk_and_ends_when_a_leader_knows_it() {
    let (mut cluster, [founder, other, third, former]) = members();
    // It has begun elsewhere, so its id is not that of its address.
    let begun = Member { peer: former.peer, ..founder };
    cluster.start_member(begun, "").await;
    begun.ctl(&cluster, &format!("member update {} --peer-urls {}", hex_id(begun), founder.url())).await;
    cluster.kill(begun.node);
    cluster.start_member(founder, "").await;
    admit(&mut cluster, founder, other).await;
    admit(&mut cluster, founder, third).await;
    other.put("a").await;
    let header = async || founder.api().ready().await.range(one("a")).await.unwrap().header.unwrap();
    let before = header().await;
    [founder, other, third].iter().for_each(|member| cluster.kill(member.node));

    fs::rename(founder.dir(&cluster), cluster.path("disk")).unwrap();
    cluster.start_member(founder, "").await;
    let after = header().await;
    assert!(after.cluster_id != before.cluster_id && after.revision == 1);
    cluster.spawn_member(other, "");
    // A member without a leader may have missed the founder's removal.
    rejects_more_than(founder, 2).await;
    assert!(cluster.is_running(founder.node));
    cluster.spawn_member(third, "");
    assert_eq!(cluster.ended(founder.node).code(), Some(1));
    assert!(cluster.log(founder.node).contains("has it as a member"));
    let again = founder.refuses(&cluster, "", "has it as a member").await;
    assert!(!again.contains("API is served"));

    cluster.start_member(founder, "--data-dir disk").await;
    assert!(founder.has("a").await);
}

#[tokio::test]
async fn a_cluster_that_adds_the_url_of_another_by_mistake_does_not_stop_that() {
    let (mut cluster, [caller, called]) = members();
    cluster.start_member(caller, "").await;
    cluster.start_member(called, "").await;
    caller.ctl(&cluster, &format!("member add m2 --peer-urls {}", called.url())).await;
    cluster.prints(called.node, "bootstrapped with different members").await;
    rejects_more_than(called, 2).await;
    assert!(cluster.is_running(called.node));
    assert_eq!(caller.metric("raft_voters").await, Some(1));
}

#[tokio::test]
async fn members_that_listen_at_several_addresses_come_back_without_their_peer_urls() {
    let (mut cluster, members) = members_at("https", [11, 12]);
    let (ca, founders) = (Authority::new(&cluster), initial(&members));
    ca.issue("both", &["127.0.0.11", "127.0.0.12"], BOTH);
    let defaults =
        "--initial-advertise-peer-urls http://localhost:2380 --initial-cluster default=http://localhost:2380";
    for more in [&*founders, defaults] {
        for member in members {
            let listen = format!("--listen-peer-urls https://127.0.0.1:{},{}", member.peer.port(), member.url());
            cluster.spawn_member(member, &format!("{listen} {more} {}", certified("both")));
        }
        members[0].ready().await;
        members[0].put("a").await;
        cluster.kill_all();
    }
}

#[tokio::test]
async fn a_member_keeps_its_certificates_if_new_ones_lack_its_hosts() {
    let (mut cluster, [member]) = members_at("https", [11]);
    let ca = Authority::new(&cluster);
    ca.issue("peer", &["127.0.0.11"], BOTH);
    ca.issue("server", &["127.0.0.1"], BOTH);
    let url = format!("https://{}", member.client);
    let for_clients = format!(
        "--listen-client-urls {url} --advertise-client-urls {url} --cert-file server.pem --key-file server.key"
    );
    cluster.start_member(member, &format!("{} {for_clients}", certified("peer"))).await;
    for name in ["peer", "server"] {
        ca.issue(name, &["127.0.0.12"], BOTH);
        cluster.prints(member.node, &format!("{name}.pem lacks 127.0.0.1")).await;
    }
    assert!(!cluster.log(member.node).contains("was replaced"));
    cluster.run(&format!("etcdctl --endpoints {url} --cacert ca.pem put a 1")).assert_says(0, "OK");
}
