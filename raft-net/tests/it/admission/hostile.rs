//! Peers with a wrong identity, or that break the protocol. Each time the connection is closed with the code that says
//! why, a counter is raised, and nothing else happens.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::{Envelope, GroupId, NodeId};
use raft_net::{
    ALPN_CLIENT, ALPN_NODE, Channel, CloseCode, DialError, FrameSink, Incarnation, Limits, PeerCheck, Preface, Reject,
    Unwelcome, encode, encode_preface,
};
use testkit::{CLUSTER, Site, eventually, soon};

use crate::support::{Node, SiteExt as _, append, close_code, heartbeat, on_the_way};

/// Node 2, whose peers are nodes 1 and 3. The test acts as node 1; node 3 does not exist.
pub(super) fn victim(site: &Site) -> Node {
    let mut config = site.config(2);
    // It accepts only peers with the data directory 0.
    config.peer_check = PeerCheck(Arc::new(|peer, incarnation| match incarnation.data_dir {
        0 => Ok(()),
        other => Err(Unwelcome::Another(format!("node {peer} is not known with the incarnation {other}"))),
    }));
    config.limits.max_append_frame = 10_000;
    for id in [1, 3] {
        config.peers.insert(NodeId(id), "127.0.0.1:1".to_owned());
    }
    Node::start(config)
}

/// The dialler may learn of its rejection after its own side of the handshake is complete, so look at the counter.
async fn assert_rejected(victim: &mut Node, reason: Reject) {
    eventually("the refusal is counted", async || victim.stats().rejected(reason) > 0).await;
    let stats = victim.stats();
    assert_eq!((stats.rejected(reason), stats.rejected.iter().sum()), (1, 1), "{stats:?}");
    assert_eq!(stats.received.map(|traffic| traffic.frames), [0, 0]);
    victim.assert_no_messages();
    assert!(victim.clients.try_recv().is_err());
}

#[tokio::test]
async fn a_caller_with_the_wrong_name_or_role_is_refused() {
    let site = Site::new();
    for (case, own, alpn, reason, code) in [
        ("another cluster", site.node("other", 1), ALPN_NODE, Reject::WrongCluster, CloseCode::WrongCluster),
        ("no peer", site.node(CLUSTER, 9), ALPN_NODE, Reject::WrongNode, CloseCode::WrongNode),
        ("it has to be dialled", site.node(CLUSTER, 3), ALPN_NODE, Reject::WrongNode, CloseCode::WrongDirection),
        ("the node's own id", site.node(CLUSTER, 2), ALPN_NODE, Reject::WrongNode, CloseCode::WrongNode),
        ("a client as a node", site.client("mallory"), ALPN_NODE, Reject::WrongRole, CloseCode::WrongRole),
        ("a node as a client", site.node(CLUSTER, 1), ALPN_CLIENT, Reject::WrongRole, CloseCode::WrongRole),
        ("no name", site.unnamed(), ALPN_NODE, Reject::Unnamed, CloseCode::Unnamed),
    ] {
        println!("{case}");
        let mut victim = victim(&site);
        let connection = site.dial(Some(&own), alpn, victim.address, 2).await.unwrap();
        assert_eq!(close_code(&connection).await, code as u64);
        assert_rejected(&mut victim, reason).await;
        assert_eq!(victim.stats().connects, 0);
    }
}

#[tokio::test]
async fn a_caller_without_a_certificate_of_the_ca_is_refused() {
    let site = Site::new();
    for (own, reason) in [(None, Reject::NoCertificate), (Some(Site::new().node(CLUSTER, 1)), Reject::Handshake)] {
        let mut victim = victim(&site);
        // With TLS 1.3 the dialler is done before the acceptor has seen its certificate.
        if let Ok(connection) = site.dial(own.as_ref(), ALPN_NODE, victim.address, 2).await {
            soon("closed", connection.closed()).await;
        }
        assert_rejected(&mut victim, reason).await;
    }
}

#[tokio::test]
async fn a_dialler_notices_who_answers() {
    let site = Site::new();
    let victim = victim(&site);
    let client = on_the_way(site.alice(Limits::default()));
    let error = client.connect(NodeId(3), &victim.address.to_string()).await.unwrap_err();
    assert!(matches!(error, DialError::Handshake { node: NodeId(3), .. }), "{error}");
}

/// Node 1, with a good certificate, sends `streams`, one stream each, and is cut off.
async fn cut_off(streams: Vec<(Vec<u8>, bool)>, reason: Reject, code: CloseCode) {
    let site = Site::new();
    let mut victim = victim(&site);
    let connection = site.dial(Some(&site.node(CLUSTER, 1)), ALPN_NODE, victim.address, 2).await.unwrap();
    let mut open = Vec::new();
    for (bytes, finish) in streams {
        let mut stream = connection.open_uni().await.unwrap();
        // The victim may close while we still write.
        let _ = stream.write_all(&bytes).await;
        if finish {
            let _ = stream.finish();
        }
        open.push(stream);
    }
    assert_eq!(close_code(&connection).await, code as u64);
    assert_rejected(&mut victim, reason).await;
    eventually("it is disconnected", async || victim.stats().peers_connected == 0).await;
    assert_eq!(victim.stats().connects, victim.stats().disconnects);
}

fn preface(channel: Channel, from: u64, to: u64) -> Vec<u8> {
    preface_of(channel, from, to, 0)
}

pub(super) fn preface_of(channel: Channel, from: u64, to: u64, data_dir: u128) -> Vec<u8> {
    let mut sink = FrameSink::new();
    let incarnation = Incarnation { data_dir, belongs_to: Vec::new() };
    let about = Bytes::new();
    encode_preface(&Preface { channel, from: NodeId(from), to: NodeId(to), incarnation, about }, &mut sink);
    bytes(&mut sink)
}

pub(super) fn frame(envelope: &Envelope) -> Vec<u8> {
    let mut sink = FrameSink::new();
    encode(envelope, GroupId::FIRST, usize::MAX, &mut sink).unwrap();
    bytes(&mut sink)
}

fn bytes(sink: &mut FrameSink) -> Vec<u8> {
    let mut chunks: Vec<Bytes> = Vec::new();
    sink.take_into(&mut chunks);
    chunks.concat()
}

pub(super) fn control(rest: &[u8]) -> Vec<u8> {
    [&preface(Channel::Control, 1, 2), rest].concat()
}

#[tokio::test]
async fn a_peer_that_sends_a_malformed_stream_is_cut_off() {
    let whole = frame(&heartbeat(1, 2, 1));
    let mut corrupt = frame(&append(1, 2, 5, 100));
    *corrupt.last_mut().unwrap() ^= 0x40;
    let open = |bytes| vec![(bytes, false)];
    let finished = |bytes| vec![(bytes, true)];
    for (case, streams) in [
        ("garbage in a frame", open(control(&[&[20, 0, 0, 0, 3][..], &[0xff; 19]].concat()))),
        ("an unknown kind of frame", open(control(&[&[9, 0, 0, 0, 99][..], &[0; 8]].concat()))),
        ("a length too short for a frame", open(control(&[0; 4]))),
        ("half a frame, and then the end", finished(control(&whole[..whole.len() / 2]))),
        ("a stream that ends", finished(control(&[]))),
        ("corrupt entries", open([preface(Channel::Append, 1, 2), corrupt].concat())),
        ("no preface", open(whole.clone())),
        ("two prefaces", open(control(&preface(Channel::Control, 1, 2)))),
        ("two streams for one channel", vec![(control(&[]), false); 2]),
        ("entries on the control stream", open(control(&frame(&append(1, 2, 1, 10))))),
    ] {
        println!("{case}");
        cut_off(streams, Reject::Malformed, CloseCode::Malformed).await;
    }
}

#[tokio::test]
async fn a_peer_that_announces_a_frame_over_the_limit_is_cut_off() {
    let garbage = (0..10_000u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8 | 1).collect();
    let one_too_many = [&preface(Channel::Append, 1, 2)[..], &10_001u32.to_le_bytes()].concat();
    for stream in [garbage, one_too_many] {
        cut_off(vec![(stream, false)], Reject::FrameTooLarge, CloseCode::FrameTooLarge).await;
    }
}

#[tokio::test]
async fn a_peer_that_names_another_sender_or_receiver_is_cut_off() {
    let message = |from, to| control(&frame(&heartbeat(from, to, 1)));
    for stream in [message(3, 2), message(1, 3), preface(Channel::Control, 3, 2)] {
        cut_off(vec![(stream, false)], Reject::Misaddressed, CloseCode::Misaddressed).await;
    }
}

#[tokio::test]
async fn half_a_frame_and_then_a_lost_connection_is_forgotten() {
    let site = Site::new();
    let mut victim = victim(&site);
    let connection = site.dial(Some(&site.node(CLUSTER, 1)), ALPN_NODE, victim.address, 2).await.unwrap();
    let mut stream = connection.open_uni().await.unwrap();
    let whole = frame(&heartbeat(1, 2, 1));
    let one_and_a_half = [&whole[..], &whole[..whole.len() - 1]].concat();
    stream.write_all(&control(&one_and_a_half)).await.unwrap();
    victim.link_reset(NodeId(1)).await;
    assert_eq!(victim.messages(1).await, [heartbeat(1, 2, 1)]);
    connection.close(0u32.into(), b"oops");
    victim.link_reset(NodeId(1)).await;
    victim.assert_no_messages();
    assert_eq!(victim.stats().rejected.iter().sum::<u64>(), 0);
}

/// A peer with another data directory is cut off, and messages that it has sent together with its preface are dropped.
#[tokio::test]
async fn a_peer_with_another_data_directory_is_cut_off() {
    let stream = [preface_of(Channel::Control, 1, 2, u128::MAX), frame(&heartbeat(1, 2, 7))].concat();
    cut_off(vec![(stream, false)], Reject::WrongIncarnation, CloseCode::WrongIncarnation).await;
}

/// The newest authenticated connection wins, and only it is listened to.
#[tokio::test]
async fn a_second_connection_of_the_same_node_replaces_the_first() {
    let site = Site::new();
    let mut victim = victim(&site);
    let own = site.node(CLUSTER, 1);
    let first = site.dial(Some(&own), ALPN_NODE, victim.address, 2).await.unwrap();
    let mut stream_of_first = first.open_uni().await.unwrap();
    stream_of_first.write_all(&control(&[])).await.unwrap();
    victim.link_reset(NodeId(1)).await;
    let second = site.dial(Some(&own), ALPN_NODE, victim.address, 2).await.unwrap();
    let mut stream = second.open_uni().await.unwrap();
    stream.write_all(&control(&frame(&heartbeat(1, 2, 7)))).await.unwrap();
    victim.link_reset(NodeId(1)).await;
    assert_eq!(close_code(&first).await, CloseCode::Replaced as u64);
    assert_eq!(victim.messages(1).await, [heartbeat(1, 2, 7)]);
    let stats = victim.stats();
    assert_eq!((stats.connects, stats.disconnects, stats.peers_connected), (2, 1, 1));
}

/// When the node gets to them, the messages of a connection may be older than the last admission.
#[tokio::test]
async fn messages_name_the_data_directory_with_which_their_stream_was_admitted() {
    let site = Site::new();
    let mut config = site.config(2);
    config.peers.insert(NodeId(1), "127.0.0.1:1".into());
    let (mut node, own) = (Node::start(config), site.node(CLUSTER, 1));
    for sent in [5, 1 << 100] {
        let connection = site.dial(Some(&own), ALPN_NODE, node.address, 2).await.unwrap();
        let mut stream = connection.open_uni().await.unwrap();
        stream.write_all(&preface_of(Channel::Control, 1, 2, sent)).await.unwrap();
        for round in 0..2 {
            stream.write_all(&frame(&heartbeat(1, 2, round))).await.unwrap();
            let named = loop {
                if let raft_net::Inbound::Messages { data_dir, .. } = node.next().await {
                    break data_dir;
                }
            };
            assert_eq!(named, sent);
        }
    }
}

#[tokio::test]
async fn an_old_or_unknown_protocol_is_refused_with_the_way_to_upgrade() {
    let site = Site::new();
    for alpn in ["raft/8", "raft/9", "raft/10", "raft/11", "raft-forward/1", "raft/99"] {
        let mut victim = victim(&site);
        let refusal = site.dial(Some(&site.node(CLUSTER, 1)), alpn.as_bytes(), victim.address, 2).await.unwrap_err();
        assert_rejected(&mut victim, Reject::Handshake).await;
        // A node that dials an old node gets the same alert, and logs this explanation.
        let why = raft_net::explain(&refusal);
        assert!(why.contains("to 0.4.0 first, or stop all nodes and upgrade them together"), "{why}");
    }
}
