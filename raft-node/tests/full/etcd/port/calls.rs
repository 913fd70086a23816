//! What all calls have in common: compression, and the form of a failure.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::Body as _;
use prost::Message;
use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCreateRequest, WatchRequest,
};
use testkit::Cluster;
use testkit::etcd::{Http, assert_fails, framed, put};
use testkit::files::noise;
use tonic::{Code, Status};

const PUT: &str = "/etcdserverpb.KV/Put";
const GZIP: &[(&str, &str)] = &[("grpc-encoding", "gzip")];

fn packed(message: &impl Message) -> Vec<u8> {
    let mut packer = GzEncoder::new(Vec::new(), Compression::fast());
    packer.write_all(&message.encode_to_vec()).unwrap();
    let mut bytes = framed(&packer.finish().unwrap());
    bytes[0] = 1;
    bytes
}

#[tokio::test]
async fn gzip_is_taken_and_limits_count_the_unpacked_bytes() {
    let cluster = Cluster::start_with_etcd(1, "max_request_bytes = 100000\n").await;
    let api = cluster.api(NodeId(1));
    // The largest value that fits. It is longer in gzip.
    let value = noise(99_993);
    api.raw_with(PUT, GZIP, packed(&put("a", value.clone()))).await.unwrap();
    let too_large = |result| assert_fails(result, Code::InvalidArgument, "request is too large");
    too_large(api.raw_with(PUT, GZIP, packed(&put("a", vec![0; 99_994]))).await);
    too_large(api.raw_with(PUT, GZIP, framed(&put("a", vec![0; 99_994]).encode_to_vec())).await);

    let mut damaged = packed(&put("a", "damaged"));
    let checksum = damaged.len() - 8;
    damaged[checksum] ^= 1;
    assert_eq!(api.raw_with(PUT, GZIP, damaged).await.unwrap_err().code(), Code::InvalidArgument);
    let other = api.raw_with(PUT, &[("grpc-encoding", "snappy")], packed(&put("a", "other"))).await.unwrap_err();
    assert_eq!(other.code(), Code::Unimplemented);
    assert_eq!(other.metadata().get("grpc-accept-encoding").unwrap(), "gzip");
    assert!(api.get("a").await.unwrap().value == value);

    // Each message of a stream says by itself whether it is compressed.
    api.grant(7, 1000).await;
    let renewal = LeaseKeepAliveRequest { id: 7 };
    let renewals = [packed(&renewal), framed(&renewal.encode_to_vec()), packed(&renewal)].concat();
    let mut responses = api.raw_with("/etcdserverpb.Lease/LeaseKeepAlive", GZIP, renewals).await.unwrap();
    for _ in 0..3 {
        let length = responses.split_to(5)[4];
        assert_eq!(LeaseKeepAliveResponse::decode(responses.split_to(length.into())).unwrap().ttl, 1000);
    }
    let long = WatchCreateRequest { key: vec![1; 70_000].into(), ..Default::default() };
    let long = WatchRequest { request_union: Some(RequestUnion::CreateRequest(long)) };
    too_large(api.raw_with("/etcdserverpb.Watch/Watch", GZIP, packed(&long)).await);
}

/// Clients retry only such a failure.
#[tokio::test]
async fn a_failure_is_one_frame_of_headers() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let api = cluster.api(NodeId(1));
    for (path, code) in [(PUT, Code::InvalidArgument), ("/etcdserverpb.KV/Nothing", Code::Unimplemented)] {
        let response = api.begin(path, &[], framed(&[])).await;
        assert_eq!(Status::from_header_map(response.headers()).map(|status| status.code()), Some(code));
        assert!(response.body().is_end_stream());
    }
}

#[tokio::test]
async fn a_transaction_of_empty_operations_is_refused_for_their_number() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let text = "too many operations in txn request";
    let txn = framed(&b"\x12\0".repeat(750_000));
    assert_fails(cluster.api(NodeId(1)).raw("/etcdserverpb.KV/Txn", txn).await, Code::InvalidArgument, text);
    let txn = format!(r#"{{"success": [{}{{}}]}}"#, "{},".repeat(750_000));
    let refusal = Http::send(cluster.etcd_address(NodeId(1)), "POST /v3/kv/txn", txn).await.json().await;
    assert_eq!(refusal["message"], format!("etcdserver: {text}"));
}
