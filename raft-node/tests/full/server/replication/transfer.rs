//! Leadership transfers under load: no write fails.
//!
//! How long writes pause is printed (`cargo test transfer -- --nocapture`), and depends on the machine.

use std::assert_matches;
use std::time::Duration;

use raft_core::NodeId;
use raft_core::sim::linearizability::Action;
use serde_json::{Value, json};
use testkit::{Cluster, Load, Writes};

/// Number of writers. Every four of them share a client.
const WRITERS: usize = 64;

/// Without sessions, a write whose outcome is unknown fails.
fn start_load(cluster: &Cluster, sessions: bool) -> Load<Action> {
    let mut load = Load::new();
    for first in (0..WRITERS).step_by(4) {
        let client = cluster.client_with(|config| {
            config.sessions = sessions;
            config.timeout = Duration::from_secs(30);
            if !sessions {
                // On a busy machine a node can be silent for longer than the defaults, which would leave writes in doubt.
                config.silence_timeout = config.timeout;
                config.attempt_timeout = config.timeout;
            }
        });
        (first..first + 4).for_each(|n| load.write(client.clone(), &format!("key-{n}"), Writes::default()));
    }
    load
}

#[tokio::test]
async fn leadership_moves_under_load_and_no_write_fails() {
    // A target that campaigns after the transfer has timed out would leave writes in doubt.
    let cluster = Cluster::start_with(3, "[raft]\nelection_timeout_ms = 2000\n").await;
    let mut load = start_load(&cluster, false);
    load.progress(WRITERS).await;
    let admin = cluster.client();
    let mut moved = 0;
    for round in 0..9 {
        let leader = cluster.leader().await;
        let to = NodeId(leader.0 % 3 + 1);
        load.progress(WRITERS).await;
        // On a busy machine the next leader may be late. Then the transfer fails, and the old leader goes on.
        match admin.transfer_leadership((round % 3 != 0).then_some(to)).await {
            Ok(next) => moved += usize::from(next != leader),
            Err(error) => eprintln!("round {round}: {error}"),
        }
    }
    load.progress(WRITERS).await;
    let history = load.verify(&admin).await;
    println!("{moved} of 9 transfers, longest pause {:?}", history.longest_pause());
    assert!(moved >= 5, "{moved} of 9 transfers");
}

#[tokio::test]
async fn a_leader_that_is_told_to_stop_hands_over_first() {
    let mut cluster = Cluster::start(3).await;
    // With sessions, because writes that are in flight to the node when it closes its connections have to be repeated.
    let mut load = start_load(&cluster, true);
    let leader = cluster.leader().await;
    load.progress(WRITERS).await;
    assert!(cluster.terminate(leader).success());
    load.progress(WRITERS).await;
    let log = cluster.log(leader);
    assert!(log.contains("transferring leadership") && log.contains("stepped down"), "{log}");
    println!("longest pause {:?}", load.verify(&cluster.client()).await.longest_pause());
}

#[tokio::test]
async fn the_command_line_moves_leadership_and_reads_as_freshly_as_it_is_told() {
    let cluster = Cluster::start_with(3, "[raft]\nlease_drift_per_mille = 50\n").await;
    cluster.run("put k v").assert_code(0);
    for how in ["linearizable", "lease"] {
        assert_eq!(cluster.run(&format!("get k --json --consistency {how}")).assert_code(0).json()["value"], "v");
    }
    assert_matches!(cluster.run("get k --json --consistency stale").code, 0 | 3);

    let to = cluster.leader().await.0 % 3 + 1;
    let transfer = |to: u64| cluster.run(&format!("transfer --json --to {to}"));
    assert_eq!(transfer(to).assert_code(0).json(), json!({ "leader": to }));
    assert_eq!(cluster.leader().await, NodeId(to));
    let said: Value = serde_json::from_str(&transfer(9).assert_code(1).stderr).expect("JSON");
    assert!(said["error"].as_str().is_some_and(|error| error.contains("not a voter")), "{said}");
    assert_eq!(transfer(to).assert_code(0).json(), json!({ "leader": to }), "it leads already");
}
