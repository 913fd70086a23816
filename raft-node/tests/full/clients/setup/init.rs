//! The directories from `init`: further nodes and clients, their ports, and their CRLs.

use std::fs;

use testkit::{Shell, eventually_blocking, free_address};

#[test]
fn a_further_node_and_client_get_their_folders_and_status_says_who_can_stop() {
    let shell = Shell::new();
    let ports = shell.init(2);
    for file in ["out/node-1/node.toml", "out/node-2/node.toml"].map(|file| shell.path(file)) {
        let access = "[access]\nadministrators = ['ops']\nreaders = ['shop']\n";
        fs::write(&file, fs::read_to_string(&file).unwrap() + access).unwrap();
    }
    let address = format!("127.0.0.1:{}", free_address().port());
    let like = "--like out/node-1/node.toml --out node-3";
    shell.run("cert ca --cluster prod --out other").assert_code(0);
    for (flags, why) in [
        (format!("3={address} --ca other"), "is not the CA"),
        (format!("2={address} --ca out/ca"), "has a node 2 already"),
        (format!("3=127.0.0.1:{} --ca out/ca", ports[1]), "already"),
        (format!("3={address} --ca out/ca --etcd 1"), "--etcd needs"),
    ] {
        shell.run(&format!("init node {flags} {like}")).assert_says(1, why);
        assert!(!shell.path("node-3").exists());
    }
    shell.run(&format!("init node 3={address} --ca out/ca {like}")).assert_says(0, &format!("member add 3 {address}"));
    shell.run(&format!("init node 3={address} --ca out/ca {like}")).assert_says(1, "a new directory");
    assert!(fs::read_to_string(shell.path("node-3/node.toml")).unwrap().contains("readers = ['shop']"));
    shell.run("init client ops --ca out/ca --like out/client/client.toml --out ops").assert_says(0, "ops/client.toml");

    let client = |words: &str| format!("RAFT_CLIENT_CONFIG=ops/client.toml {words}");
    let [_one, _two, three] =
        ["out/node-1", "out/node-2", "node-3"].map(|folder| shell.serve(&format!("serve --config {folder}/node.toml")));
    for port in &ports {
        std::net::TcpStream::connect(("127.0.0.1", port + 2063)).expect("the metrics port");
    }
    shell.run(&client("new-cluster --timeout 30s")).assert_code(0);
    shell.eventually_says(&client("status --can-stop 1"), "1 of 2 voters would serve");
    shell.run(&client(&format!("member add 3 {address} --timeout 30s"))).assert_says(0, "is a voter");
    eventually_blocking("1 can stop", || shell.run(&client("status --can-stop 1")).code == 0);
    drop(three);
    shell.eventually_says(&client("status --can-stop 1"), "node 3 does not answer");
    assert_ne!(shell.run(&client("status --can-stop 1 --timeout 1s")).code, 0);
}

#[test]
fn a_copied_file_keeps_its_comments_and_is_read_as_serve_reads_it() {
    let shell = Shell::new();
    shell.run("init --cluster prod --out out --node 18446744073709551615=db-1:7401").assert_code(0);
    let like = "out/node-18446744073709551615/node.toml";
    let text = fs::read_to_string(shell.path(like)).unwrap();
    let text = text.replace("data_dir = \"data\"", "# On the fast disk.\ndata_dir = \"old\" # Not on NFS.");
    for (id, line_end) in [(2, "\n"), (3, "\r\n"), (4, "\r")] {
        fs::write(shell.path(like), format!("\u{feff}# Ask the database team.\n{text}").replace('\n', line_end))
            .unwrap();
        shell.run(&format!("serve --check --config {like}")).assert_code(0);
        shell.run(&format!("init node {id}=db-{id}:7401 --ca out/ca --like {like} --out {id}")).assert_code(0);
        let copy = fs::read_to_string(shell.path(&format!("{id}/node.toml"))).unwrap();
        assert!(copy.starts_with(&format!("# Ask the database team.\n[node]\nid = {id}\n")), "{copy}");
        assert!(copy.contains("# On the fast disk.\ndata_dir = \"data\" # Not on NFS.\n"), "{copy}");
        shell.run(&format!("serve --check --config {id}/node.toml")).assert_says(0, "wait to be added");
    }
}

#[test]
fn the_next_steps_cover_a_service_unless_the_files_are_for_the_etcd_api() {
    let shell = Shell::new();
    for (out, flag, suits_a_service) in [("plain", "", true), ("etcd", "--etcd", false)] {
        let first = shell.run(&format!("init --cluster prod --out {out} --node 1=db-1:7401 {flag}"));
        assert_eq!(first.assert_says(0, "new-cluster").text().contains("your own program"), suits_a_service);
        let like = format!("--ca {out}/ca --like {out}/node-1/node.toml --out {out}/node-2");
        let said = shell.run(&format!("init node 2=db-2:7401 {like}")).assert_says(0, "member add 2").text();
        assert_eq!(said.contains("shards add-node 2 db-2:7401"), suits_a_service, "{said}");
    }
}

/// Returns a port that passes TCP connections on to `port`, as a tunnel does.
async fn forward(port: u16) -> u16 {
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", free_address().port())).await.unwrap();
    let forwarded = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut caller, _)) = listener.accept().await {
            let Ok(mut node) = tokio::net::TcpStream::connect(("127.0.0.1", port)).await else { continue };
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut caller, &mut node).await });
        }
    });
    forwarded
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_from_init_is_reached_through_a_forwarded_tcp_port() {
    let shell = Shell::new();
    let ports = shell.init(1);
    let _node = shell.serve("serve --config out/node-1/node.toml");
    let nodes = format!("RAFT_CLIENT_NODES=1=127.0.0.1:{}", forward(ports[0]).await);
    shell.run(&format!("{nodes} new-cluster --config out/client/client.toml --tcp --timeout 30s")).assert_code(0);
    for flag in ["", "--tcp"] {
        shell.eventually_says(&format!("{nodes} status --config out/client/client.toml {flag}"), "leader");
    }
    let nowhere = format!("RAFT_CLIENT_NODES=1=127.0.0.1:{}", free_address().port());
    shell.eventually_says(&format!("{nowhere} status --config out/client/client.toml --tcp"), "over TCP");
}

#[test]
fn the_port_of_etcds_api_is_not_taken_for_quic() {
    let (shell, port) = (Shell::new(), free_address().port());
    shell
        .run(&format!("init --cluster prod --out out --node 1=127.0.0.1:{port} --etcd {port}"))
        .assert_says(0, "out/node-1");
    assert!(!fs::read_to_string(shell.path("out/node-1/node.toml")).unwrap().contains("tcp"));
    shell.run("RAFT_NODE_TCP=true serve --config out/node-1/node.toml").assert_says(1, "`etcd.listen` has that port");
}

#[test]
fn an_unknown_serial_is_refused_and_status_shows_who_lacks_a_revocation() {
    let shell = Shell::new();
    shell.init(2);
    shell.run("cert client --ca out/ca --name shop --out shop").assert_code(0);
    let cert_pem = fs::read_to_string(shell.path("shop/client-shop.pem")).unwrap();
    let serial = raft_node::pki::Credentials { cert_pem, key_pem: String::new() }.serial().unwrap();
    let list = || fs::read(shell.path("out/ca/crl.pem")).unwrap();
    let before = list();
    shell.run(&format!("cert revoke --ca out/ca --serial {serial} --serial 77")).assert_says(1, "--force");
    assert_eq!(list(), before);
    shell.run(&format!("cert revoke --ca out/ca --serial {serial}")).assert_code(0);

    fs::write(shell.path("out/node-1/crl.pem"), list()).unwrap();
    let _nodes = [1, 2].map(|id| shell.serve(&format!("serve --config out/node-{id}/node.toml")));
    let shows = |expected: [(u64, bool); 2]| {
        eventually_blocking("status shows the lists", || {
            let said = shell.run("status --json --config out/client/client.toml").stdout;
            let status: serde_json::Value = serde_json::from_str(said.lines().next()?).ok()?;
            let of = |at: usize| {
                let node = &status["nodes"][at];
                node["metrics"]["crl.number"].as_u64().zip(node["lacks_newest_crl"].as_bool())
            };
            ([of(0)?, of(1)?] == expected).then_some(())
        });
    };
    shows([(2, false), (1, true)]);
    fs::write(shell.path("out/node-2/crl.pem"), list()).unwrap();
    shows([(2, false), (2, false)]);
}
