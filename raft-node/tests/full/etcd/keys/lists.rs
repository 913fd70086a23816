//! Large replies, and the memory that they may take.

use std::cell::Cell;
use std::net::SocketAddr;

use prost::Message as _;
use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::response_op::Response;
use raft_node_etcd_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, RangeRequest};
use testkit::etcd::{Api, Http, assert_fails, comparable, framed, one, put, txn};
use testkit::{Cluster, eventually, free_address};
use tonic::{Code, Status};

/// One connection gets half of that.
const BUFFERS: &str = "max_buffered_bytes = 8000000\n";

fn under(prefix: &str) -> RangeRequest {
    RangeRequest { range_end: format!("{prefix}~").into(), ..one(prefix) }
}

/// Puts so many hundred keys.
pub(super) async fn fill(api: &Api, prefix: &str, hundreds: usize, value_bytes: usize) {
    for hundred in 0..hundreds {
        let item = |number| Op::RequestPut(put(&format!("{prefix}{hundred:03}{number:02}"), vec![number; value_bytes]));
        api.kv().txn(txn((0..100).map(item))).await.unwrap();
    }
}

async fn buffered(metrics: SocketAddr) -> i64 {
    Http::metric(metrics, "raft_etcd_buffered_bytes").await.unwrap()
}

#[track_caller]
fn assert_never_fits<T>(result: Result<T, Status>) {
    let status = result.err().expect("it is served");
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert!(status.message().contains("4000000 bytes") && status.message().contains("max_buffered_bytes"), "{status}");
}

#[tokio::test]
async fn a_reply_that_can_never_fit_is_refused_with_the_limit() {
    let cluster = Cluster::start_with_etcd(1, BUFFERS).await;
    let api = cluster.api(NodeId(1));
    fill(&api, "long/", 5, 10_000).await;
    // These take a tenth of their memory in protobuf.
    fill(&api, "s", 210, 0).await;
    for all in [under("long/"), under("s")] {
        assert_never_fits(api.range(all.clone()).await);
        assert_never_fits(api.kv().txn(txn([Op::RequestRange(all.clone())])).await);
        let mut response =
            Http::send(cluster.etcd_address(NodeId(1)), "POST /v3/kv/range", serde_json::to_vec(&all).unwrap()).await;
        assert!(response.line().await.unwrap().contains("max_buffered_bytes"));
        assert_eq!(api.range(RangeRequest { limit: 300, ..all }).await.unwrap().kvs.len(), 300);
    }
    // The values are needed to sort by them.
    let keys = RangeRequest { keys_only: true, ..under("long/") };
    assert_never_fits(api.range(RangeRequest { sort_target: SortTarget::Value.into(), ..keys.clone() }).await);
    assert_eq!(api.range(keys).await.unwrap().kvs.len(), 500);
}

#[tokio::test]
async fn a_write_whose_reply_does_not_fit_says_that_it_was_made() {
    let cluster = Cluster::start_with_etcd(1, BUFFERS).await;
    let api = cluster.api(NodeId(1));
    fill(&api, "long/", 5, 10_000).await;
    let delete = DeleteRangeRequest { key: "long/".into(), range_end: "long/~".into(), prev_kv: true };
    let deleted = api.kv().delete_range(delete).await;
    assert!(deleted.as_ref().is_err_and(|status| status.message().contains("any writes were made")));
    assert_never_fits(deleted);
    assert_eq!(api.contents().await.1, []);
}

#[tokio::test]
async fn lists_count_until_they_are_read_and_arrive_whole() {
    let metrics = free_address();
    let cluster = Cluster::start_with_etcd(1, &format!("{BUFFERS}[metrics]\nlisten = \"{metrics}\"\n")).await;
    let api = cluster.api(NodeId(1));
    fill(&api, "a/", 34, 900).await;
    let sorted =
        RangeRequest { sort_target: SortTarget::Value.into(), sort_order: SortOrder::Descend.into(), ..under("a/") };

    // Each takes nearly all that its connection gets, and the client reads nothing.

    let mut unread = Vec::new();
    for request in [under("a/"), sorted.clone()] {
        let slow = Api::with_window(cluster.etcd_address(NodeId(1)), 1024);
        let response = slow.begin("/etcdserverpb.KV/Range", &[], framed(&request.encode_to_vec())).await;
        assert!(Status::from_header_map(response.headers()).is_none());
        unread.push((slow, response));
    }
    assert!((7_000_000..=8_000_000).contains(&buffered(metrics).await));
    assert_fails(api.range(under("a/")).await, Code::ResourceExhausted, "too many requests");
    let in_txn = api.kv().txn(txn([Op::RequestRange(under("a/"))])).await;
    assert_fails(in_txn, Code::ResourceExhausted, "too many requests");
    drop(unread);
    eventually("the memory is free", async || buffered(metrics).await == 0).await;

    // In JSON, it is longer than what the connection gets.
    for request in [under("a/"), sorted] {
        let list = api.range(request.clone()).await.unwrap();
        assert_eq!((list.kvs.len(), list.count), (3400, 3400));
        let body = serde_json::to_vec(&request).unwrap();
        assert!(
            Http::send(cluster.etcd_address(NodeId(1)), "POST /v3/kv/range", body).await.json().await
                == comparable(&list),
            "the contents differ"
        );
    }
    let in_txn = api.kv().txn(txn([Op::RequestRange(under("a/"))])).await.unwrap();
    assert!(in_txn.get_ref().encoded_len() > 3400 * 900);
    eventually("the memory is free", async || buffered(metrics).await == 0).await;
}

/// Each round has one transaction, beside a client that writes and compacts without a pause.
#[tokio::test]
async fn a_long_transaction_that_only_reads_sees_one_revision_while_writes_and_compactions_go_on() {
    // The election timeout also lengthens the timeout of a request.
    let cluster = Cluster::start_with_etcd(1, "[raft]\nelection_timeout_ms = 20000\n").await;
    let (api, writer) = (cluster.api(NodeId(1)), cluster.api(NodeId(1)));
    fill(&api, "k", 20, 0).await;
    let newest = RangeRequest {
        limit: 1,
        sort_target: SortTarget::Mod.into(),
        sort_order: SortOrder::Descend.into(),
        ..under("k")
    };
    let written = Cell::new(writer.put("k", "").await.unwrap());
    let write = async {
        loop {
            // The leader measures a delete of a range before it proposes the delete.
            let delete = DeleteRangeRequest { key: "x".into(), range_end: "y".into(), prev_kv: false };
            let done = writer.kv().txn(txn([Op::RequestPut(put("k", "")), Op::RequestDeleteRange(delete)])).await;
            written.set(done.unwrap().get_ref().header.unwrap().revision);
        }
    };
    let compact = async {
        loop {
            if let Err(status) =
                writer.kv().compact(CompactionRequest { revision: written.get(), physical: true }).await
            {
                assert!(status.message().contains("compacted"), "{status}");
            }
        }
    };
    let read = eventually("writes overtake a transaction", async || {
        let reply = api.kv().txn(txn(vec![Op::RequestRange(newest.clone()); 40])).await.unwrap().into_inner();
        let revision = reply.header.unwrap().revision;
        assert_eq!(reply.responses.len(), 40);
        for op in reply.responses {
            let Some(Response::ResponseRange(range)) = op.response else { panic!("{op:?}") };
            assert_eq!((range.count, range.kvs[0].mod_revision), (2001, revision));
        }
        written.get() >= revision + 10
    });
    tokio::select! {
        () = read => {}
        () = write => {}
        () = compact => {}
    }
}
