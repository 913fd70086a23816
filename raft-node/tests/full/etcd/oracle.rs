//! The real etcd, with whose replies ours are compared.

use std::net::SocketAddr;

use serde::Serialize;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::etcd::{Api, comparable};
use tonic::{Response, Status};
use xtask_cluster::etcd::Etcd;

/// A new etcd with one member.
pub(crate) struct Oracle {
    etcd: Etcd,
    _dir: TempDir,
}

impl Oracle {
    pub(crate) fn start() -> Oracle {
        let dir = tempfile::tempdir().unwrap();
        Oracle { etcd: Etcd::start(dir.path(), &["--unsafe-no-fsync"]).unwrap(), _dir: dir }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.etcd.address()
    }

    pub(crate) fn api(&self) -> Api {
        Api::new(self.address())
    }
}

/// A reply or an error, in the form in which those of two servers are compared.
pub(crate) fn outcome<T: Serialize>(result: Result<Response<T>, Status>) -> Value {
    match result {
        Ok(response) => comparable(response.get_ref()),
        Err(status) => json!({ "code": format!("{:?}", status.code()), "message": status.message() }),
    }
}

/// `RAFT_TEST_SEED`, or a random seed. A failing test shows it.
pub(crate) fn seed() -> u64 {
    let seed = std::env::var("RAFT_TEST_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().expect("a number"));
    println!("RAFT_TEST_SEED={seed}");
    seed
}
