//! Bad input and interruptions: the command says what is wrong.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;

use raft_core::NodeId;
use rustix::process::Signal;
use testkit::files::named;
use testkit::{Cluster, Run as _, Shell, eventually};

#[tokio::test]
async fn serve_names_what_is_wrong_with_its_settings() {
    let cluster = Cluster::prepare(2, "");
    let node = NodeId(1);
    let refused = |flags: &str, words: &str| {
        let refused = cluster.run_on(node, &format!("serve {flags}")).assert_says(1, words);
        assert_eq!(refused.stdout, "");
        refused
    };
    let taken = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("bound");
    refused(&format!("--listen {address}"), &format!("UDP {address} is in use"));
    cluster.edit(node, "node-1.pem", "node-2.pem");
    refused("", "does not belong to certificate");
    cluster.edit(node, "node-1.key", "node-2.key");
    refused("", "the certificate is for node 2 of cluster `test`");
    cluster.edit(node, "[storage]", "[raft]\nelection_timeout = 5\n[storage]");
    refused("", "unknown field `election_timeout`").assert_says(1, "node-1.toml");
}

#[tokio::test]
async fn a_client_needs_a_certificate_of_its_own() {
    let cluster = Cluster::prepare(1, "");
    let file = cluster.dir().join("client.toml");
    let text = fs::read_to_string(&file).expect("readable");
    fs::write(&file, text.replace("client-admin", "node-1")).expect("writable");
    cluster.run("get k").assert_says(1, "is for node 1 of cluster `test`, not for a client");
}

#[test]
fn an_empty_variable_is_not_set() {
    let shell = Shell::new();
    let serve = |engine| shell.run(&format!("RAFT_NODE_ENGINE={engine} serve --config /dev/null"));
    serve("").assert_says(1, "/dev/null: is empty");
    serve("Journal").assert_says(1, "/dev/null: is empty");
    serve("${ENGINE}").assert_says(2, "the variable RAFT_NODE_ENGINE has this value");
    shell.run("RAFT_CLIENT_CONFIG= status").assert_says(2, "required argument");
    shell.run("RAFT_CLIENT_CONFIG= member list").assert_says(2, "required argument");
}

#[tokio::test]
async fn an_interrupted_write_says_that_its_outcome_is_unknown() {
    let cluster = Cluster::prepare(1, "");
    let mut put = cluster.command("put k v --timeout 1m").start();
    let catches_it = || {
        let status = fs::read_to_string(format!("/proc/{}/status", put.pid())).unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        u64::from_str_radix(mask.trim(), 16).unwrap() & (1 << (Signal::TERM.as_raw() - 1)) != 0
    };
    eventually("it catches the signal", async || catches_it()).await;
    // Not SIGINT, which the tests ignore if they run in the background.
    put.signal(Signal::TERM);
    eventually("the signal kills it", async || put.was_killed_by(Signal::TERM)).await;
    assert!(put.output().contains("the outcome is unknown"));
}

#[test]
fn init_refuses_bad_input_and_overwrites_nothing() {
    let shell = Shell::new();
    for (flags, code, expected) in [
        ("--cluster a", 2, "--node"),
        ("--cluster a --node 127.0.0.1:1", 2, "an id and an address"),
        ("--cluster a --node 0=127.0.0.1:1", 2, "from 1 on"),
        ("--cluster a --node 1=127.0.0.1", 2, "a colon and a port"),
        ("--cluster a --node 1=0.0.0.0:1", 2, "where the others reach"),
        ("--cluster a --node 1=localhost:1 --node 1=localhost:2", 1, "node 1 twice"),
        ("--cluster a --node 1=localhost:1,2=LOCALHOST:1", 1, "the same address"),
        ("--cluster A\" --node 1=localhost:1", 1, "--cluster cannot be used"),
    ] {
        shell.run(&format!("init --out out {flags}")).assert_says(code, expected);
        assert!(!shell.path("out").exists(), "{flags}");
    }
    let init = "init --cluster a --node 1=localhost:1 2=localhost:2 --out";
    fs::create_dir(shell.path("out")).unwrap();
    shell.run(&format!("{init} out")).assert_says(0, "out/node-2");
    let key = fs::read(shell.path("out/ca/ca.key")).unwrap();
    shell.run(&format!("{init} out")).assert_says(1, "is not empty");
    shell.run(&format!("{init} out/ca/ca.key")).assert_says(1, "as a directory");
    shell.run("dev --dir out").assert_says(1, "did not write");
    assert_eq!(fs::read(shell.path("out/ca/ca.key")).unwrap(), key);
    let mut made = named(&shell.path("out"), "");
    made.sort();
    assert_eq!(made, ["ca", "client", "node-1", "node-2"].map(|name| shell.path("out").join(name)));
}

#[test]
fn whoever_is_used_to_etcdctl_is_told_the_command() {
    let shell = Shell::new();
    shell.run("snapshot save file").assert_says(2, "raft-node backup FILE");
    shell.run("get a --prefix").assert_says(2, "raft-node scan --prefix");
    shell.run("get --prefix a").assert_says(2, "raft-node scan --prefix");
    shell.run("init").assert_says(2, "--cluster");
}

#[test]
fn there_are_completions_and_a_man_page_for_each_command() {
    let shell = Shell::new();
    for name in ["zsh", "fish"] {
        shell.run(&format!("completions {name}")).assert_says(0, "base-port");
    }
    fs::write(shell.path("script"), shell.run("completions bash").stdout).unwrap();
    let complete = r#". ./script; COMP_WORDS=(raft-node member add --lea); COMP_CWORD=3
        read -ra how <<< "$(complete -p raft-node)"; "${how[-2]}" raft-node --lea add; echo "${COMPREPLY[@]}""#;
    let completed = Command::new("bash").args(["-c", complete]).current_dir(shell.dir()).run();
    assert_eq!(completed.stdout, "--learner\n", "{completed:?}");
    shell.run("man --out man").assert_code(0);
    for (page, expected) in
        [("raft-node", "Exit codes"), ("raft-node-serve", "check"), ("raft-node-member-add", "learner")]
    {
        assert!(fs::read_to_string(shell.path(&format!("man/{page}.1"))).unwrap().contains(expected), "{page}");
    }
    shell.run("man --out script").assert_says(1, "cannot write into script");
}
