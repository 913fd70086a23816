//! What `service::run` and `service::connect` do for a process: settings, bootstrap, certificates, repair and signals.

use std::assert_matches;
use std::fs;

use raft_node::config::ConfigError;
use raft_node::service::{self, ServiceError};
use raft_node::{Damage, Replica};
use testkit::apps::{Counter, http_get};
use testkit::files::flip_within;
use testkit::{Run as _, Shell, eventually};
use xtask_cluster::Signal;

use super::app::{Outcome, Query, Transfer, shard_of};
use super::deployment::Deployment;

async fn with_a_deposit() -> Deployment {
    let deployment = Deployment::start();
    deployment.administer("new-cluster").await;
    deployment.administer("shards create 0-7").await;
    deployment.ledger("transfer out/web/client.toml acme 0 1 10").run_async().await.assert_says(0, "Done");
    deployment
}

#[tokio::test]
async fn a_key_that_only_the_server_acts_on_is_refused() {
    let shell = Shell::new();
    shell.init(1);
    let file = shell.path("out/node-1/node.toml");
    let good = fs::read_to_string(&file).unwrap();
    for (more, expected) in [
        ("[access]\nadministrators = [\"ops\"]", "access"),
        ("[log]\nlevel = \"debug\"", "log"),
        ("[storage]\nquota_bytes = \"1GiB\"", "storage.quota_bytes"),
        ("[limits]\nmax_value_bytes = 100", "limits.max_value_bytes"),
    ] {
        fs::write(&file, format!("{good}\n{more}\n")).unwrap();
        let outcome = service::run(&file, || Replica::builder(Counter::default())).await;
        assert_matches!(outcome, Err(ServiceError::Config(ConfigError::Invalid { key, .. })) if key == expected);
    }
    assert!(!shell.path("out/node-1/data").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_administrator_bootstraps_and_a_signal_ends_a_node_in_order() {
    let mut deployment = Deployment::start();
    deployment.run_as("web", "new-cluster").await.assert_says(1, "`web`");
    deployment.administer("new-cluster").await;
    deployment.run_as("client", "new-cluster").await.assert_code(7);
    assert!(http_get(deployment.metrics[&1], "/metrics").await.contains("raft_shards"));

    let node = deployment.nodes.get_mut(&1).unwrap();
    node.signal(Signal::HUP);
    node.prints("SIGHUP").await;
    node.signal(Signal::TERM);
    assert_eq!(node.exit_code().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_and_the_server_are_not_bootstrapped_as_one_cluster() {
    let mut deployment = Deployment::prepare(2);
    deployment.start_node(1);
    let _server = deployment.shell.command("serve --config out/node-2/node.toml").start();
    deployment.run_as("client", "new-cluster").await.assert_says(1, "node 1 runs another program");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_outlives_the_revocation_of_its_certificate_once_its_files_are_replaced() {
    let deployment = with_a_deposit().await;
    let shell = &deployment.shell;
    let web = deployment.connect("web").await.shard(shard_of("acme"));
    fs::create_dir(shell.path("out/stolen")).unwrap();
    for name in ["client.toml", "ca.pem", "client-web.pem", "client-web.key"] {
        fs::copy(shell.path("out/web").join(name), shell.path("out/stolen").join(name)).unwrap();
    }
    // The CA of an organisation has no file with the cluster's name, and a revocation needs none.
    shell.run("cert client --ca out/ca --name web --out out/web --force").assert_code(0);
    fs::remove_file(shell.path("out/ca/ca.cluster")).unwrap();
    shell.run("cert revoke --ca out/ca out/stolen/client-web.pem").assert_code(0);
    for (id, node) in &deployment.nodes {
        fs::copy(shell.path("out/ca/crl.pem"), shell.path(&format!("out/node-{id}/crl.pem"))).unwrap();
        node.prints("the certificate was replaced").await;
    }

    deployment.ledger("balances out/stolen/client.toml acme").run_async().await.assert_says(1, "revoked");
    eventually("the client has its new certificate", async || web.query(Query::Tenant("acme".into())).await).await;
    let overdraft = Transfer { tenant: "acme".into(), from: 1, to: 2, amount: 11 };
    assert_eq!(web.submit(overdraft).await, Ok(Outcome::InsufficientFunds));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_repairs_itself_at_its_start_and_while_it_runs() {
    let mut deployment = with_a_deposit().await;
    deployment.nodes.remove(&2);
    let file = deployment.shell.path("out/node-2/node.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap() + "[storage]\nscrub_pause_ms = 200\n").unwrap();
    deployment.start_node(2);
    let scrubbed = deployment.shell.path("out/node-2/data");
    deployment.becomes_sound().await;

    deployment.nodes.remove(&3);
    let data = deployment.shell.path("out/node-3/data");
    Damage::record(&data, "a bad block");
    deployment.start_node(3);
    eventually("the files are set aside", async || data.join("set-aside-1").exists()).await;
    deployment.becomes_sound().await;

    // The scrub finds a flipped bit in the log.
    let tenant = "a-tenant-that-the-log-names";
    deployment.ledger(&format!("transfer out/web/client.toml {tenant} 0 1 1")).run_async().await.assert_code(0);
    deployment.becomes_sound().await;
    flip_within(&scrubbed.join("log"), ".log", tenant.as_bytes());
    eventually("the files are set aside", async || scrubbed.join("set-aside-1").exists()).await;
    deployment.becomes_sound().await;
    deployment.ledger("balances out/web/client.toml acme").run_async().await.assert_says(0, "1 10");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_node_whose_directory_is_taken_away_does_not_begin_anew() {
    let mut deployment = Deployment::prepare(1);
    let file = deployment.shell.path("out/node-1/node.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("join = true", "join = false")).unwrap();
    deployment.start_node(1);
    deployment.administer("shards create 0 --copies 1").await;
    fs::rename(deployment.shell.path("out/node-1/data"), deployment.shell.path("moved")).unwrap();
    assert_eq!(deployment.nodes.get_mut(&1).unwrap().exit_code().await, 1);
    assert!(Damage::check(&deployment.shell.path("out/node-1/data")).is_err());
}
