//! `raft-node import` from a real etcd.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::{DeleteRangeRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest};
use raft_node_etcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use testkit::etcd::{assert_fails, one, put};
use testkit::{Cluster, Process, Run as _, Shell, free_address, soon};
use tokio::io::{AsyncReadExt as _, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tonic::Code;

use crate::oracle::Oracle;

/// An etcd with more keys than the first page has, and a lease with a key.
async fn filled() -> Oracle {
    let oracle = Oracle::start();
    let api = oracle.api();
    for number in 0..300 {
        api.put(&format!("key/{}", number % 200), vec![number as u8; number * 20]).await.unwrap();
    }
    api.kv().delete_range(DeleteRangeRequest { key: "key/5".into(), ..Default::default() }).await.unwrap();
    api.grant(7, 1000).await;
    api.kv().put(PutRequest { key: b"\0\xff"[..].into(), lease: 7, ..put("", "leased") }).await.unwrap();
    oracle
}

/// Starts an import through a proxy, and returns in the middle of the keys. The proxy goes on when it is called.
async fn halfway(shell: &Shell, etcd: SocketAddr, flags: &str) -> (Process, impl FnOnce() -> JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let import =
        shell.start(&format!("import --endpoints http://{} {flags} new.backup", listener.local_addr().unwrap()));
    let client = soon("a reply", listener.accept()).await.unwrap().0;
    let (mut requests, mut to_client) = client.into_split();
    let (mut replies, mut to_etcd) = TcpStream::connect(etcd).await.unwrap().into_split();
    tokio::spawn(async move { copy(&mut requests, &mut to_etcd).await });
    assert_eq!(copy(&mut (&mut replies).take(400_000), &mut to_client).await.unwrap(), 400_000);
    (import, move || tokio::spawn(async move { drop(copy(&mut replies, &mut to_client).await) }))
}

#[tokio::test]
async fn keys_keep_their_revisions_and_leases() {
    let (oracle, mut cluster) = (filled().await, Cluster::prepare_for_etcd(1));
    let import = format!("import --endpoints http://{} new.backup", oracle.address());
    cluster.run(&import).assert_says(0, "200 keys and 1 leases, verified");
    cluster.run(&import).assert_says(1, "new.backup");
    cluster.run("restore --config node-1.toml new.backup --bump-revision 0").assert_code(0);
    cluster.spawn_with_etcd(NodeId(1), "");

    let (api, (revision, keys)) = (cluster.api(NodeId(1)).ready().await, oracle.api().contents().await);
    assert!(api.contents().await == (revision + 1, keys), "the contents differ");
    let old = api.range(RangeRequest { revision, ..one("key/1") }).await;
    assert_fails(old, Code::OutOfRange, "mvcc: required revision has been compacted");
    assert_eq!(api.put("key/1", "").await.unwrap(), revision + 2);
    assert_eq!(api.get("key/1").await.unwrap().version, 3);
    let lease = api.lease().lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: false }).await.unwrap();
    assert_eq!(lease.get_ref().granted_ttl, 1000);
    api.lease().lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
    assert_eq!(api.contents().await.1.len(), 199);
}

#[tokio::test]
async fn an_import_that_is_interrupted_or_overtaken_leaves_no_backup() {
    let (oracle, shell) = (filled().await, Shell::new());
    let backup = shell.path("new.backup");
    drop(halfway(&shell, oracle.address(), "").await);
    assert!(!backup.exists(), "after a kill");

    let (mut import, proxy) = halfway(&shell, oracle.address(), "").await;
    drop(proxy);
    assert_eq!((import.exit_code().await, backup.exists()), (1, false), "after the connection is lost");

    for (flags, code, expected) in [("", 1, "stop its writers"), ("--allow-writes", 0, "201 keys")] {
        let (mut import, proxy) = halfway(&shell, oracle.address(), flags).await;
        oracle.api().put(&format!("late/{code}"), "").await.unwrap();
        proxy();
        assert_eq!((import.exit_code().await, backup.exists()), (code, code == 0));
        assert!(import.output().contains(expected));
    }

    oracle.api().put(&"k".repeat(5000), "").await.unwrap();
    shell
        .run(&format!("import --endpoints http://{} other.backup", oracle.address()))
        .assert_says(1, "a key may have 4096 bytes");
    assert!(!shell.path("other.backup").exists());
}

/// Runs an import with these variables and this standard input, checks its output, and removes its file. Only an import
/// that is expected to print `verified;` succeeds.
#[track_caller]
fn assert_import(shell: &Shell, variables: &str, flags: &str, input: &str, expected: &str) {
    let succeeds = expected == "verified;";
    let outcome = shell.command(&format!("{variables} import {flags} new.backup")).run_with_input(input);
    assert!(outcome.text().contains(expected) && (outcome.code == 0) == succeeds, "{expected}: {outcome:?}");
    assert_eq!(fs::remove_file(shell.path("new.backup")).is_ok(), succeeds);
}

#[tokio::test]
async fn members_that_are_dead_silent_or_lost_are_passed_over() {
    let (oracle, shell) = (filled().await, Shell::new());
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (dead, silent) = (free_address(), silent.local_addr().unwrap());
    let endpoints = format!("ETCDCTL_ENDPOINTS={dead},http://{silent}/,{}", oracle.address());
    assert_import(&shell, &endpoints, "", "", "verified;");
    assert_import(&shell, &endpoints, &format!("--endpoints {dead}"), "", "Connection refused");
    assert_import(&shell, "", &format!("--endpoints https://{}", oracle.address()), "", "write http://");

    // The second endpoint begins to answer when the first is lost.
    let other = Oracle::start();
    for (next, code, expected) in [(other.address(), 1, "another cluster"), (oracle.address(), 0, "200 keys")] {
        let second = free_address();
        let flags = format!("--endpoints {second}");
        let (mut import, proxy) = halfway(&shell, oracle.address(), &flags).await;
        let listener = TcpListener::bind(second).await.unwrap();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut etcd = TcpStream::connect(next).await.unwrap();
                tokio::spawn(async move { copy_bidirectional(&mut client, &mut etcd).await });
            }
        });
        drop(proxy);
        assert_eq!(import.exit_code().await, code);
        assert!(import.output().contains(expected));
    }
}

#[tokio::test]
async fn passwords_are_taken_as_by_etcdctl_and_a_token_is_renewed() {
    let (oracle, shell) = (filled().await, Shell::new());
    let endpoints = format!("--endpoints {}", oracle.address());
    assert_import(&shell, "ETCDCTL_USER=root:not-asked-for", &endpoints, "", "verified;");
    shell.run(&format!("etcdctl {endpoints} user add root --new-user-password a:b")).assert_code(0);
    shell.run(&format!("etcdctl {endpoints} auth enable")).assert_code(0);
    for (variables, flags, input, expected) in [
        ("ETCDCTL_USER=root:a:b", "", "", "verified;"),
        ("ETCDCTL_USER=root ETCDCTL_PASSWORD=a:b", "", "", "verified;"),
        ("", "--user root", "a:b\n", "verified;"),
        ("", "--user root", "", "--password is not given"),
        ("", "--user root --password wrong", "", "invalid user ID or password"),
        ("", "", "", "give --user"),
    ] {
        assert_import(&shell, variables, &format!("{endpoints} --without-users {flags}"), input, expected);
    }

    let (mut import, proxy) = halfway(&shell, oracle.address(), "--without-users --user root:a:b").await;
    // This ends all tokens.
    shell.run(&format!("etcdctl {endpoints} --user root:a:b auth disable")).assert_code(0);
    shell.run(&format!("etcdctl {endpoints} auth enable")).assert_code(0);
    proxy();
    assert_eq!(import.exit_code().await, 0);
}

#[tokio::test]
async fn an_etcd_with_authentication_is_imported_only_without_users() {
    let (oracle, shell) = (Oracle::start(), Shell::new());
    oracle.api().put("key", "").await.unwrap();
    let endpoints = format!("--endpoints {}", oracle.address());
    for line in ["user add root:secret", "user add reader:secret", "role add reader", "user grant-role reader reader"] {
        shell.run(&format!("etcdctl {endpoints} {line}")).assert_code(0);
    }
    let mut grant_all = shell.command(&format!("etcdctl {endpoints} role grant-permission --prefix reader read"));
    grant_all.arg("").run().assert_code(0);
    assert_import(&shell, "", &endpoints, "", "verified;");
    shell.run(&format!("etcdctl {endpoints} auth enable")).assert_code(0);
    for flags in ["--user root:secret", "--user root:secret --json", "--user reader:secret"] {
        assert_import(&shell, "", &format!("{endpoints} {flags}"), "", "etcd has authentication on, but");
    }
    assert_import(&shell, "", &format!("{endpoints} --user root:secret --without-users"), "", "verified;");
}

/// The file of a Unix socket. Its name has the host of the certificate, and must differ from the TCP address.
fn socket(address: SocketAddr) -> String {
    format!("{address}0")
}

/// An etcd that shows the certificate `NAME.pem` at this address and at a socket, and demands one that `ca.pem` has signed.
async fn etcd_with_tls(shell: &Shell, name: &str, address: SocketAddr) -> Process {
    let peer = format!("http://{}", free_address());
    let flags = format!(
        "--data-dir {name}.data --unsafe-no-fsync --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} \
         --initial-cluster default={peer} --listen-client-urls https://{address},unixs://{} \
         --advertise-client-urls https://{address} --cert-file {name}.pem --key-file {name}.key \
         --trusted-ca-file ca.pem --client-cert-auth",
        socket(address)
    );
    let mut command = xtask_cluster::etcd::command("etcd").unwrap();
    command.current_dir(shell.dir()).args(flags.split_whitespace());
    let etcd = command.start();
    etcd.prints("serving client traffic securely").await;
    etcd
}

#[tokio::test]
async fn certificates_are_taken_as_by_etcdctl_or_refused_in_words() {
    let shell = Shell::new();
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let sign = "-CA ca.pem -CAkey ca.key -CAcreateserial";
    fs::write(shell.path("extensions"), "subjectAltName=IP:127.0.0.1").unwrap();
    for line in [
        format!("req -x509 {key} -keyout ca.key -subj /CN=ca -out ca.pem"),
        format!("req -x509 {key} -keyout own.key -subj /CN=own -addext subjectAltName=IP:127.0.0.1 -out own.pem"),
        format!("req -new {key} -keyout server.key -subj /CN=server -out server.csr"),
        format!("x509 -req -in server.csr {sign} -extfile extensions -out server.pem"),
        // Without extensions, it is of version 1 up to OpenSSL 3.1.
        format!("req -new {key} -keyout client.key -subj /CN=client -out client.csr"),
        format!("x509 -req -in client.csr {sign} -out client.pem"),
    ] {
        let made = Command::new("openssl").current_dir(shell.dir()).args(line.split(' ')).output();
        assert!(made.as_ref().is_ok_and(|made| made.status.success()), "openssl {line}: {made:?}");
    }
    let (address, other) = (free_address(), free_address());
    let _etcds = (etcd_with_tls(&shell, "server", address).await, etcd_with_tls(&shell, "own", other).await);
    let all = "ETCDCTL_CACERT=ca.pem ETCDCTL_CERT=client.pem ETCDCTL_KEY=client.key";
    let own = "--cert client.pem --key client.key";
    let both = ["client.pem", "client.key"].map(|name| fs::read_to_string(shell.path(name)).unwrap()).concat();
    for (variables, flags, expected) in [
        (all, format!("{address}"), "verified;"),
        (all, format!("unixs://{}", socket(address)), "verified;"),
        (all, format!("{address} --cert /dev/stdin --key /dev/stdin"), "verified;"),
        ("SSL_CERT_FILE=ca.pem", format!("https://{address} {own}"), "verified;"),
        ("", format!("{address}"), "write https://"),
        ("", format!("{address} {own}"), "give the CA's certificate with --cacert"),
        ("ETCDCTL_INSECURE_SKIP_TLS_VERIFY=true", format!("{address} {own}"), "in spite of --insecure-skip"),
        ("", format!("{address} --cacert ca.pem"), "give --cert and --key"),
        (all, format!("{address} --cert own.pem --key own.key"), "it refuses this client"),
        (all, format!("{address} --key own.key"), "does not belong to certificate"),
        (all, format!("localhost:{}", address.port()), "is for 127.0.0.1, not for localhost"),
        (all, format!("{other} --cacert own.pem"), "CA:FALSE"),
    ] {
        assert_import(&shell, variables, &format!("--endpoints {flags}"), &both, expected);
    }
}
