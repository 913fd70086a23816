//! Clients of etcd's API, which talk to etcd as well as to our nodes.

mod grpc;
mod http;
mod member;
mod user;

pub use self::grpc::*;
pub use self::http::*;
pub use self::member::*;
pub use self::user::*;

/// Settings for a cluster that is to keep its leader on a busy machine.
pub const STEADY: &str = "[raft]\nelection_timeout_ms = 2000\n";
