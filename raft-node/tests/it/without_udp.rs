//! Nodes with `tcp_at_once`, whose addresses drop all UDP.

use std::collections::BTreeMap;
use std::fs;
use std::net::UdpSocket;

use raft_node::{Damage, NodeId, Replica};
use tokio::net::{TcpListener, TcpStream};
use xtask_cluster::free_tcp_address;

use crate::cluster::{Cluster, program};
use crate::groups::sleep::eventually;
use crate::replica::{Site, never_leads};
use crate::replica_moves::Count;

/// An address in front of a node, which passes only TCP on.
struct Gate {
    address: String,
    udp: UdpSocket,
}

impl Gate {
    async fn to(node: String) -> Gate {
        let address = free_tcp_address().unwrap();
        let listener = TcpListener::bind(address).await.unwrap();
        tokio::spawn(async move {
            while let Ok((mut outer, _)) = listener.accept().await {
                let Ok(mut inner) = TcpStream::connect(&node).await else { continue };
                tokio::spawn(async move {
                    outer.set_nodelay(true)?;
                    inner.set_nodelay(true)?;
                    tokio::io::copy_bidirectional(&mut outer, &mut inner).await
                });
            }
        });
        let udp = UdpSocket::bind(address).unwrap();
        udp.set_nonblocking(true).unwrap();
        Gate { address: address.to_string(), udp }
    }

    /// A dial that begins with UDP would succeed over TCP a moment later, so only this shows it.
    fn assert_no_udp_came(&self) {
        assert!(self.udp.recv(&mut [0; 2048]).is_err(), "a datagram was sent to {}", self.address);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_forwards_a_write_and_is_repaired() {
    let site = Site::new(3);
    let mut gates = BTreeMap::new();
    for (id, address) in &site.addresses {
        gates.insert(*id, Gate::to(address.clone()).await);
    }
    let builder = |id| {
        let peers = gates.iter().map(|(id, gate)| (*id, &gate.address));
        site.builder(Count(0), id, &[1, 2, 3]).peers(peers).tcp(true).tcp_at_once(true)
    };
    let others = [builder(1).start().await.unwrap(), builder(2).start().await.unwrap()];
    let follower = builder(3).tune(never_leads).start().await.unwrap();
    assert_eq!(follower.submit(()).await, Ok(1));

    let dir = site.dir.path().join("3");
    eventually("it has a record", async || dir.join("member").exists().then_some(())).await;
    follower.shutdown().await.unwrap();
    Damage::record(&dir, "a bad block");
    let repaired = Replica::start_with_repair(|| builder(3).tune(never_leads)).await.unwrap();
    let votes = async || {
        let status = repaired.raft().status().await.ok()?;
        let is_member = status.identity != 0 && status.membership.identity(status.id) == status.identity;
        (is_member && status.membership.is_voter(status.id)).then_some(())
    };
    eventually("it votes again", votes).await;
    assert_eq!(repaired.submit(()).await, Ok(2));
    // First, or it would be handed the leadership, and take its long election timeout to hand that on.
    for node in [&repaired].into_iter().chain(&others) {
        node.shutdown().await.unwrap();
    }
    gates.values().for_each(Gate::assert_no_udp_came);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_program_refuses_a_recovery_and_is_repaired() {
    let mut cluster = Cluster::prepare(3, "");
    let mut gates = BTreeMap::new();
    for id in cluster.ids() {
        gates.insert(id, Gate::to(cluster.address(id)).await);
    }
    for id in cluster.ids() {
        let file = cluster.file(id, "toml");
        let mut text = fs::read_to_string(&file).unwrap();
        for (peer, gate) in &gates {
            // `[peers]` comes before the address at which the node listens.
            text = text.replacen(&cluster.address(*peer), &gate.address, 1);
        }
        fs::write(&file, text).unwrap();
        cluster.set(id, "tcp_at_once = true");
        cluster.spawn(id);
    }
    let (id, client) = (NodeId(3), cluster.client_with(|config| config.tcp_at_once = true));
    eventually("a put", async || client.put(b"k", b"1").await.ok()).await;
    let data = cluster.file(id, "data");
    eventually("it has a record", async || data.join("member").exists().then_some(())).await;
    cluster.terminate(id);

    let output = program().args(["recover", "--force", "--config"]).arg(cluster.file(id, "toml")).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("leads this cluster"), "{said}");

    Damage::record(&data, "a bad block");
    cluster.spawn(id);
    let is_repaired = async || (*client.status(id).await.ok()?.metrics.get("repair.finished")? > 0).then_some(());
    eventually("it is repaired", is_repaired).await;
    gates.values().for_each(Gate::assert_no_udp_came);
}
