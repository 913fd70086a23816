//! `pki::local`, with which the examples make their certificates.

use std::collections::BTreeSet;

use raft_core::NodeId;
use raft_net::PeerIdentity;
use raft_node_replica::pki;

#[test]
fn processes_that_start_together_share_one_authority() {
    let dir = tempfile::tempdir().unwrap();
    let certs = dir.path().join("certs");
    let authority_seen_by = |id| {
        let tls = pki::local(&certs, "demo", NodeId(id)).unwrap();
        assert_eq!(tls.name().identity, PeerIdentity::Node(NodeId(id)));
        std::fs::read(certs.join("ca.pem")).unwrap()
    };
    let seen = std::thread::scope(|scope| {
        [1, 2, 3, 4].map(|id| scope.spawn(move || authority_seen_by(id))).map(|thread| thread.join().unwrap())
    });
    assert_eq!(BTreeSet::from(seen).len(), 1);
}
