//! Nodes whose files are corrupt, missing or outdated.

mod copies;
mod divergence;
mod repair;
mod scrub;
mod startup;

use raft_core::NodeId;
use testkit::Cluster;

/// Settings with which a snapshot leaves almost nothing of the log.
const KEEPS_NO_LOG: &str = "[snapshot]\nkeep_entries = 1\nlag_bytes = 0\n";

/// Checks that the node ends by itself and names the cause and the remedy, and does so again when it is restarted.
fn does_not_start(cluster: &mut Cluster, id: NodeId, cause: &str) {
    for is_restart in [false, true] {
        if is_restart {
            cluster.spawn(id);
        }
        assert_eq!(cluster.ended(id).code(), Some(1));
        let log = cluster.log(id);
        let said = log.rsplit_once("\nerror: ").unwrap_or_default().1;
        let (first, remedy) = said.split_once('\n').unwrap_or_default();
        let is_divergence = cause == "divergence";
        let wanted = if is_divergence { "keep its files".to_owned() } else { format!("member replace {id}") };
        assert!(first.contains(cause) && remedy.contains(&wanted), "{said}");
    }
}

/// Checks that the node [does not start](does_not_start), and cannot be recovered either.
fn stops_for_good(cluster: &mut Cluster, id: NodeId, cause: &str) {
    does_not_start(cluster, id, cause);
    let said = cluster.run_on(id, "recover --force").assert_code(1).text();
    assert!(said.contains(cause) || said.contains("there is no log"), "{said}");
}
