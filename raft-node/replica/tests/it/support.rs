//! What the quick tests share.

use raft_core::NodeId;
use testkit::Site;

/// A site whose node 1 bootstraps at once as the only initial member, instead of waiting 5 s for a running cluster.
pub(crate) fn site_for_one() -> Site {
    let site = Site::new();
    let dir = site.data_dir(NodeId(1));
    std::fs::create_dir(&dir).and_then(|()| std::fs::write(dir.join("NEW_CLUSTER"), "")).unwrap();
    site
}
