//! The TCP port for peers.

use std::net::TcpListener;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{Member, initial, members};
use crate::cluster::Folder;

#[tokio::test]
async fn members_serve_over_tcp_and_say_so() {
    let (folder, [one, two]) = (Folder::new(), members());
    let founders = initial(&[&one, &two]);
    let running = [&one, &two].map(|member| {
        let mut command = member.command(&folder, &founders);
        command.env("RAFT_NODE_TCP_AT_ONCE", "true");
        folder.spawn(command)
    });
    two.ready().await;
    one.put("a").await;
    assert!(two.has("a").await);
    running[1].prints("connected over TCP").await;
    let id = u64::from_str_radix(&two.id(), 16).unwrap();
    assert_eq!(one.metric(&format!("raft_peer_over_tcp{{node=\"{id}\"}}")).await, Some(1));
}

#[tokio::test]
async fn a_client_of_http_gets_a_closed_connection_and_a_line_in_the_log() {
    let (folder, [member]) = (Folder::new(), members());
    let running = member.serve(&folder, "").await;
    let mut stream = TcpStream::connect(member.peer).await.unwrap();
    stream.write_all(b"GET /members HTTP/1.1\r\n\r\n").await.unwrap();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    running.prints("it speaks another protocol").await;
}

#[tokio::test]
async fn a_member_serves_although_its_clients_or_another_program_have_the_tcp_port() {
    let (folder, [first, second]) = (Folder::new(), members());
    let _other_program = TcpListener::bind(first.peer).unwrap();
    for member in [first, Member { client: second.peer, ..second }] {
        let running = member.serve(&folder, "").await;
        member.put("a").await;
        running.prints("over UDP only").await;
    }
}
