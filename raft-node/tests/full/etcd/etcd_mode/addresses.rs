//! Where clients and metrics are served.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};

use testkit::Run as _;
use testkit::etcd::{Api, Http};

use super::ca::{Authority, BOTH};
use super::{members, start_alone};

#[tokio::test]
async fn urls_that_overlap_are_all_served_and_the_wildcard_takes_ipv6() {
    let (mut cluster, [member]) = members();
    let both = |address: SocketAddr| format!("http://{address},http://0.0.0.0:{}", address.port());
    let flags = format!("--listen-client-urls {} --listen-metrics-urls {}", both(member.client), both(member.metrics));
    start_alone(&mut cluster, member, &flags).await;
    member.put("a").await;
    if TcpListener::bind("[::1]:0").is_ok() {
        let in_ipv6 = |address: SocketAddr| SocketAddr::from((Ipv6Addr::LOCALHOST, address.port()));
        assert!(Api::new(in_ipv6(member.client)).get("a").await.is_some());
        assert_eq!(Http::get(in_ipv6(member.metrics), "/livez").await.status, 200);
    }
}

#[tokio::test]
async fn clients_are_served_with_and_without_tls_at_one_address_and_at_unix_sockets() {
    let (mut cluster, [member]) = members();
    Authority::new(&cluster).issue("server", &["127.0.0.1", "localhost"], BOTH);
    let absolute = cluster.path("etcd.sock");
    let urls = [
        "unix://localhost:0".to_owned(),
        "unixs://localhost:1".to_owned(),
        format!("unix://{}", absolute.display()),
        format!("http://{}", member.client),
        format!("https://{}", member.client),
    ];
    let flags = format!(
        "--listen-client-urls {} --advertise-client-urls {} --cert-file server.pem --key-file server.key",
        urls.join(","),
        urls[0]
    );
    // A process that is killed leaves the files of its sockets.
    start_alone(&mut cluster, member, &flags).await;
    cluster.kill(member.node);
    assert!(absolute.exists());
    start_alone(&mut cluster, member, &flags).await;
    for url in &urls {
        let tls = if url.contains("s://") { "--cacert ca.pem" } else { "" };
        cluster.run(&format!("etcdctl --endpoints {url} {tls} put a 1")).assert_says(0, "OK");
    }
    assert!(member.ctl(&cluster, "member list").await.contains(", unix://localhost:0, "));
    cluster.terminate(member.node);
    assert!(!absolute.exists() && !cluster.path("localhost:0").exists());
}

#[tokio::test]
async fn an_address_that_is_taken_ends_the_start() {
    let (cluster, [member]) = members();
    for (address, flag) in [(member.client, "--listen-client-urls"), (member.metrics, "--listen-metrics-urls")] {
        let _taken = TcpListener::bind(address).unwrap();
        member.refuses(&cluster, "", &format!("{flag}): cannot listen at {address}: Address already in use")).await;
    }
}

/// The node reserves its address for clients first, and listens there only when it has opened its data.
#[tokio::test]
async fn an_address_that_is_taken_after_it_was_reserved_ends_the_start() {
    let (cluster, [member]) = members();
    let mut command = member.command(&cluster, "");
    command.env("RAFT_NODE_METRICS_LISTEN", member.client.to_string());
    let mut running = command.start();
    assert_eq!(running.exit_code().await, 1);
    let reason = format!("--listen-client-urls): cannot listen at {}: Address already in use", member.client);
    assert!(running.output().contains(&reason));
}
