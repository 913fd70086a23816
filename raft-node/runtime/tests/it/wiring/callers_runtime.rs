//! Nodes that run on the caller's runtime, and not on threads of their own.

use std::thread;
use std::time::Duration;

use raft_node_runtime::Consistency;
use testkit::machines::{Counter, Gate, Gated};
use testkit::nodes::{GatedLog, IDS, Nodes};

/// Commands are written and applied on the caller's thread, and reads answered. The runtime has only this one, and any
/// other thread would cost context switches.
#[tokio::test]
async fn a_command_is_written_and_applied_on_the_thread_of_whoever_proposes_it() {
    let nodes = Nodes::here(IDS);
    let writing = Gate::default();
    let mut probes = Vec::new();
    for id in IDS {
        let machine = Gated::counter().prompt();
        probes.push(machine.probe());
        // The leader has to stay, also after a pause of the machine.
        let builder = nodes.raft_builder(id, machine).tune(|config| config.election_timeout = Duration::from_secs(2));
        let (transport, inbox) = nodes.endpoint(id);
        nodes.adopt_raft(builder.start_here(GatedLog::new(&writing, true), transport, inbox).await.expect("started"));
    }
    let leader = nodes.rafts().leader().await;
    for count in 1..=100 {
        assert_eq!(Counter::decode(&leader.propose("x").await.expect("applied").reply), count);
    }
    // Together these take longer than the loop may spend on queries in one turn.
    for _ in 0..200 {
        assert_eq!(Counter::decode(&leader.read("", Consistency::Linearizable).await.expect("answered")), 100);
    }
    nodes.stop_all().await;
    let here = thread::current().id();
    let applying = probes.iter().flat_map(|probe| probe.applying.callers()).collect();
    let querying = probes.iter().flat_map(|probe| probe.querying.callers()).collect();
    for threads in [writing.callers(), applying, querying] {
        assert!(threads.len() > 100, "{threads:?}");
        assert!(threads.iter().all(|thread| *thread == here), "{threads:?}, and this is {here:?}");
    }
}
