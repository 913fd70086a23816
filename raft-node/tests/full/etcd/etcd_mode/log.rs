//! What wrappers and collectors read in the log.

use serde_json::Value;
use testkit::etcd::Http;
use testkit::eventually;

use super::{hex_id, members, start_alone};

const READY: &str = "ready to serve client requests";
const ACCEPTED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";

#[tokio::test]
async fn the_log_tells_a_member_that_is_accepted_from_one_that_was_removed() {
    let (mut cluster, all @ [one, two, three]) = members();
    cluster.start_members(&all).await;
    cluster.kill(three.node);
    one.ctl(&cluster, &format!("member remove {}", hex_id(three))).await;
    cluster.spawn_member(three, "");
    assert_eq!(cluster.ended(three.node).code(), Some(0));
    assert!(cluster.log(three.node).contains(REMOVED) && !cluster.log(three.node).contains(ACCEPTED));

    cluster.kill(one.node);
    cluster.spawn_member(one, "");
    cluster.prints(one.node, ACCEPTED).await;
    cluster.prints(one.node, READY).await;
    assert!(one.ctl(&cluster, "member list").await.contains(&hex_id(two)) && !cluster.log(one.node).contains(REMOVED));
}

#[tokio::test]
async fn log_and_page_call_members_by_name_and_hexadecimal_id() {
    let (mut cluster, all @ [one, two]) = members();
    cluster.start_members(&all).await;
    let (called, decimal) = (format!("{} ({})", two.name, hex_id(two)), u64::from_str_radix(&hex_id(two), 16).unwrap());
    let page = eventually("the page has the name", async || {
        let page = Http::get(one.metrics, "/").await.text().await;
        page.contains(&format!("Node {called}")).then_some(page)
    })
    .await;
    assert!(!page.contains(&format!(" {decimal}")), "{page}");
    cluster.kill(two.node);
    cluster.prints(one.node, &format!(r#""peer":"{called}""#)).await;
    assert!(!cluster.log(one.node).contains(&decimal.to_string()));
}

#[tokio::test]
async fn each_line_of_json_has_the_fields_of_etcd_beside_ours() {
    let (mut cluster, [member]) = members();
    start_alone(&mut cluster, member, "--log-level debug --log-outputs etcd.log --enable-v2").await;
    cluster.terminate(member.node);
    let log = std::fs::read_to_string(cluster.path("etcd.log")).unwrap();
    assert!(log.contains(r#"{"level":"warn","ts":"2"#) && log.contains(r#""caller":"cli/as_etcd.rs:"#), "{log}");
    for line in log.lines() {
        let fields: Value = serde_json::from_str(line).unwrap();
        for name in ["level", "ts", "caller", "msg", "target"] {
            assert!(fields[name].as_str().is_some_and(|text| !text.is_empty()), "{name} in {line}");
            assert_eq!(line.matches(&format!("\"{name}\":")).count(), 1, "{name} in {line}");
        }
        assert!(fields.get("message").is_none() && fields.get("timestamp").is_none(), "doubled in {line}");
    }
}
