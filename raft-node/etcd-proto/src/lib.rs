//! The messages of etcd's v3 API, and gRPC clients for its services. All of it is generated from `src/proto`.
//!
//! With serde, a message has the form of etcd's JSON gateway.
//!
//! This crate serves the node, its tests and its benchmarks. The types follow etcd, and may gain fields in any release.
#![forbid(unsafe_code)]
#![allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic, reason = "the code is generated")]

macro_rules! packages {
    ($($name:ident),*) => {$(
        pub mod $name {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));
            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".serde.rs"));
        }
    )*};
}

packages!(authpb, mvccpb, etcdserverpb, v3lockpb, v3electionpb);

/// The package `grpc.health.v1`.
pub mod health {
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.serde.rs"));
}
