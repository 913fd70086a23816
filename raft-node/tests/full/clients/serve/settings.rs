//! Settings of a node's file take effect.

use std::fs;
use std::io::Write as _;

use raft_core::NodeId;
use rustix::fs::{Mode, OFlags};
use testkit::{Cluster, eventually, free_address};

#[tokio::test]
async fn prometheus_finds_the_figures_of_a_node() {
    let port = free_address().port();
    let cluster = Cluster::start_with(1, &format!("[metrics]\nlisten = \"127.0.0.1:{port}\"\n")).await;
    cluster.client().put(b"k", b"v").await.expect("written");
    let get = |path: &str| {
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).expect("somebody listens");
        write!(stream, "GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").expect("sent");
        std::io::read_to_string(stream).expect("an answer")
    };
    let answer = get("/metrics");
    assert!(answer.starts_with("HTTP/1.1 200 OK") && answer.contains("text/plain; version=0.0.4"), "{answer}");
    assert!(answer.lines().any(|line| line == "# TYPE raft_log_syncs_total counter"), "{answer}");
    assert!(answer.lines().any(|line| line == "raft_is_leader 1"), "{answer}");
    assert!(answer.lines().any(|line| line.starts_with("raft_applied_index ")), "{answer}");
    assert!(get("/nothing").starts_with("HTTP/1.1 404 "));
}

#[tokio::test]
async fn the_state_gets_as_much_memory_as_the_file_says() {
    // This line ends up in the `[storage]` section, the last one of the file.
    let cluster = Cluster::start_with(1, "write_buffer_bytes = 2000000\n").await;
    let files = fs::read_dir(cluster.file(NodeId(1), "data").join("kv")).expect("the state's folder");
    let paths = files.map(|file| file.expect("listed").path());
    let options = paths.filter(|path| path.display().to_string().contains("/OPTIONS-"));
    let text: String = options.map(|path| fs::read_to_string(path).expect("text")).collect();
    // RocksDB gets room for four buffers, so that it does not begin to flush them by itself.
    assert!(text.contains("write_buffer_size=8000000"), "{text}");
}

#[tokio::test]
async fn the_log_bypasses_the_page_cache_unless_the_file_says_otherwise() {
    for (more, wanted) in [("", true), ("direct_io = false", false)] {
        let mut cluster = Cluster::prepare(1, "");
        cluster.edit(NodeId(1), "engine = \"rocksdb\"", &format!("engine = \"journal\"\n{more}"));
        cluster.spawn(NodeId(1));
        eventually("it has started", async || cluster.log(NodeId(1)).contains("node started")).await;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::DIRECT;
        let is_possible = rustix::fs::open(cluster.dir().join("probe"), flags, Mode::RWXU).is_ok();
        // As the node says when it opens the log, before a disk could refuse a write.
        let log = cluster.log(NodeId(1));
        assert!(log.contains(&format!("direct_io={}", wanted && is_possible)), "{log}");
    }
}
