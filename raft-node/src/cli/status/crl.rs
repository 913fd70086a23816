//! What `status` says of the nodes' CRLs. No I/O.

use raft_net::pki::CrlVersion;
use raft_node::client::protocol::NodeStatus;
use raft_node_api::facts::Facts;

/// `None` if the node does not tell.
fn version(status: &NodeStatus) -> Option<CrlVersion> {
    let [issued_at, number, entries] = Facts::of(status).crl_version?;
    Some(CrlVersion::new(issued_at, number, entries))
}

/// The number of the node's CRL, as one word.
pub(super) fn number(status: &NodeStatus) -> String {
    match version(status) {
        Some(version) if version != CrlVersion::default() => version.number.to_string(),
        _ => "-".to_owned(),
    }
}

/// Says so if one of `all` nodes has a newer CRL than the node with this `status`.
pub(super) fn note<'a>(status: &NodeStatus, all: impl Iterator<Item = &'a NodeStatus>) -> Option<String> {
    let own = version(status)?;
    let (newest, holder) = all.filter_map(|other| Some((version(other)?, other.node))).max()?;
    (own < newest).then(|| format!("lacks the newest CRL, which node {holder} has: copy that to its `tls.crl`"))
}

#[cfg(test)]
mod tests {
    use raft_node_api::facts::names::CRL_VERSION;

    use super::*;

    fn status(version: Option<[u64; 3]>) -> NodeStatus {
        let counters = CRL_VERSION.map(str::to_owned).into_iter().zip(version.into_iter().flatten());
        NodeStatus { metrics: counters.collect(), ..NodeStatus::default() }
    }

    #[test]
    fn only_a_node_with_an_older_crl_gets_a_note() {
        let cases = [
            ("the same list", Some([100, 2, 1]), Some([100, 2, 1]), false),
            ("an earlier list", Some([100, 2, 1]), Some([200, 3, 2]), true),
            ("two lists of one second", Some([100, 2, 1]), Some([100, 3, 2]), true),
            ("lists without numbers", Some([100, 0, 1]), Some([100, 0, 2]), true),
            ("the list of the former CA", Some([100, 9, 8]), Some([200, 1, 0]), true),
            ("no list", Some([0, 0, 0]), Some([100, 1, 0]), true),
            ("a node that does not tell", None, Some([100, 2, 1]), false),
        ];
        for (case, first, second, is_behind) in cases {
            let all = [first, second].map(status);
            assert_eq!(all.each_ref().map(|it| note(it, all.iter()).is_some()), [is_behind, false], "{case}");
        }
    }
}
