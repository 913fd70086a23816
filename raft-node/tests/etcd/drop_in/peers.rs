//! Who never counts in a majority. Each cluster needs the node under test, and serves as soon as that is mended.

use std::fs;
use std::process::Command;

use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use rustix::process::{Pid, Signal, kill_process};

use super::authority::{Authority, BOTH};
use super::{Member, found, initial, joining, members, members_at, restore, terminate};
use crate::client::one;
use crate::cluster::{Folder, Running, eventually};

/// The flags for the certificate with this name.
pub(super) fn certified(name: &str) -> String {
    format!(
        "--peer-trusted-ca-file ca.pem --peer-crl-file crl.pem --peer-cert-file {name}.pem --peer-key-file {name}.key"
    )
}

/// Starts a node that `judge` must refuse for this reason, and then removes it.
async fn assert_refused(
    folder: &Folder,
    (judge, running): (&Member, &Running),
    suspect: &Member,
    start: Command,
    why: &str,
) {
    let refused = folder.spawn(start);
    running.prints(why).await;
    let received = format!("etcd_network_peer_received_bytes_total{{From=\"{}\"}}", suspect.id());
    assert_eq!(
        (judge.metric(&received).await, judge.metric("etcd_server_has_leader").await),
        (Some(0), Some(0)),
        "{why}"
    );
    assert_eq!(suspect.metric("raft_connected_peers").await, Some(0), "{why}");
    drop(refused);
    fs::remove_dir_all(suspect.dir(folder)).unwrap();
}

#[tokio::test]
async fn a_founder_with_a_wrong_certificate_or_of_another_cluster_makes_no_majority() {
    let (folder, [suspect, judge]) = (Folder::new(), members_at("https", [11, 12]));
    let (ca, founders) = (Authority::new(&folder), initial(&[&suspect, &judge]));
    for name in ["sound", "revoked"] {
        ca.issue(name, &["127.0.0.11"], BOTH);
    }
    ca.issue("judge", &["127.0.0.12"], BOTH);
    ca.issue("client", &["127.0.0.11"], &[ClientAuth]);
    ca.issue("elsewhere", &["127.0.0.13"], BOTH);
    ca.revoke(&["revoked"]);
    let judge_flags = format!("{founders} {}", certified("judge"));

    suspect
        .refuses(&folder, &format!("{founders} {}", certified("client")), "needs both serverAuth and clientAuth")
        .await;
    let from_elsewhere = format!("--listen-peer-urls https://127.0.0.13:{}", suspect.peer.port());
    for (name, more, why) in [
        ("elsewhere", "", "does not name its host, 127.0.0.11"),
        ("sound", &*from_elsewhere, "it sends from 127.0.0.13"),
        ("sound", "--initial-cluster-token other", "different data or tokens"),
        ("revoked", "", "its certificate is revoked"),
    ] {
        // A node does not log the same kind of refusal twice.
        let running = judge.start(&folder, &judge_flags);
        let start = suspect.command(&folder, &format!("{founders} {} {more}", certified(name)));
        assert_refused(&folder, (&judge, &running), &suspect, start, why).await;
    }

    let _judge = judge.start(&folder, &judge_flags);
    let _sound = suspect.serve(&folder, &format!("{founders} {}", certified("sound"))).await;
    judge.put("a").await;
    ca.revoke(&["revoked", "sound"]);
    eventually("the majority is lost", async || {
        (judge.metric("etcd_server_has_leader").await == Some(0)).then_some(())
    })
    .await;
    assert_eq!(judge.metric("raft_connected_peers").await, Some(0));
}

#[tokio::test]
async fn a_member_that_was_down_learns_from_the_others_that_one_has_moved_to_another_host() {
    let (folder, [one, away, mover, place]) = (Folder::new(), members_at("https", [11, 12, 13, 14]));
    let (ca, founders) = (Authority::new(&folder), initial(&[&one, &away, &mover]));
    for member in [&one, &away, &mover, &place] {
        ca.issue(&member.name, &[&member.peer.ip().to_string()], BOTH);
    }
    ca.revoke(&[]);
    let flags = |member: &Member| format!("{founders} {}", certified(&member.name));
    let [_one, second, third] = [&one, &away, &mover].map(|member| member.start(&folder, &flags(member)));
    away.ready().await;
    mover.ready().await;
    drop(second);
    one.ctl(&folder, &format!("member update {} --peer-urls {}", mover.id(), place.url())).await;
    drop(third);
    let moved = Member { peer: place.peer, ..mover };
    let mut leader = moved.command(&folder, &certified(&place.name));
    leader.env("RAFT_NODE_RAFT_PRIORITY", "1");
    let _leader = folder.spawn(leader);
    eventually("it leads", async || (moved.metric("etcd_server_is_leader").await == Some(1)).then_some(())).await;
    let _away = away.serve(&folder, &flags(&away)).await;
    away.put("a").await;
}

#[tokio::test]
async fn a_member_that_restores_while_the_others_run_ends_and_says_what_to_do() {
    let (folder, all @ [one, two]) = (Folder::new(), &members());
    let etcd = one.serve_etcd(&folder, "--data-dir old").await;
    one.ctl(&folder, "snapshot save old.db").await;
    drop(etcd);
    all.iter().for_each(|member| restore(&folder, "old.db", member, &all.each_ref()));
    let [_one, second] = found(&folder, all).await;
    drop(second);
    fs::remove_dir_all(two.dir(&folder)).unwrap();
    restore(&folder, "old.db", two, &all.each_ref());
    two.refuses(&folder, "", "stop all of them first").await;
}

/// The cluster has its name from the snapshot, and the emptied founders have theirs from the token.
#[tokio::test]
async fn emptied_founders_of_a_restored_cluster_end_instead_of_beginning_another() {
    let (folder, all @ [one, two, _]) = (Folder::new(), &members());
    let etcd = one.serve_etcd(&folder, "--data-dir old").await;
    one.ctl(&folder, "snapshot save old.db").await;
    drop(etcd);
    all.iter().for_each(|member| restore(&folder, "old.db", member, &all.each_ref()));
    let [first, second, _three] = found(&folder, all).await;
    drop((first, second));
    let emptied = [one, two].map(|member| {
        fs::remove_dir_all(member.dir(&folder)).unwrap();
        member.start(&folder, &initial(&all.each_ref()))
    });
    for mut running in emptied {
        assert_eq!(running.exit_code().await, Some(1));
        let output = running.output();
        assert!(output.contains("has no data, and begins no cluster") && !output.contains("became leader"), "{output}");
    }
}

#[tokio::test]
async fn a_second_cluster_cannot_tell_a_member_that_it_was_removed() {
    let (folder, all @ [one, two, three]) = (Folder::new(), &members());
    let [first, second, mut third] = found(&folder, all).await;
    three.put("old").await;
    let signal = |signal| kill_process(Pid::from_child(&third.process), signal).unwrap();
    signal(Signal::STOP);
    drop((first, second));
    for member in [one, two] {
        fs::remove_dir_all(member.dir(&folder)).unwrap();
    }
    let founders = initial(&all.each_ref());
    let anew = [one.start_as_asked(&folder, &founders).await, two.start(&folder, &founders)];
    one.ctl(&folder, &format!("member remove {}", three.id())).await;
    signal(Signal::CONT);
    third.prints("belong to separate clusters").await;
    anew[0].prints("belong to separate clusters").await;
    let calls = async || one.metric("raft_network_rejected_connections_total").await.unwrap();
    let first = calls().await;
    eventually("it has called again and again", async || (calls().await > first + 5).then_some(())).await;
    assert!(third.process.try_wait().unwrap().is_none(), "{}", third.output());
}

#[tokio::test]
async fn a_member_is_cut_off_at_its_former_host() {
    let (folder, [one, two, mover, place]) = (Folder::new(), members_at("https", [11, 12, 13, 14]));
    let (ca, all) = (Authority::new(&folder), [&one, &two, &mover]);
    all.iter().for_each(|member| ca.issue(&member.name, &[&member.peer.ip().to_string()], BOTH));
    ca.revoke(&[]);
    let _running = all.map(|member| member.start(&folder, &format!("{} {}", initial(&all), certified(&member.name))));
    let has_peers = async |count| (mover.metric("raft_connected_peers").await == Some(count)).then_some(());
    eventually("all are connected", async || has_peers(2).await).await;
    // The answer of a leader that is moved does not arrive.
    eventually("it leads", async || {
        let endpoints = all.map(|member| member.client.to_string()).join(",");
        folder.run(&format!("etcdctl --endpoints {endpoints} move-leader {}", mover.id()));
        (mover.metric("etcd_server_is_leader").await == Some(1)).then_some(())
    })
    .await;
    one.ctl(&folder, &format!("member update {} --peer-urls {}", mover.id(), place.url())).await;
    eventually("it is cut off", async || has_peers(0).await).await;
    two.put("a").await;
}

#[tokio::test]
async fn a_founder_with_a_wrong_secret_or_none_makes_no_majority() {
    let (folder, [suspect, judge]) = (Folder::new(), members());
    let founders = initial(&[&suspect, &judge]);
    let running = judge.start(&folder, &founders);
    let with_secret = |secret: &str| {
        let mut command = suspect.command(&folder, &founders);
        command.env("RAFT_NODE_PEER_SECRET", secret);
        command
    };
    for (secret, why) in [("", "give all of them the same RAFT_NODE_PEER_SECRET"), ("too-short", "at least 32")] {
        let mut refused = folder.spawn(with_secret(secret));
        assert!(
            refused.exit_code().await == Some(1)
                && refused.output().contains(why)
                && !refused.output().contains("too-short")
        );
    }
    assert_refused(&folder, (&judge, &running), &suspect, with_secret(&"x".repeat(32)), "another authority").await;
    let _sound = suspect.serve(&folder, &founders).await;
    assert!(!running.output().contains(super::SECRET));
}

#[tokio::test]
async fn the_secret_is_changed_one_member_at_a_time() {
    let (folder, all) = (Folder::new(), members::<2>());
    let mut running = found(&folder, &all).await.map(Some);
    for former in [super::SECRET, ""] {
        for (member, running) in all.iter().zip(&mut running) {
            let mut command = member.command(&folder, "");
            command.env("RAFT_NODE_PEER_SECRET", "n".repeat(32)).env("RAFT_NODE_PEER_SECRET_FORMER", former);
            *running = None;
            *running = Some(folder.spawn(command));
            member.ready().await;
            member.put("a").await;
        }
    }
}

/// The flags with which a member that was founded with http listens at https. It keeps its secret.
fn switched(member: &Member) -> String {
    format!("{} --listen-peer-urls https://{}", certified(&member.name), member.peer)
}

pub(super) async fn update_to_https(folder: &Folder, through: &Member, member: &Member) {
    through.ctl(folder, &format!("member update {} --peer-urls https://{}", member.id(), member.peer)).await;
}

pub(super) async fn has_peers(member: &Member, count: i64) {
    let what = format!("{} has {count} peers", member.name);
    eventually(&what, async || (member.metric("raft_connected_peers").await == Some(count)).then_some(())).await;
}

#[tokio::test]
async fn members_change_to_certificates_one_at_a_time_and_then_their_secret_counts_for_nothing() {
    let (folder, all @ [one, two, three]) = (Folder::new(), &members_at("http", [11, 12, 13]));
    let (ca, founders) = (Authority::new(&folder), initial(&all.each_ref()));
    all.iter().for_each(|member| ca.issue(&member.name, &[&member.peer.ip().to_string()], BOTH));
    let mut running = found(&folder, all).await.map(Some);
    for (at, through) in [(2, one), (0, two), (1, three)] {
        let member = &all[at];
        update_to_https(&folder, through, member).await;
        terminate(running[at].take().unwrap()).await;
        running[at] = Some(member.serve(&folder, &format!("{founders} {}", switched(member))).await);
        has_peers(member, 2).await;
        member.put("a").await;
    }
    ca.revoke(&[&three.name]);
    has_peers(three, 0).await;
    one.put("b").await;
    let stored = async || {
        let bytes = fs::read(one.dir(&folder).join("member/peer-schemes")).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        [two, three].iter().all(|other| !text.contains(&other.peer.to_string())).then_some(())
    };
    eventually("member 1 has stored that nobody has http", stored).await;

    // Member 1 is killed, and has no leader to catch up with. Its flags and its store still list member 2 with http.
    drop(running);
    let judge = one.start(&folder, &format!("{founders} {}", switched(one)));
    let _without_certificate = two.start(&folder, &founders);
    judge.prints("another authority").await;
    let calls = async || one.metric("raft_network_rejected_connections_total").await.unwrap();
    eventually("it has called again and again", async || (calls().await > 2).then_some(())).await;
    let received = format!("etcd_network_peer_received_bytes_total{{From=\"{}\"}}", two.id());
    assert_eq!(one.metric(&received).await, Some(0));
}

#[tokio::test]
async fn a_member_that_has_only_the_secret_is_a_peer_until_its_url_has_https() {
    let (folder, [one, two, three]) = (Folder::new(), members_at("http", [11, 12, 13]));
    let ca = Authority::new(&folder);
    for member in [&one, &two] {
        ca.issue(&member.name, &[&member.peer.ip().to_string()], BOTH);
    }
    // Member 2 has the files, but listens at http.
    let first = Member { scheme: "https", ..one };
    let founders = initial(&[&first, &two]);
    let running =
        [&first, &two].map(|member| member.start(&folder, &format!("{founders} {}", certified(&member.name))));
    first.ready().await;
    let _third = first.admit(&folder, &three).await;
    has_peers(&three, 2).await;

    // New files do not change who may show the secret.
    ca.revoke(&["nobody"]);
    running[1].prints("the certificate was replaced").await;
    has_peers(&three, 2).await;
    three.put("a").await;

    update_to_https(&folder, &two, &three).await;
    has_peers(&three, 0).await;
    first.put("b").await;
}

#[tokio::test]
async fn a_lone_member_without_a_secret_adds_nobody() {
    let (folder, [one, two]) = (Folder::new(), members());
    let _one = folder.start(&format!("etcd {}", one.flags("")));
    one.ctl_fails(&folder, &format!("member add m2 --peer-urls {}", two.url()), "RAFT_NODE_PEER_SECRET").await;
}

#[tokio::test]
async fn a_member_with_an_emptied_disk_makes_no_majority_and_ends() {
    let (folder, all @ [one, two, three]) = (Folder::new(), &members());
    let [_one, second, third] = found(&folder, all).await;
    let is_known = async |member: &Member| (member.metric("raft_connected_peers").await == Some(2)).then_some(());
    eventually("all have met", async || is_known(one).await.and(is_known(two).await)).await;
    drop((second, third));
    for flags in [initial(&all.each_ref()), joining(&all.each_ref())] {
        fs::remove_dir_all(three.dir(&folder)).unwrap();
        three.refuses(&folder, &flags, "has already been bootstrapped").await;
        assert_eq!(one.metric("etcd_server_has_leader").await, Some(0));
    }
    let _two = two.serve(&folder, "").await;
}

#[tokio::test]
async fn a_founder_that_lists_only_itself_begins_anew_without_its_disk_and_ends_when_a_leader_knows_it() {
    let (folder, [founder, other, third, former]) = (Folder::new(), members());
    // It has begun elsewhere, so its id is not that of its address.
    let begun = Member { peer: former.peer, ..founder.clone() };
    let first = begun.serve(&folder, "").await;
    begun.ctl(&folder, &format!("member update {} --peer-urls {}", begun.id(), founder.url())).await;
    drop(first);
    let first = founder.serve(&folder, "").await;
    let second = founder.admit(&folder, &other).await;
    let last = founder.admit(&folder, &third).await;
    other.put("a").await;
    let header = async || founder.api().ready().await.range(one("a")).await.unwrap().header.unwrap();
    let before = header().await;
    drop((first, second, last));

    fs::rename(founder.dir(&folder), folder.path("disk")).unwrap();
    let mut anew = founder.serve(&folder, "").await;
    let after = header().await;
    assert!(after.cluster_id != before.cluster_id && after.revision == 1);
    let _second = other.start(&folder, "");
    // A member without a leader may have missed the founder's removal.
    let calls = async || founder.metric("raft_network_rejected_connections_total").await.unwrap();
    eventually("it has called again and again", async || (calls().await > 2).then_some(())).await;
    assert!(anew.process.try_wait().unwrap().is_none());
    let _third = third.start(&folder, "");
    assert_eq!(anew.exit_code().await, Some(1));
    assert!(anew.output().contains("was its disk lost?"));
    let again = founder.refuses(&folder, "", "was its disk lost?").await;
    assert!(!again.contains("API is served"));

    let _first = founder.serve(&folder, "--data-dir disk").await;
    assert!(founder.has("a").await);
}

#[tokio::test]
async fn a_cluster_that_adds_the_url_of_another_by_mistake_does_not_stop_that() {
    let (folder, [caller, called]) = (Folder::new(), members());
    let (_caller, mut running) = (caller.serve(&folder, "").await, called.serve(&folder, "").await);
    caller.ctl(&folder, &format!("member add m2 --peer-urls {}", called.url())).await;
    running.prints("founded with different members").await;
    let calls = async || called.metric("raft_network_rejected_connections_total").await.unwrap();
    let first = calls().await;
    eventually("it has called again and again", async || (calls().await > first + 2).then_some(())).await;
    assert!(running.process.try_wait().unwrap().is_none());
    assert_eq!(caller.metric("raft_voters").await, Some(1));
}

#[tokio::test]
async fn members_that_listen_at_several_addresses_come_back_without_their_peer_urls() {
    let (folder, members) = (Folder::new(), members_at("https", [11, 12]));
    let (ca, founders) = (Authority::new(&folder), initial(&[&members[0], &members[1]]));
    ca.issue("both", &["127.0.0.11", "127.0.0.12"], BOTH);
    let defaults =
        "--initial-advertise-peer-urls http://localhost:2380 --initial-cluster default=http://localhost:2380";
    for more in [&*founders, defaults] {
        let _running = members.each_ref().map(|member| {
            let listen = format!("--listen-peer-urls https://127.0.0.1:{},{}", member.peer.port(), member.url());
            member.start(&folder, &format!("{listen} {more} {}", certified("both")))
        });
        members[0].ready().await;
        members[0].put("a").await;
    }
}

#[tokio::test]
async fn a_member_keeps_its_certificates_if_new_ones_lack_its_hosts() {
    let (folder, [member]) = (Folder::new(), members_at("https", [11]));
    let ca = Authority::new(&folder);
    ca.issue("peer", &["127.0.0.11"], BOTH);
    ca.issue("server", &["127.0.0.1"], BOTH);
    let url = format!("https://{}", member.client);
    let for_clients = format!(
        "--listen-client-urls {url} --advertise-client-urls {url} --cert-file server.pem --key-file server.key"
    );
    let running = member.serve(&folder, &format!("{} {for_clients}", certified("peer"))).await;
    for name in ["peer", "server"] {
        ca.issue(name, &["127.0.0.12"], BOTH);
        running.prints(&format!("{name}.pem lacks 127.0.0.1")).await;
    }
    assert!(!running.output().contains("was replaced"));
    folder.says(&format!("etcdctl --endpoints {url} --cacert ca.pem put a 1"), 0, "OK");
}
