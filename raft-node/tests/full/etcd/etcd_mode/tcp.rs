//! The TCP port for peers.

use std::net::TcpListener;

use testkit::etcd::{Member, initial};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{hex_id, members};

#[tokio::test]
async fn members_serve_over_tcp_and_say_so() {
    let (mut cluster, [one, two]) = members();
    let founders = initial(&[one, two]);
    for member in [one, two] {
        cluster.spawn_command(member.node, member.command(&cluster, &founders).env("RAFT_NODE_TCP_AT_ONCE", "true"));
    }
    two.ready().await;
    one.put("a").await;
    assert!(two.has("a").await);
    cluster.prints(two.node, "connected over TCP").await;
    let id = u64::from_str_radix(&hex_id(two), 16).unwrap();
    assert_eq!(one.metric(&format!("raft_peer_over_tcp{{node=\"{id}\"}}")).await, Some(1));
}

#[tokio::test]
async fn a_client_of_http_gets_a_closed_connection_and_a_line_in_the_log() {
    let (mut cluster, [member]) = members();
    cluster.start_member(member, "").await;
    let mut stream = TcpStream::connect(member.peer).await.unwrap();
    stream.write_all(b"GET /members HTTP/1.1\r\n\r\n").await.unwrap();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    cluster.prints(member.node, "it speaks another protocol").await;
}

#[tokio::test]
async fn a_member_serves_although_its_clients_or_another_program_have_the_tcp_port() {
    let (mut cluster, [first, second]) = members();
    let _other_program = TcpListener::bind(first.peer).unwrap();
    for member in [first, Member { client: second.peer, ..second }] {
        cluster.start_member(member, "").await;
        member.put("a").await;
        cluster.prints(member.node, "over UDP only").await;
    }
}
