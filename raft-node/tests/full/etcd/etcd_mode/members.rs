//! Founding a cluster, and changing its members with `etcdctl`.

use std::fs;

use raft_core::NodeId;
use raft_node_etcd::url::member_id;
use raft_node_etcd_proto::etcdserverpb::{MemberAddRequest, MemberListRequest};
use testkit::etcd::{Http, Member, STEADY, assert_fails, initial, joining};
use testkit::{Cluster, Run as _, eventually, free_address};
use tonic::Code;

use super::{admit, hex_id, listing, members, start_as_asked};

fn started(member: Member) -> String {
    format!("started, {}, {}, http://{}, false", member.name, member.url(), member.client)
}

fn unstarted(member: Member) -> String {
    format!("unstarted, , {}, , false", member.url())
}

#[tokio::test]
async fn a_majority_of_the_founders_serves_and_says_that_the_third_is_silent_over_udp() {
    let (mut cluster, all @ [one, two, three]) = members();
    let founders = initial(&all);
    start_as_asked(&mut cluster, two, &founders).await;
    cluster.spawn_member(three, &founders);
    two.ready().await;
    assert_eq!(two.api().put("a", "").await.unwrap(), 2);
    assert_eq!(listing(&cluster, two, one).await, Some(unstarted(one)));
    let round_trips = format!("etcd_network_peer_round_trip_time_seconds_count{{To=\"{}\"}}", hex_id(one));
    assert_eq!(two.metric(&round_trips).await, Some(0));
    // These two wait to be dialled.
    cluster.prints(two.node, "a peer cannot be reached over UDP").await;
    cluster.start_member(one, &founders).await;
    assert!(one.has("a").await);
    assert_eq!(listing(&cluster, two, one).await, Some(started(one)));
    assert_eq!(one.api().cluster_id().await, three.api().cluster_id().await);
}

#[tokio::test]
async fn a_voter_at_a_mistyped_url_costs_no_majority_and_votes_once_it_has_caught_up() {
    let (mut cluster, [one, two, mistyped]) = members();
    cluster.start_member(one, "").await;
    two.refuses(&cluster, &joining(&[one, two]), "run `etcdctl member add m2").await;
    one.ctl(&cluster, &format!("member add m2 --peer-urls {}", mistyped.url())).await;
    assert_eq!(listing(&cluster, one, mistyped).await, Some(unstarted(mistyped)));
    one.put("a").await;
    assert_eq!(one.metric("raft_voters").await, Some(1));
    one.ctl_fails(&cluster, &format!("member promote {}", hex_id(mistyped)), "can only promote a learner member").await;
    for used in [one, mistyped] {
        one.ctl_fails(&cluster, &format!("member add m --peer-urls {}", used.url()), "Peer URLs already exists").await;
    }
    one.ctl_fails(
        &cluster,
        &format!("member update {} --peer-urls {}", hex_id(mistyped), one.url()),
        "Peer URLs already exists",
    )
    .await;

    one.ctl(&cluster, &format!("member update {} --peer-urls {}", hex_id(mistyped), two.url())).await;
    cluster.start_member(two, &joining(&[one, two])).await;
    assert_eq!(listing(&cluster, one, mistyped).await, Some(started(two)), "it has kept its id");
    one.metric_becomes("raft_voters", 2).await;
    assert!(two.has("a").await);
    for urls in [vec![], vec!["db:2380".to_owned()], vec!["http://a:1".to_owned(); 17]] {
        let added = one.api().cluster().member_add(MemberAddRequest { peer_ur_ls: urls, is_learner: true }).await;
        assert_fails(added, Code::InvalidArgument, "given member URLs are invalid");
    }
}

#[tokio::test]
async fn members_that_are_told_to_move_serve_on_and_are_found_at_their_new_urls() {
    let (mut cluster, [one, two, first_place, second_place]) = members();
    cluster.start_members(&[one, two]).await;
    let moves = [(one, first_place), (two, second_place)];
    for (member, place) in moves {
        one.ctl(&cluster, &format!("member update {} --peer-urls {}", hex_id(member), place.url())).await;
    }
    // One of them has to reach the leader.
    one.put("a").await;
    two.put("b").await;
    cluster.kill(one.node);
    cluster.kill(two.node);
    let moved = moves.map(|(member, place)| Member { peer: place.peer, ..member });
    moved.into_iter().for_each(|member| cluster.spawn_member(member, ""));
    one.ready().await;
    assert_eq!(listing(&cluster, one, two).await, Some(started(moved[1])));
}

#[tokio::test]
async fn a_removed_member_ends_also_if_it_was_down_and_may_be_added_again() {
    let (mut cluster, all @ [one, two, three]) = members();
    cluster.start_members(&all).await;
    cluster.kill(three.node);
    one.ctl(&cluster, &format!("member remove {}", hex_id(three))).await;
    assert_eq!(three.command(&cluster, "").start().exit_code().await, 0);
    two.ctl(&cluster, &format!("member remove {}", hex_id(two))).await;
    assert_eq!(cluster.ended(two.node).code(), Some(0));
    assert!(cluster.log(two.node).contains("has been removed"));

    one.ctl(&cluster, &format!("member add m2 --peer-urls {}", two.url())).await;
    assert_eq!(two.command(&cluster, "").start().exit_code().await, 0, "its old disk does not become the new member");
    assert!(one.ctl(&cluster, "member list").await.contains(&unstarted(two)));
    fs::remove_dir_all(two.dir(&cluster)).unwrap();
    cluster.start_member(two, &joining(&[one, two])).await;
    assert!(one.ctl(&cluster, "member list").await.contains(&started(two)));
    assert_eq!(listing(&cluster, one, two).await, None, "it has a new id");
}

#[tokio::test]
async fn one_member_goes_on_alone_with_force_new_cluster() {
    let (mut cluster, all @ [one, two, _]) = members();
    cluster.start_members(&all).await;
    one.put("a").await;
    let before = one.api().cluster_id().await;
    cluster.kill_all();
    cluster.start_member(one, "--force-new-cluster").await;
    let raised = one.api().ready().await.contents().await.0;
    assert!(raised > 1_000_000_000, "the others may have given out later revisions");
    cluster.kill(one.node);
    cluster.start_member(one, "--force-new-cluster").await;
    assert_eq!(one.api().ready().await.contents().await.0, raised, "a flag that is left in a unit ends no watches");
    assert!(one.has("a").await && listing(&cluster, one, two).await.is_none());
    assert_ne!(one.api().cluster_id().await, before);
    for _ in 0..2 {
        let output = two.refuses(&cluster, "", "was recovered or restored without this node").await;
        assert!(output.contains("keep its files") && !output.contains("`raft-node "), "{output}");
    }
    fs::remove_dir_all(two.dir(&cluster)).unwrap();
    admit(&mut cluster, one, two).await;
    assert!(two.has("a").await);
}

#[tokio::test]
async fn a_forced_copy_from_before_the_cluster_grew_stops_the_later_members() {
    let (mut cluster, [one, two]) = members();
    cluster.start_member(one, "").await;
    cluster.terminate(one.node);
    testkit::files::copy(&one.dir(&cluster), &cluster.path("copy"));
    cluster.start_member(one, "").await;
    admit(&mut cluster, one, two).await;
    cluster.kill(one.node);
    cluster.start_member(one, "--data-dir copy --force-new-cluster").await;
    assert_eq!(cluster.ended(two.node).code(), Some(1));
    assert!(cluster.log(two.node).contains("was recovered or restored without this node"));
}

#[tokio::test]
async fn a_founder_that_is_restarted_with_the_state_existing_takes_a_request_for_a_cluster() {
    let (mut cluster, all @ [one, two, _]) = members();
    let founders = initial(&all);
    cluster.spawn_member(one, &founders);
    cluster.prints(one.node, "raft-node new-cluster --data-dir").await;
    cluster.terminate(one.node);
    cluster.spawn_member(two, &founders);
    start_as_asked(&mut cluster, one, &joining(&all)).await;
    one.ready().await;
}

#[tokio::test]
async fn force_new_cluster_is_refused_beside_a_majority() {
    let (mut cluster, all @ [one, two, _]) = members();
    cluster.start_members(&all).await;
    one.put("a").await;
    cluster.kill(one.node);
    one.refuses(&cluster, "--force-new-cluster", "leads this cluster").await;
    two.put("b").await;
    cluster.start_member(one, "").await;
    assert!(one.has("b").await);
}

#[tokio::test]
async fn force_new_cluster_with_another_secret_needs_an_override_beside_members_that_run() {
    let (mut cluster, all @ [one, _, _]) = members();
    cluster.start_members(&all).await;
    cluster.kill(one.node);
    let mut forced = one.command(&cluster, "--force-new-cluster");
    forced.env("RAFT_NODE_PEER_SECRET", "another secret of at least 32 characters");
    cluster.spawn_command(one.node, &mut forced);
    assert_eq!(cluster.ended(one.node).code(), Some(1));
    assert!(cluster.log(one.node).contains("RAFT_NODE_ASSUME_LOST"));
    cluster.spawn_command(one.node, forced.env("RAFT_NODE_ASSUME_LOST", "true"));
    one.ready().await;
}

#[tokio::test]
async fn a_damaged_member_repairs_itself_and_the_members_are_compared_and_shown() {
    let (mut cluster, all @ [one, _, three]) = members();
    cluster.start_members(&all).await;
    one.put("a").await;
    for member in all {
        eventually("it is compared", async || member.metric("raft_digest_index").await > Some(0)).await;
    }
    cluster.terminate(three.node);
    fs::write(three.dir(&cluster).join("member/DAMAGED"), "a block is wrong\n").unwrap();
    cluster.spawn_member(three, "");
    cluster.prints(three.node, "the node is repaired").await;
    assert!(three.has("a").await);
    assert_eq!(listing(&cluster, one, three).await, Some(started(three)));
    assert_eq!(three.metric("raft_voters").await, Some(3));
    eventually("the page shows all", async || {
        let page = Http::get(one.metrics, "/").await.text().await;
        page.matches("follower").count() >= 2 && all.iter().all(|member| page.contains(member.name))
    })
    .await;
}

#[tokio::test]
async fn a_cluster_with_our_certificates_takes_a_member_under_the_id_that_it_has_returned() {
    let mut cluster = Cluster::start_with_etcd(1, "").await;
    let (mut members_api, address) = (cluster.api(NodeId(1)).cluster(), free_address());
    let peer_ur_ls = vec![format!("https://{address}")];
    let add = MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner: false };
    let id = NodeId(members_api.member_add(add).await.unwrap().into_inner().member.unwrap().id);
    assert_eq!(id, member_id(&address.to_string()));
    let mut listed = async || {
        members_api.member_list(MemberListRequest { linearizable: true }).await.ok()?.into_inner().members.pop()
    };
    let added = listed().await.unwrap();
    assert_eq!((&*added.name, added.peer_ur_ls, added.is_learner), ("", peer_ur_ls, false));

    cluster.prepare_node(id, address);
    cluster.spawn_with_config(id, &format!("join = true\n{}{STEADY}", cluster.etcd_section(id)));
    eventually("it has started", async || listed().await.filter(|member| !member.client_ur_ls.is_empty())).await;
    eventually("it votes", async || cluster.run("member list").text().matches("voter").count() == 2).await;
}

#[tokio::test]
async fn a_member_without_an_entry_takes_corrected_flags_and_keeps_its_log_if_they_are_the_same() {
    let (mut cluster, [one, two, three, nobody]) = members();
    let mistaken = Member { name: three.name, ..nobody };
    for member in [one, two] {
        cluster.spawn_member(member, &initial(&[one, two, mistaken]));
    }
    cluster.prints(one.node, &format!("m3 ({}) at {}", hex_id(mistaken), mistaken.peer)).await;
    cluster.kill(one.node);
    cluster.kill(two.node);

    let all = initial(&[one, two, three]);
    cluster.spawn_member(one, &all);
    cluster.spawn_member(two, &all);
    cluster.prints(one.node, &format!("waits for member m3 ({}) at {}", hex_id(three), three.peer)).await;
    // Member 2 has met its log by now. Some start scripts say `existing` once there is a data directory.
    cluster.spawn_member(one, &joining(&[one, two, three]));
    cluster.spawn_member(three, &all);
    for member in [one, two, three] {
        member.ready().await;
    }
}

#[tokio::test]
async fn a_new_member_that_was_started_with_the_state_new_joins_once_that_is_corrected() {
    let (mut cluster, [one, two]) = members();
    cluster.start_member(one, "").await;
    one.put("a").await;
    one.ctl(&cluster, &format!("member add {} --peer-urls {}", two.name, two.url())).await;
    two.refuses(&cluster, &initial(&[one, two]), "already been bootstrapped").await;
    cluster.start_member(two, &joining(&[one, two])).await;
    assert!(two.has("a").await);
}

#[tokio::test]
async fn force_new_cluster_acts_once_until_a_start_without_it() {
    const FLAG: &str = "--force-new-cluster";
    let (mut cluster, [one, two, three]) = members();
    cluster.start_member(one, FLAG).await;
    admit(&mut cluster, one, two).await;
    admit(&mut cluster, one, three).await;
    // Neither of these starts the member, so neither arms the flag.
    one.refuses(&cluster, "", "").await;
    cluster.kill(one.node);
    one.command(&cluster, "--check").run().assert_code(0);
    two.put("acknowledged").await;
    cluster.kill(two.node);
    cluster.kill(three.node);

    cluster.spawn_member(one, FLAG);
    cluster.prints(one.node, "is ignored").await;
    cluster.start_member(two, "").await;
    assert!(one.has("acknowledged").await);
    cluster.kill(one.node);
    cluster.kill(two.node);

    cluster.spawn_member(one, "");
    eventually("it runs", async || one.probe("/livez").await).await;
    cluster.kill(one.node);
    cluster.start_member(one, FLAG).await;
    assert_eq!(listing(&cluster, one, two).await, None);
}
