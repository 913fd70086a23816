//! Values, flags and paths as people write them.

use std::fs::{self, File};
use std::process::Command;

use raft_core::NodeId;
use raft_node::client::protocol::MemberChange;
use raft_node::{Consistency, MemberInfo};
use testkit::{Cluster, Run as _, program, program_path};

/// The value of the key `k`.
async fn stored(cluster: &Cluster) -> Vec<u8> {
    cluster.client().get(b"k", Consistency::Linearizable).await.unwrap().unwrap().value.to_vec()
}

#[tokio::test]
async fn any_bytes_come_back_as_they_went_in() {
    let cluster = Cluster::start(1).await;
    let value: Vec<u8> = (0..=255).cycle().take(100_000).collect();
    cluster.command("put blob -").run_with_input(&value).assert_code(0);
    let get = cluster.command("get blob").output().expect("the program starts");
    assert!(get.stdout == value, "{} bytes came back", get.stdout.len());
}

#[tokio::test]
async fn a_value_over_the_limit_is_refused() {
    let cluster = Cluster::start_with(1, "[limits]\nmax_value_bytes = 10").await;
    cluster.run("put k 0123456789").assert_code(0);
    assert_eq!(cluster.run("put k 0123456789a").parts(), (1, "", "error: 11 bytes are over the limit of 10\n"));
    assert_eq!(cluster.command("put").args(["", "v"]).run().parts(), (1, "", "error: the key is empty\n"));
}

#[tokio::test]
async fn exit_code_0_means_that_the_value_was_stored() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    for (name, escape) in [("put", None), ("put", Some("--")), ("cas", None), ("cas", Some("--"))] {
        let flags = ["-h", "-hh", "--help", "--json", "--no-session", "--timeout", "--"].map(|value| (value, true));
        for (value, is_flag) in flags.into_iter().chain(["-V", "--version", "-5", ""].map(|value| (value, false))) {
            let revision = client.put(b"k", b"old").await.unwrap();
            let expect = (name == "cas").then(|| format!("--expect={revision}"));
            let put = cluster.command(name).args(expect).args(escape).args(["k", value]).run();
            let (code, expected) = if is_flag && escape.is_none() { (2, "old") } else { (0, value) };
            assert_eq!((put.code, &stored(&cluster).await[..]), (code, expected.as_bytes()), "{value}: {put:?}");
        }
    }
    cluster.run("put -h v").assert_says(2, "write `--`");
    program().args(["put", "--help"]).run().assert_says(0, "Set a key");
    cluster.run("cas -h").assert_says(0, "Set a key");
}

#[tokio::test]
async fn streams_that_fail_are_no_success() {
    let cluster = Cluster::start(1).await;
    let put = || cluster.command("put k -");
    put().run_with_input("old\r\n").assert_says(0, "revision");
    let mut closed = Command::new("sh");
    closed.args(["-c", "exec \"$0\" put k - --config client.toml <&-"]).arg(program_path());
    closed.current_dir(cluster.dir()).run().assert_says(1, "standard input is closed");
    put().stdin(File::open("/dev/zero").unwrap()).run().assert_says(1, "standard input is over the limit");
    let file = File::open(cluster.dir().join("client.toml")).unwrap();
    put().args(["--config", "-"]).stdin(file).run().assert_says(1, "cannot hold both");
    assert_eq!(stored(&cluster).await, b"old\r\n");

    let full = || File::options().write(true).open("/dev/full").unwrap();
    for line in ["get k", "get k --json", "scan", "status", "get --help"] {
        cluster.command(line).stdout(full()).run().assert_says(1, "cannot write to standard output");
    }
    put().stdout(full()).run_with_input("").assert_says(1, "the command was carried out (revision");
    assert_eq!(stored(&cluster).await, b"");
}

#[tokio::test]
async fn a_bad_address_is_refused_but_one_in_the_log_stops_nothing() {
    let mut cluster = Cluster::prepare_to_grow(1, 2, "");
    cluster.spawn(NodeId(1));
    cluster.leader().await;
    let bad = "https://\x1b[2J:1";
    for line in ["member add 2", "member update 1 --address"] {
        cluster.command(line).arg(bad).run().assert_says(2, r"https://\x1b[2J:1");
    }
    let (learners, identities) = (vec![NodeId(2)], vec![(NodeId(2), 7)]);
    let info = vec![(NodeId(2), MemberInfo::at("https://${HOST}"))];
    let change = MemberChange { learners, identities, info, ..MemberChange::default() };
    cluster.client().change_membership(change).await.unwrap();
    cluster.terminate(NodeId(1));
    cluster.restart(NodeId(1)).await;
    cluster.client().put(b"k", b"v").await.unwrap();
    for line in ["member list", "status"] {
        let listed = cluster.run(line).assert_code(0);
        assert!(listed.stdout.contains("https://"), "{listed:?}");
    }
}

#[tokio::test]
async fn data_under_a_literal_tilde_is_found_and_no_new_one_is_made() {
    let mut cluster = Cluster::start(1).await;
    let (node, dir) = (NodeId(1), cluster.dir().to_owned());
    cluster.client().put(b"k", b"v").await.unwrap();
    cluster.terminate(node);
    cluster.edit(node, "node-1.data", "~/raft");
    let recover = |flags: &str| cluster.run_on(node, &format!("recover {flags}"));
    recover("").assert_says(1, "`node.data_dir` is `~/raft`, but only a shell expands `~`");
    recover("--data-dir=~/raft").assert_says(2, "only a shell expands `~`");
    fs::create_dir(dir.join("~")).unwrap();
    fs::rename(dir.join("node-1.data"), dir.join("~/raft")).unwrap();
    recover("--data-dir=~/raft").assert_says(0, "the only voter already");
    cluster.restart(node).await;
    assert_eq!(stored(&cluster).await, b"v");
}

#[tokio::test]
async fn a_key_in_place_of_a_path_is_not_repeated() {
    let cluster = Cluster::start(1).await;
    let path = cluster.dir().join("certs/client-admin.key");
    let key = fs::read_to_string(&path).unwrap();
    let (config, out) = (format!("--config={key}"), format!("--out={key}"));
    let mut all = vec![program().arg("status").env("RAFT_CLIENT_CONFIG", &key).run()];
    for line in [
        &["serve", "--config", path.to_str().unwrap()][..],
        &["serve", "--config", &key],
        &["get", "k", &config],
        &["put", "k", "v", &key],
        &["cert", "ca", "--cluster", "demo", &out],
    ] {
        all.push(program().args(line).current_dir(cluster.dir()).run());
    }
    for outcome in all {
        let (code, out, error) = outcome.parts();
        assert!(code != 0 && out.is_empty() && error.contains("a key or a certificate"), "{code} {error}");
        assert!(!key.lines().any(|line| error.contains(line)), "{error}");
    }
    cluster.command("put k").arg(&key).run().assert_says(0, "revision");
    assert_eq!(stored(&cluster).await, key.as_bytes());
}
