//! Settings that come from the environment alone.

use testkit::Shell;

#[test]
fn a_node_and_a_client_need_no_file() {
    let shell = Shell::new();
    let ports = shell.init(1);
    let address = format!("127.0.0.1:{}", ports[0]);
    let node = format!(
        "RAFT_NODE_ID=1 RAFT_NODE_CLUSTER=prod RAFT_NODE_DATA_DIR=var RAFT_NODE_LISTEN={address} RAFT_NODE_PEERS=1={address} \
         RAFT_NODE_TLS_CA=out/ca/ca.pem RAFT_NODE_TLS_CERT=out/node-1/node-1.pem RAFT_NODE_TLS_KEY=out/node-1/node-1.key"
    );
    let client = format!(
        "RAFT_CLIENT_CLUSTER=prod RAFT_CLIENT_NODES=1={address} RAFT_CLIENT_TLS_CA=out/ca/ca.pem \
         RAFT_CLIENT_TLS_CERT=out/client/client-admin.pem RAFT_CLIENT_TLS_KEY=out/client/client-admin.key"
    );
    for (variable, expected) in [
        ("RAFT_NODE_LOG_LEVEL=loud", "RAFT_NODE_LOG_LEVEL"),
        ("RAFT_NODE_CLUSTER=other", "prod"),
        ("RAFT_NODE_DATA_DIR=out/ca/ca.pem/data", "a file is in the way"),
        ("RAFT_NODE_TLS_KEY=out/ca/ca.key", "key"),
        ("RAFT_NODE_TLS_KEY=missing", "RAFT_NODE_TLS_KEY: `tls.key` is `missing`"),
    ] {
        shell.run(&format!("{node} {variable} serve --check")).assert_says(1, expected);
    }
    shell.run(&format!("{node} serve --check")).assert_says(0, "The configuration is valid");
    let beside_a_file = "RAFT_NODE_VERSION=1 serve --check --config out/node-1/node.toml";
    shell.run(beside_a_file).assert_says(0, "warning: RAFT_NODE_VERSION: no setting has this variable");
    assert!(!shell.path("var").exists());
    shell.run(&format!("{node} new-cluster")).assert_says(0, "NEW_CLUSTER is written");
    let running = shell.serve(&format!("{node} RAFT_NODE_LIMITS_MAX_VALUE_BYTES=2B serve"));
    shell.eventually_says(&format!("{client} put k v"), "revision");
    shell.run(&format!("{client} put k long")).assert_code(1);
    shell
        .run(&format!("{client} RAFT_CLIENT_TIMEOUT=1 member list"))
        .assert_says(1, "did you mean RAFT_CLIENT_TIMEOUT_MS?");
    drop(running);
    shell.run(&format!("{node} recover")).assert_says(0, "the only voter already");
}
