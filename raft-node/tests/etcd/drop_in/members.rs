//! Founding a cluster, and changing its members with `etcdctl`.

use std::fs;

use raft_node_etcd::url::member_id;
use raft_node_etcd_proto::etcdserverpb::{MemberAddRequest, MemberListRequest};
use tonic::Code;
use xtask_cluster::free_tcp_address;

use super::{Member, found, initial, joining, members, terminate};
use crate::client::{Http, assert_fails, one};
use crate::cluster::{Folder, Nodes, STEADY, eventually};

fn started(member: &Member) -> String {
    format!("started, {}, {}, http://{}, false", member.name, member.url(), member.client)
}

fn unstarted(member: &Member) -> String {
    format!("unstarted, , {}, , false", member.url())
}

async fn cluster_id(member: &Member) -> u64 {
    member.api().ready().await.range(one("any")).await.unwrap().header.unwrap().cluster_id
}

#[tokio::test]
async fn a_majority_of_the_founders_serves_and_says_that_the_third_is_silent_over_udp() {
    let (folder, all @ [one, two, three]) = (Folder::new(), &members());
    let founders = initial(&all.each_ref());
    let running = [two.start_as_asked(&folder, &founders).await, three.start(&folder, &founders)];
    two.ready().await;
    assert_eq!(two.api().put("a", "").await.unwrap(), 2);
    assert_eq!(two.listing(&folder, one).await, Some(unstarted(one)));
    let round_trips = format!("etcd_network_peer_round_trip_time_seconds_count{{To=\"{}\"}}", one.id());
    assert_eq!(two.metric(&round_trips).await, Some(0));
    // These two wait to be dialled.
    running[0].prints("a peer cannot be reached over UDP").await;
    let _late = one.serve(&folder, &founders).await;
    assert!(one.has("a").await);
    assert_eq!(two.listing(&folder, one).await, Some(started(one)));
    assert_eq!(cluster_id(one).await, cluster_id(three).await);
}

#[tokio::test]
async fn a_voter_at_a_mistyped_url_costs_no_majority_and_votes_once_it_has_caught_up() {
    let (folder, [one, two, mistyped]) = (Folder::new(), members());
    let _one = one.serve(&folder, "").await;
    two.refuses(&folder, &joining(&[&one, &two]), "run `etcdctl member add m2").await;
    one.ctl(&folder, &format!("member add m2 --peer-urls {}", mistyped.url())).await;
    assert_eq!(one.listing(&folder, &mistyped).await, Some(unstarted(&mistyped)));
    one.put("a").await;
    assert_eq!(one.metric("raft_voters").await, Some(1));
    one.ctl_fails(&folder, &format!("member promote {}", mistyped.id()), "can only promote a learner member").await;
    for used in [&one, &mistyped] {
        one.ctl_fails(&folder, &format!("member add m --peer-urls {}", used.url()), "Peer URLs already exists").await;
    }
    one.ctl_fails(
        &folder,
        &format!("member update {} --peer-urls {}", mistyped.id(), one.url()),
        "Peer URLs already exists",
    )
    .await;

    one.ctl(&folder, &format!("member update {} --peer-urls {}", mistyped.id(), two.url())).await;
    let _two = two.serve(&folder, &joining(&[&one, &two])).await;
    assert_eq!(one.listing(&folder, &mistyped).await, Some(started(&two)), "it has kept its id");
    eventually("it votes", async || (one.metric("raft_voters").await == Some(2)).then_some(())).await;
    assert!(two.has("a").await);
    for urls in [vec![], vec!["db:2380".to_owned()], vec!["http://a:1".to_owned(); 17]] {
        let added = one.api().cluster().member_add(MemberAddRequest { peer_ur_ls: urls, is_learner: true }).await;
        assert_fails(added, Code::InvalidArgument, "given member URLs are invalid");
    }
}

#[tokio::test]
async fn members_that_are_told_to_move_serve_on_and_are_found_at_their_new_urls() {
    let (folder, [one, two, first_place, second_place]) = (Folder::new(), members());
    let running = found(&folder, &[one.clone(), two.clone()]).await;
    let moves = [(&one, first_place), (&two, second_place)];
    for (member, place) in &moves {
        one.ctl(&folder, &format!("member update {} --peer-urls {}", member.id(), place.url())).await;
    }
    // One of them has to reach the leader.
    one.put("a").await;
    two.put("b").await;
    drop(running);
    let moved = moves.map(|(member, place)| Member { peer: place.peer, ..member.clone() });
    let _running = moved.each_ref().map(|member| member.start(&folder, ""));
    one.ready().await;
    assert_eq!(one.listing(&folder, &two).await, Some(started(&moved[1])));
}

#[tokio::test]
async fn a_removed_member_ends_also_if_it_was_down_and_may_be_added_again() {
    let (folder, all @ [one, two, three]) = (Folder::new(), &members());
    let [_one, mut second, third] = found(&folder, all).await;
    drop(third);
    one.ctl(&folder, &format!("member remove {}", three.id())).await;
    assert_eq!(three.start(&folder, "").exit_code().await, Some(0));
    two.ctl(&folder, &format!("member remove {}", two.id())).await;
    assert_eq!(second.exit_code().await, Some(0));
    assert!(second.output().contains("has been removed"));

    one.ctl(&folder, &format!("member add m2 --peer-urls {}", two.url())).await;
    assert_eq!(two.start(&folder, "").exit_code().await, Some(0), "its old disk does not become the new member");
    assert!(one.ctl(&folder, "member list").await.contains(&unstarted(two)));
    fs::remove_dir_all(two.dir(&folder)).unwrap();
    let _again = two.serve(&folder, &joining(&[one, two])).await;
    assert!(one.ctl(&folder, "member list").await.contains(&started(two)));
    assert_eq!(one.listing(&folder, two).await, None, "it has a new id");
}

#[tokio::test]
async fn one_member_goes_on_alone_with_force_new_cluster() {
    let (folder, all @ [one, two, _]) = (Folder::new(), &members());
    let running = found(&folder, all).await;
    one.put("a").await;
    let before = cluster_id(one).await;
    drop(running);
    let alone = one.serve(&folder, "--force-new-cluster").await;
    let raised = one.api().ready().await.contents().await.0;
    assert!(raised > 1_000_000_000, "the others may have given out later revisions");
    drop(alone);
    let _alone = one.serve(&folder, "--force-new-cluster").await;
    assert_eq!(one.api().ready().await.contents().await.0, raised, "a flag that is left in a unit ends no watches");
    assert!(one.has("a").await && one.listing(&folder, two).await.is_none());
    assert_ne!(cluster_id(one).await, before);
    for _ in 0..2 {
        let output = two.refuses(&folder, "", "was recovered from this cluster").await;
        assert!(output.contains("Keep its files") && !output.contains("`raft-node "), "{output}");
    }
    fs::remove_dir_all(two.dir(&folder)).unwrap();
    let _two = one.admit(&folder, two).await;
    assert!(two.has("a").await);
}

#[tokio::test]
async fn a_forced_copy_from_before_the_cluster_grew_stops_the_later_members() {
    let (folder, [one, two]) = (Folder::new(), members());
    terminate(one.serve(&folder, "").await).await;
    let copy = std::process::Command::new("cp").arg("-a").args([one.dir(&folder), folder.path("copy")]).status();
    assert!(copy.unwrap().success());
    let first = one.serve(&folder, "").await;
    let mut second = one.admit(&folder, &two).await;
    drop(first);
    let _forced = one.serve(&folder, "--data-dir copy --force-new-cluster").await;
    assert_eq!(second.exit_code().await, Some(1));
    assert!(second.output().contains("was recovered from this cluster"));
}

#[tokio::test]
async fn a_founder_that_is_restarted_with_the_state_existing_takes_a_request_for_a_cluster() {
    let (folder, all @ [one, two, _]) = (Folder::new(), &members());
    let founders = initial(&all.each_ref());
    let waiting = one.start(&folder, &founders);
    waiting.prints("raft-node new-cluster --data-dir").await;
    terminate(waiting).await;
    let _two = two.start(&folder, &founders);
    let _one = one.start_as_asked(&folder, &joining(&all.each_ref())).await;
    one.ready().await;
}

#[tokio::test]
async fn force_new_cluster_is_refused_beside_a_majority() {
    let (folder, all @ [one, two, _]) = (Folder::new(), &members());
    let [first, _two, _three] = found(&folder, all).await;
    one.put("a").await;
    drop(first);
    one.refuses(&folder, "--force-new-cluster", "leads this cluster").await;
    two.put("b").await;
    let _one = one.serve(&folder, "").await;
    assert!(one.has("b").await);
}

#[tokio::test]
async fn force_new_cluster_with_another_secret_needs_an_override_beside_members_that_run() {
    let (folder, all @ [one, _, _]) = (Folder::new(), &members());
    let [first, _two, _three] = found(&folder, all).await;
    drop(first);
    let forced = || {
        let mut command = one.command(&folder, "--force-new-cluster");
        command.env("RAFT_NODE_PEER_SECRET", "another secret of at least 32 characters");
        command
    };
    let mut refused = folder.spawn(forced());
    assert_eq!(refused.exit_code().await, Some(1));
    assert!(refused.output().contains("RAFT_NODE_ASSUME_LOST"));
    let mut overridden = forced();
    overridden.env("RAFT_NODE_ASSUME_LOST", "true");
    let _alone = folder.spawn(overridden);
    one.ready().await;
}

#[tokio::test]
async fn a_damaged_member_repairs_itself_and_the_members_are_compared_and_shown() {
    let (folder, all @ [one, _, three]) = (Folder::new(), &members());
    let [_one, _two, third] = found(&folder, all).await;
    one.put("a").await;
    for member in all {
        eventually("it is compared", async || (member.metric("raft_digest_index").await > Some(0)).then_some(())).await;
    }
    terminate(third).await;
    fs::write(three.dir(&folder).join("member/DAMAGED"), "a block is wrong\n").unwrap();
    let third = three.start(&folder, "");
    third.prints("the node is repaired").await;
    assert!(three.has("a").await);
    assert_eq!(one.listing(&folder, three).await, Some(started(three)));
    assert_eq!(three.metric("raft_voters").await, Some(3));
    eventually("the page shows all", async || {
        let page = Http::send(one.metrics, "GET /", "").await.text().await;
        (page.matches("follower").count() >= 2 && all.iter().all(|member| page.contains(&member.name))).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_cluster_with_our_certificates_takes_a_member_under_the_id_that_it_has_returned() {
    let mut nodes = Nodes::start(1).await;
    let (mut cluster, address) = (nodes.api(1).cluster(), free_tcp_address().unwrap());
    let peer_ur_ls = vec![format!("https://{address}")];
    let add = MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner: false };
    let id = cluster.member_add(add).await.unwrap().into_inner().member.unwrap().id;
    assert_eq!(id, member_id(&address.to_string()).0);
    let mut listed =
        async || cluster.member_list(MemberListRequest { linearizable: true }).await.ok()?.into_inner().members.pop();
    let added = listed().await.unwrap();
    assert_eq!((&*added.name, added.peer_ur_ls, added.is_learner), ("", peer_ur_ls, false));

    nodes.folder.says(&format!("cert node --ca certs --id {id} --out certs"), 0, "");
    nodes.cluster.addresses.insert(id, address);
    nodes.serve_with(id, &format!("join = true\n{}{STEADY}", nodes.section(id)));
    eventually("it has started", async || listed().await.filter(|member| !member.client_ur_ls.is_empty())).await;
    let has_two_voters = || nodes.folder.run("member list").1.matches("voter").count() == 2;
    eventually("it votes", async || has_two_voters().then_some(())).await;
}

#[tokio::test]
async fn a_member_without_an_entry_takes_corrected_flags_and_keeps_its_log_if_they_are_the_same() {
    let (folder, [one, two, three, nobody]) = (Folder::new(), members());
    let mistaken = Member { name: three.name.clone(), ..nobody };
    let waiting = [&one, &two].map(|member| member.start(&folder, &initial(&[&one, &two, &mistaken])));
    waiting[0].prints(&format!("m3 ({}) at {}", mistaken.id(), mistaken.peer)).await;
    drop(waiting);

    let all = initial(&[&one, &two, &three]);
    let [first, _two] = [&one, &two].map(|member| member.start(&folder, &all));
    first.prints(&format!("It waits for member m3 ({}) at {}", three.id(), three.peer)).await;
    // Member 2 has met its log by now. Some start scripts say `existing` once there is a data directory.
    drop(first);
    let _running = [one.start(&folder, &joining(&[&one, &two, &three])), three.start(&folder, &all)];
    for member in [&one, &two, &three] {
        member.ready().await;
    }
}

#[tokio::test]
async fn a_new_member_that_was_started_with_the_state_new_joins_once_that_is_corrected() {
    let (folder, [one, two]) = (Folder::new(), members());
    let _one = one.serve(&folder, "").await;
    one.put("a").await;
    one.ctl(&folder, &format!("member add {} --peer-urls {}", two.name, two.url())).await;
    two.refuses(&folder, &initial(&[&one, &two]), "already been bootstrapped").await;
    let _two = two.serve(&folder, &joining(&[&one, &two])).await;
    assert!(two.has("a").await);
}

#[tokio::test]
async fn force_new_cluster_acts_once_until_a_start_without_it() {
    const FLAG: &str = "--force-new-cluster";
    let (folder, [one, two, three]) = (Folder::new(), members());
    let first = one.serve(&folder, FLAG).await;
    let others = [one.admit(&folder, &two).await, one.admit(&folder, &three).await];
    // Neither of these starts the member, so neither arms the flag.
    one.refuses(&folder, "", "").await;
    drop(first);
    assert!(one.command(&folder, "--check").output().unwrap().status.success());
    two.put("acknowledged").await;
    drop(others);

    let first = one.start(&folder, FLAG);
    first.prints("is ignored").await;
    let second = two.serve(&folder, "").await;
    assert!(one.has("acknowledged").await);
    drop((first, second));

    let waiting = one.start(&folder, "");
    eventually("it runs", async || one.probe("/livez").await).await;
    drop(waiting);
    let _alone = one.serve(&folder, FLAG).await;
    assert_eq!(one.listing(&folder, &two).await, None);
}

#[tokio::test]
async fn force_new_cluster_raises_the_revision_of_a_lone_member_too() {
    let (folder, [member]) = (Folder::new(), members());
    terminate(member.serve(&folder, "").await).await;
    let _forced = member.serve(&folder, "--force-new-cluster").await;
    assert!(member.api().ready().await.contents().await.0 > 1_000_000_000, "its directory may be an old copy");
}
