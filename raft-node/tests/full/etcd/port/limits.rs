//! Requests that are too large or malformed, clients that do not read, and where etcd is no guide.

use prost::Message as _;
use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{CompactionRequest, Compare, DeleteRangeRequest, RangeRequest};
use raft_node_etcd_proto::etcdserverpb::{TxnRequest, WatchCreateRequest, WatchProgressRequest};
use testkit::etcd::{Http, assert_fails, framed, one, put, txn, watch_all};
use testkit::{Cluster, eventually, free_address, soon};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Code;

const PUT: &str = "/etcdserverpb.KV/Put";

fn nested(depth: usize) -> TxnRequest {
    (1..depth).fold(txn([Op::RequestPut(put("deep", ""))]), |inner, _| txn([Op::RequestTxn(inner)]))
}

#[tokio::test]
async fn a_watcher_that_does_not_read_holds_up_nobody_and_loses_nothing() {
    let metrics = free_address();
    let cluster = Cluster::start_with_etcd(1, &format!("[metrics]\nlisten = \"{metrics}\"\n")).await;
    let api = cluster.api(NodeId(1));
    let (mut slow, mut quick) = (cluster.api(NodeId(1)).watch(watch_all(0)).await, api.watch(watch_all(0)).await);
    let mut too_slow = cluster.api(NodeId(1)).watch(watch_all(0)).await;
    let value = |revision: i64| vec![revision as u8; 200_000];
    // Far more than the queue and the buffers of a connection take.
    let revisions = 2..=80;
    for revision in revisions.clone() {
        assert_eq!(api.put("a", value(revision)).await.unwrap(), revision);
        assert_eq!(quick.next().await.events[0].kv.as_ref().unwrap().mod_revision, revision);
    }
    assert!(Http::metric(metrics, "raft_etcd_watch_overflows_total").await.unwrap() >= 2);

    slow.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let mut expected = revisions.clone();
    loop {
        let response = slow.next().await;
        if response.events.is_empty() {
            assert_eq!((response.header.unwrap().revision, expected.next()), (80, None), "progress before its events");
            break;
        }
        for item in response.events.into_iter().map(|event| event.kv.unwrap()) {
            assert_eq!(Some(item.mod_revision), expected.next());
            assert!(item.value == value(item.mod_revision));
        }
    }

    // A watcher that lags behind a compaction is told so, and gets nothing from beyond the gap.
    api.kv().compact(CompactionRequest { revision: 80, physical: true }).await.unwrap();
    let mut expected = revisions;
    let end = loop {
        let response = too_slow.next().await;
        response
            .events
            .iter()
            .for_each(|event| assert_eq!(event.kv.as_ref().map(|kv| kv.mod_revision), expected.next()));
        if response.canceled || expected.is_empty() {
            break response;
        }
    };
    assert_eq!(end.compact_revision, 80);
}

#[tokio::test]
async fn a_watch_at_the_compaction_mark_gets_that_revision_whole_and_in_fragments() {
    let cluster = Cluster::start_with_etcd(1, "max_request_bytes = 4096\n").await;
    let api = cluster.api(NodeId(1));
    for key in ["a", "b", "c"] {
        api.put(key, vec![1; 3000]).await.unwrap();
    }
    let before = api.contents().await.1;
    api.kv().delete_range(DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: false }).await.unwrap();
    api.kv().compact(CompactionRequest { revision: 5, physical: true }).await.unwrap();
    for (fragment, expected) in [(false, &[false][..]), (true, &[true, true, false])] {
        let (mut watches, mut previous) =
            (api.watch(WatchCreateRequest { prev_kv: true, fragment, ..watch_all(5) }).await, Vec::new());
        for is_fragment in expected {
            let response = watches.next().await;
            assert_eq!(response.fragment, *is_fragment);
            previous.extend(response.events.into_iter().filter_map(|event| event.prev_kv));
        }
        assert!(previous == before, "the contents differ");
    }
}

#[tokio::test]
async fn requests_are_served_up_to_their_limits() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let api = cluster.api(NodeId(1));
    api.put("large", vec![1; 1_500_000]).await.unwrap();
    api.put(&"k".repeat(4096), "").await.unwrap();
    api.kv().txn(nested(32)).await.unwrap();
    let before = api.contents().await;
    assert_eq!((before.0, before.1.len()), (4, 3));

    let invalid = |result, text| assert_fails(result, Code::InvalidArgument, text);
    for length in [3 << 19, 10 << 20] {
        invalid(api.put("large", vec![2; length]).await.map(drop), "request is too large");
    }
    invalid(api.put(&"k".repeat(4097), "").await.map(drop), "key is too long: at most 4096 bytes are allowed");
    invalid(api.kv().txn(nested(33)).await.map(drop), "too many operations in txn request");
    assert_eq!(api.kv().txn(nested(100)).await.unwrap_err().code(), Code::InvalidArgument);
    invalid(api.range(RangeRequest { sort_order: 3, ..one("a") }).await.map(drop), "invalid sort option");
    let compare = vec![Compare { key: "a".into(), target: 9, ..Default::default() }];
    invalid(api.kv().txn(TxnRequest { compare, ..nested(1) }).await.map(drop), "invalid compare option");
    assert!(api.contents().await == before, "the contents differ");
}

#[tokio::test]
async fn a_client_that_reads_only_after_it_has_sent_learns_that_its_request_is_too_large() {
    // More than the buffers of the two sockets take.
    const LENGTH: usize = 64 << 20;
    let cluster = Cluster::start_with_etcd(1, "").await;
    let mut stream = TcpStream::connect(cluster.etcd_address(NodeId(1))).await.unwrap();
    let head = format!("POST /v3/kv/put HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {LENGTH}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(&vec![b' '; LENGTH]).await.unwrap();
    let mut response = String::new();
    soon("a reply", stream.read_to_string(&mut response)).await.unwrap();
    assert!(response.contains("request is too large"), "{response}");
}

#[tokio::test]
async fn malformed_requests_change_nothing() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let (api, address) = (cluster.api(NodeId(1)), cluster.etcd_address(NodeId(1)));
    let message = put("a", "1").encode_to_vec();
    let good = framed(&message);
    let cut = (0..good.len()).map(|length| good[..length].to_vec());
    let others =
        [good.repeat(2), framed(&message[..5]), framed(&[0xff; 20]), [&[0, 255, 255, 255, 255][..], &message].concat()];
    for body in cut.chain(others) {
        assert_eq!(api.raw(PUT, body.clone()).await.unwrap_err().code(), Code::InvalidArgument, "{body:?}");
    }
    assert_eq!(api.raw(PUT, [&[1], &good[1..]].concat()).await.unwrap_err().code(), Code::Unimplemented);
    for stream in ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"] {
        for body in [framed(&[0xff; 20]), vec![0, 255, 255, 255, 255], vec![0, 0, 0, 0, 9, 1]] {
            api.raw(stream, body).await.unwrap_err();
        }
    }

    let deep = format!(r#"{{"key": "YQ==", "other": {}"#, "[".repeat(100_000));
    let texts: [&[u8]; 5] = [
        br#"{"key": "YQ==""#,
        br#"{"key": "YQ==", "lease": 1e99}"#,
        br#"{"key": "YQ==", "value": "%"}"#,
        b"\xff\0",
        deep.as_bytes(),
    ];
    for text in texts {
        let mut response = Http::send(address, "POST /v3/kv/put", text.to_vec()).await;
        assert_eq!((response.status, &response.json().await["code"]), (400, &3.into()));
    }
    assert_eq!(Http::send(address, "POST /v3/watch", "{]").await.json().await["error"]["grpc_code"], 3);

    let head = "POST /v3/kv/put HTTP/1.1\r\nhost: a\r\n";
    for bytes in [
        "\x16\x03\x01 no HTTP\r\n\r\n".to_owned(),
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n no frame of HTTP/2".to_owned(),
        // The body is whole JSON, but not all that was announced.
        format!("{head}content-length: 99\r\n\r\n{{\"key\": \"YQ==\"}}"),
    ] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(bytes.as_bytes()).await.unwrap();
        // Both fail if the node has reset the connection, which is an end too.
        let _ = stream.shutdown().await;
        let _ = soon("the connection stays open", stream.read_to_end(&mut Vec::new())).await;
    }
    let mut page = TcpStream::connect(address).await.unwrap();
    let request = format!("{head}origin: null\r\ncontent-length: 15\r\n\r\n{{\"key\": \"YQ==\"}}");
    page.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    page.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 403", "a web page may write");

    assert_eq!(api.contents().await, (1, Vec::new()));
    api.raw(PUT, good).await.unwrap();
    assert_eq!(api.contents().await.0, 2);
    assert!(!cluster.log(NodeId(1)).contains("panicked"));
}

#[tokio::test]
async fn replies_are_limited() {
    let cluster = Cluster::start_with_etcd(1, "max_request_bytes = 100000\nmax_buffered_bytes = 400000\n").await;
    let api = cluster.api(NodeId(1));
    for key in ["a", "b", "c", "d"] {
        api.put(key, vec![1; 60_000]).await.unwrap();
    }
    let page = |limit| RangeRequest { range_end: "z".into(), limit, ..one("a") };
    assert_eq!(api.range(page(0)).await.map(drop).unwrap_err().code(), Code::ResourceExhausted);
    eventually("a page is served", async || api.range(page(2)).await).await;
}
