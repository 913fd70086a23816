//! Pipes in place of files: they work, or the message asks for a regular file.

use std::fs;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use raft_core::NodeId;
use rustix::fs::{CWD, FileType, Mode, mknodat};

use crate::cluster::{Cluster, program};

/// Nobody writes to the pipe or reads it, so a command that opened it would never end.
#[tokio::test]
async fn what_needs_a_regular_file_says_so_without_opening_a_pipe() {
    let cluster = Cluster::start(1).await;
    assert_eq!(cluster.run(None, &["snapshot", "--timeout", "30s"]).0, 0);
    mknodat(CWD, cluster.dir().join("pipe"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    for (variable, line) in [
        (None, "restore --config node-1.toml --data-dir new pipe"),
        (None, "restore --config node-1.toml --data-dir new -"),
        (None, "backup --config node-1.toml pipe"),
        (None, "backup --config node-1.toml /dev/fd/1"),
        (None, "backup --config node-1.toml -"),
        (None, &format!("import --endpoints {} pipe", cluster.address(NodeId(1)))),
        (None, "recover --config node-1.toml --data-dir pipe"),
        (None, "cert client --ca pipe --name other --out new"),
        (None, "cert ca --cluster other --out pipe"),
        (None, "man --out pipe"),
        (Some("RAFT_NODE_TLS_KEY"), "serve --config node-1.toml"),
        (Some("RAFT_NODE_TLS_CA"), "serve --config node-1.toml --check"),
    ] {
        let mut command = program();
        command.current_dir(cluster.dir()).args(line.split(' ')).envs(variable.map(|name| (name, "pipe")));
        let output = command.output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("regular file"), "{line}: {said}");
    }
}

#[tokio::test]
async fn a_client_reads_its_settings_from_a_socket_and_its_key_from_a_pipe() {
    let cluster = Cluster::start(1).await;
    let status = |file: &str, input: OwnedFd, variables: &[&str]| {
        let mut command = program();
        command.current_dir(cluster.dir()).args(["status", "--timeout", "30s", "--config", file]).stdin(input);
        let output = command.envs(variables.iter().map(|name| (name, "/dev/stdin"))).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let read = |name: &str| fs::read(cluster.dir().join(name)).unwrap();
    let (socket, mut writer) = UnixStream::pair().unwrap();
    writer.write_all(&read("client.toml")).unwrap();
    drop(writer);
    let said = status("-", socket.into(), &[]);
    assert!(said.contains("leader"), "{said}");

    let (key, cert) = ("RAFT_CLIENT_TLS_KEY", "RAFT_CLIENT_TLS_CERT");
    for (variables, expected) in [(&[key][..], "leader"), (&[key, cert], "must be a regular file")] {
        let (pipe, mut writer) = std::io::pipe().unwrap();
        writer.write_all(&[read("certs/client-admin.pem"), read("certs/client-admin.key")].concat()).unwrap();
        drop(writer);
        let said = status("client.toml", pipe.into(), variables);
        assert!(said.contains(expected), "{said}");
    }
}
