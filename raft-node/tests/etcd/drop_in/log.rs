//! What wrappers and collectors read in the log.

use serde_json::Value;

use super::{found, members, terminate};
use crate::client::Http;
use crate::cluster::{Folder, eventually};

const READY: &str = "ready to serve client requests";
const ACCEPTED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";

#[tokio::test]
async fn the_log_tells_a_member_that_is_accepted_from_one_that_was_removed() {
    let (folder, all @ [one, two, three]) = (Folder::new(), &members());
    let [first, _second, third] = found(&folder, all).await;
    drop(third);
    one.ctl(&folder, &format!("member remove {}", three.id())).await;
    let mut removed = three.start(&folder, "");
    assert_eq!(removed.exit_code().await, Some(0));
    assert!(removed.output().contains(REMOVED) && !removed.output().contains(ACCEPTED));

    drop(first);
    let restarted = one.start(&folder, "");
    restarted.prints(ACCEPTED).await;
    restarted.prints(READY).await;
    assert!(one.ctl(&folder, "member list").await.contains(&two.id()) && !restarted.output().contains(REMOVED));
}

#[tokio::test]
async fn log_and_page_call_members_by_name_and_hexadecimal_id() {
    let (folder, all @ [one, two]) = (Folder::new(), &members());
    let [first, second] = found(&folder, all).await;
    let (called, decimal) = (format!("{} ({})", two.name, two.id()), u64::from_str_radix(&two.id(), 16).unwrap());
    let page = eventually("the page has the name", async || {
        let (mut response, mut page) = (Http::send(one.metrics, "GET /", "").await, String::new());
        while let Some(line) = response.line().await {
            page += &line;
        }
        page.contains(&format!("Node {called}")).then_some(page)
    })
    .await;
    assert!(!page.contains(&format!(" {decimal}")), "{page}");
    drop(second);
    first.prints(&format!(r#""peer":"{called}""#)).await;
    assert!(!first.output().contains(&decimal.to_string()));
}

#[tokio::test]
async fn a_member_serves_as_soon_as_its_log_says_so() {
    let (folder, [member]) = (Folder::new(), members());
    let running = member.start(&folder, "--log-format console");
    running.prints(READY).await;
    assert_eq!(member.api().put("a", "").await.unwrap(), 2);
}

#[tokio::test]
async fn each_line_of_json_has_the_fields_of_etcd_beside_ours() {
    let (folder, [member]) = (Folder::new(), members());
    terminate(member.serve(&folder, "--log-level debug --log-outputs etcd.log --enable-v2").await).await;
    let log = std::fs::read_to_string(folder.path("etcd.log")).unwrap();
    assert!(log.contains(r#"{"level":"warn","ts":"2"#) && log.contains(r#""caller":"cli/as_etcd.rs:"#), "{log}");
    for line in log.lines() {
        let fields: Value = serde_json::from_str(line).unwrap();
        for name in ["level", "ts", "caller", "msg", "timestamp", "target"] {
            assert!(fields[name].as_str().is_some_and(|text| !text.is_empty()), "{name} in {line}");
            assert_eq!(line.matches(&format!("\"{name}\":")).count(), 1, "{name} in {line}");
        }
        assert_eq!(fields["msg"], fields["message"]);
    }
}
