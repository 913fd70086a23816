//! Pipes in place of files: they work, or the message asks for a regular file.

use std::fs;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use raft_core::NodeId;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use testkit::{Cluster, Run as _};

/// Nobody writes to the pipe or reads it, so a command that opened it would never end.
#[tokio::test]
async fn what_needs_a_regular_file_says_so_without_opening_a_pipe() {
    let cluster = Cluster::start(1).await;
    cluster.run("snapshot --timeout 30s").assert_code(0);
    mknodat(CWD, cluster.dir().join("pipe"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    for line in [
        "restore --config node-1.toml --data-dir new pipe",
        "backup --config node-1.toml pipe",
        "backup --config node-1.toml /dev/fd/1",
        "backup --inspect pipe",
        &format!("import --endpoints {} pipe", cluster.address(NodeId(1))),
        "recover --config node-1.toml --data-dir pipe",
        "cert client --ca pipe --name other --out new",
        "cert ca --cluster other --out pipe",
        "man --out pipe",
        "RAFT_NODE_TLS_KEY=pipe serve --config node-1.toml",
        "RAFT_NODE_TLS_CA=pipe serve --config node-1.toml --check",
    ] {
        let refused = cluster.run(line);
        assert!(refused.code != 0 && refused.stderr.contains("regular file"), "{line}: {refused:?}");
    }
}

#[tokio::test]
async fn a_client_reads_its_settings_from_a_socket_and_its_key_from_a_pipe() {
    let cluster = Cluster::start(1).await;
    let read = |name: &str| fs::read(cluster.dir().join(name)).unwrap();
    let (socket, mut writer) = UnixStream::pair().unwrap();
    writer.write_all(&read("client.toml")).unwrap();
    drop(writer);
    cluster.command("status --timeout 30s --config -").stdin(OwnedFd::from(socket)).run().assert_says(0, "leader");

    let both = [read("certs/client-admin.pem"), read("certs/client-admin.key")].concat();
    let status = || cluster.command("RAFT_CLIENT_TLS_KEY=/dev/stdin status --timeout 30s");
    status().run_with_input(&both).assert_says(0, "leader");
    status().env("RAFT_CLIENT_TLS_CERT", "/dev/stdin").run_with_input(&both).assert_says(1, "must be a regular file");
}

#[tokio::test]
async fn a_file_may_come_through_a_pipe() {
    let mut cluster = Cluster::prepare_to_grow(1, 2, "");
    cluster.spawn(NodeId(1));
    cluster.leader().await;
    cluster.restart(NodeId(2)).await;
    let piped = |file: &str, line: &str| {
        let text = fs::read(cluster.dir().join(file)).unwrap();
        cluster.command(line).env_remove("RAFT_CLIENT_CONFIG").run_with_input(text)
    };
    piped("client.toml", "status --config -").assert_says(0, "leader");
    let add = format!("member add 2 {} --learner --config /dev/stdin", cluster.address(NodeId(2)));
    piped("client.toml", &add).assert_says(0, "is a learner");
    piped("node-1.toml", "recover --config /dev/fd/0").assert_says(1, "write the full path, or give --data-dir");
}
