//! The real etcd, which the first run on a machine downloads.

use std::net::TcpStream;

use crate::etcd::{Etcd, command};

#[test]
fn etcd_serves_until_it_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let error = Etcd::start(dir.path(), &["--election-timeout", "1"]).err().unwrap();
    assert!(format!("{error:#}").contains("--election-timeout"), "{error:#}");
    let etcd = Etcd::start(dir.path(), &[]).unwrap();
    let address = etcd.address();
    let put = ["--endpoints", &address.to_string(), "--command-timeout=60s", "--dial-timeout=60s", "put", "a", "1"];
    let output = command("etcdctl").unwrap().args(put).output().unwrap();
    assert!(output.status.success() && output.stdout == b"OK\n", "{output:?}");
    drop(etcd);
    assert!(TcpStream::connect(address).is_err());
}
