//! What wrappers and collectors read in the log.

use super::{found, members};
use crate::cluster::Folder;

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
async fn a_member_serves_as_soon_as_its_log_says_so() {
    let (folder, [member]) = (Folder::new(), members());
    let running = member.start(&folder, "--log-format console");
    running.prints(READY).await;
    assert_eq!(member.api().put("a", "").await.unwrap(), 2);
}
