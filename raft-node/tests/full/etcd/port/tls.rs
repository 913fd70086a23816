//! Certificates and rights, in a cluster from `raft-node init --etcd`.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_core::NodeId;
use raft_net::tcp::ServerIdentity;
use raft_node::pki::CertificateAuthority;
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::{AlarmRequest, MoveLeaderRequest, RequestOp, TxnRequest};
use rcgen::{CertificateParams, DistinguishedName, DnType, Issuer, KeyPair};
use testkit::etcd::{Api, Http, assert_fails, one, put, watch_all};
use testkit::{Cluster, Shell, eventually};
use tonic::Code;

/// One of the files that OpenSSL has made for the tests of `raft-net`.
fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../raft-net/tests/pki").join(name)
}

/// Replaces the certificate of the etcd port.
fn certify(cluster: &Cluster, host: &str, validity: Duration) {
    let path = |name| cluster.path(name);
    let authority = CertificateAuthority::load(&path("out/ca/ca.pem"), &path("out/ca/ca.key")).unwrap();
    let issued = authority.issue_server(&[host.to_owned()], validity).unwrap();
    issued.write(&path("out/node-1/etcd.pem"), &path("out/node-1/etcd.key")).unwrap();
}

/// Node 1 of the cluster runs with the files that `init` has written to `out`.
struct Secured {
    address: SocketAddr,
    cluster: Cluster,
}

impl Secured {
    /// `more` is added to the node's file.
    async fn start(more: &str) -> Secured {
        let cluster = Cluster::prepare_for_etcd(1);
        let address = cluster.etcd_address(NodeId(1));
        cluster
            .run(&format!("init --cluster prod --out out --node 1={address} --etcd {}", address.port()))
            .assert_says(0, "etcdctl");
        let file = cluster.path("out/node-1/node.toml");
        fs::write(&file, fs::read_to_string(&file).unwrap() + more).unwrap();
        // The form with a client's file needs an administrator, and `more` may leave none.
        cluster.run("new-cluster --config out/node-1/node.toml").assert_code(0);
        let mut secured = Secured { address, cluster };
        secured.restart();
        secured.admin().ready().await;
        secured
    }

    fn restart(&mut self) {
        self.cluster.spawn_command(NodeId(1), &mut self.cluster.command("serve --config out/node-1/node.toml"));
    }

    async fn prints(&self, words: &str) -> String {
        self.cluster.prints(NodeId(1), words).await
    }

    /// A connection that trusts the authority in one folder. `owner` is the path of its own files, less the extension.
    fn api(&self, authority: &str, owner: Option<&str>) -> Api {
        let owner = owner.map(|owner| self.cluster.path(owner));
        Api::with_tls(self.address, &self.cluster.path(authority).join("ca.pem"), owner.as_deref())
    }

    fn admin(&self) -> Api {
        self.api("out/ca", Some("out/client/client-admin"))
    }

    fn client(&self, name: &str) -> Api {
        self.cluster.run(&format!("cert client --ca out/ca --name {name} --out clients")).assert_code(0);
        self.api("out/ca", Some(&format!("clients/client-{name}")))
    }

    /// A client whose certificate has no name at all.
    fn unnamed(&self) -> Api {
        self.with_subject(&[(DnType::OrganizationName, "databases")])
    }

    fn with_subject(&self, subject: &[(DnType, &str)]) -> Api {
        let read = |name| fs::read_to_string(self.cluster.path(name)).unwrap();
        let issuer =
            Issuer::from_ca_cert_pem(&read("out/ca/ca.pem"), KeyPair::from_pem(&read("out/ca/ca.key")).unwrap());
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in subject {
            params.distinguished_name.push(kind.clone(), *value);
        }
        fs::write(self.cluster.path("unnamed.pem"), params.signed_by(&key, &issuer.unwrap()).unwrap().pem()).unwrap();
        fs::write(self.cluster.path("unnamed.key"), key.serialize_pem()).unwrap();
        self.api("out/ca", Some("unnamed"))
    }

    fn copy(&self, name: &str, to: &str) {
        fs::copy(sample(name), self.cluster.path(to)).unwrap();
    }
}

#[tokio::test]
async fn etcdctl_and_import_connect_with_the_files_from_init() {
    let secured = Secured::start("").await;
    let files = "--cacert out/client/ca.pem --cert out/client/client-admin.pem --key out/client/client-admin.key";
    let url = format!("https://{}", secured.address);
    secured.cluster.run(&format!("etcdctl --endpoints {url} {files} put a 1")).assert_says(0, "OK");
    eventually("the URL is listed", async || {
        secured.cluster.run(&format!("etcdctl --endpoints {url} {files} member list")).text().contains(&url)
    })
    .await;
    secured.cluster.run(&format!("import --endpoints {url} {files} copy.backup")).assert_says(0, "1 keys and 0 leases");
}

#[tokio::test]
async fn a_revoked_client_loses_its_connection_and_both_ports() {
    let secured = Secured::start("").await;
    let cluster = &secured.cluster;
    cluster.run("init client shop --ca out/ca --like out/client/client.toml --out shop").assert_code(0);
    let shop = secured.api("out/ca", Some("shop/client-shop"));
    shop.put("a", "1").await.unwrap();
    let native = cluster.shell().start("watch a --config shop/client.toml");
    eventually("it watches", async || {
        shop.put("a", "seen").await.unwrap();
        native.output().contains("seen")
    })
    .await;

    let copies = fs::read_dir(cluster.path("out/ca/issued")).unwrap().map(|entry| entry.unwrap().path());
    let copies: Vec<_> = copies.map(|path| path.display().to_string()).collect();
    let is_of_a_host = |path: &String| path.contains("/etcd-127.0.0.1-") || path.contains("/etcd-localhost-");
    assert!(copies.iter().any(is_of_a_host), "{copies:?}");
    let copy = copies.iter().find(|path| path.contains("/client-shop-")).unwrap();
    cluster.run(&format!("cert revoke --ca out/ca {copy}")).assert_says(0, "is revoked");
    // A later revocation keeps the earlier one.
    cluster.run("cert revoke --ca out/ca --serial 01 --force").assert_says(0, "is revoked");
    fs::copy(cluster.path("out/ca/crl.pem"), cluster.path("out/node-1/crl.pem")).unwrap();
    eventually("its open connection ends", async || shop.range(one("a")).await.err()).await;
    secured.prints("the certificate was replaced").await;
    let begin = std::time::Instant::now();
    for command in ["get a", "put a stolen", "status", "status --can-stop 1 --wait 60s", "member list"] {
        let refused = cluster.run(&format!("{command} --config shop/client.toml --timeout 60s"));
        refused.assert_says(1, "the cluster refuses this client").assert_says(1, "revoked");
    }
    assert!(begin.elapsed().as_secs() < 30, "it has waited for its timeout");
    secured.prints("audit: connection refused").await;
    secured.admin().put("a", "later").await.unwrap();
    cluster.run("get a --config out/client/client.toml").assert_says(0, "later");
    assert!(!native.output().contains("later"));

    let check = "serve --check --config out/node-1/node.toml";
    cluster.run("cert revoke --ca out/ca out/node-1/node-1.pem").assert_says(0, "is revoked");
    fs::copy(cluster.path("out/ca/crl.pem"), cluster.path("out/node-1/crl.pem")).unwrap();
    cluster.run(check).assert_says(1, "it is revoked");
    for list in ["out/ca/crl.pem", "out/node-1/crl.pem"] {
        fs::write(cluster.path(list), "").unwrap();
    }
    cluster.run(check).assert_says(1, "CRL (");
    cluster.run("cert revoke --ca out/ca --serial 02 --force").assert_says(1, "nothing was revoked");
}

#[test]
fn a_further_node_has_its_own_etcd_url_and_certificate() {
    let shell = Shell::new();
    shell.run("init --cluster prod --out out --node 1=db-1:7401 --etcd").assert_code(0);
    let said = shell
        .run("init node 2=db-2:7401 --ca out/ca --like out/node-1/node.toml --out two")
        .assert_says(0, "https://db-2:2379")
        .text();
    assert!(!said.contains("warning"), "{said}");
    let file = fs::read_to_string(shell.path("two/node.toml")).unwrap();
    assert!(file.contains(r#"history_retention_ms = "1h""#) && !file.contains("db-1"), "{file}");
    shell.run("serve --check --config two/node.toml").assert_says(0, "wait to be added");
}

#[tokio::test]
async fn access_decides_who_writes_and_administers() {
    const WRITES: [&str; 11] = [
        "etcdserverpb.KV/Put",
        "etcdserverpb.KV/DeleteRange",
        "etcdserverpb.KV/Compact",
        "etcdserverpb.Lease/LeaseGrant",
        "etcdserverpb.Lease/LeaseRevoke",
        "etcdserverpb.Lease/LeaseKeepAlive",
        "v3lockpb.Lock/Lock",
        "v3lockpb.Lock/Unlock",
        "v3electionpb.Election/Campaign",
        "v3electionpb.Election/Proclaim",
        "v3electionpb.Election/Resign",
    ];
    const ADMINISTRATION: [&str; 5] = [
        "etcdserverpb.Cluster/MemberRemove",
        "etcdserverpb.Cluster/MemberPromote",
        "etcdserverpb.Maintenance/Defragment",
        "etcdserverpb.Maintenance/Snapshot",
        "etcdserverpb.Maintenance/MoveLeader",
    ];
    let secured = Secured::start("[access]\nadministrators = [\"admin\"]\nreaders = [\"viewer\"]\n").await;
    let (admin, writer, reader) = (secured.admin(), secured.client("app"), secured.client("viewer"));
    let denied = |result| assert_fails(result, Code::PermissionDenied, "permission denied");
    let mut watches = reader.watch(watch_all(0)).await;
    writer.put("a", "1").await.unwrap();
    assert_eq!(watches.next().await.events[0].kv, reader.get("a").await);

    for (api, methods) in [(&reader, &WRITES[..]), (&reader, &ADMINISTRATION), (&writer, &ADMINISTRATION)] {
        for method in methods {
            denied(api.raw(&format!("/{method}"), vec![0; 5]).await);
        }
    }
    let otherwise = |op| TxnRequest { failure: vec![RequestOp { request: Some(op) }], ..Default::default() };
    reader.kv().txn(otherwise(Op::RequestRange(one("a")))).await.unwrap();
    denied(reader.kv().txn(otherwise(Op::RequestTxn(otherwise(Op::RequestPut(put("a", "2")))))).await.map(drop));
    assert_eq!(reader.maintenance().alarm(AlarmRequest::default()).await.unwrap().get_ref().alarms, []);
    for action in [1, 2] {
        denied(writer.maintenance().alarm(AlarmRequest { action, member_id: 1, alarm: 1 }).await.map(drop));
    }
    admin.maintenance().move_leader(MoveLeaderRequest { target_id: 1 }).await.unwrap();
    assert_eq!(admin.contents().await.0, 2);
}

#[tokio::test]
async fn by_default_only_admin_administers_at_both_ports() {
    let secured = Secured::start("").await;
    for api in [secured.client("app"), secured.unnamed()] {
        api.put("a", "1").await.unwrap();
        let refusal = api.maintenance().move_leader(MoveLeaderRequest { target_id: 1 }).await.unwrap_err();
        assert_eq!(refusal.code(), Code::PermissionDenied);
        assert!(refusal.message().contains("access.administrators"), "{refusal}");
    }
    secured.admin().maintenance().move_leader(MoveLeaderRequest { target_id: 1 }).await.unwrap();

    let cluster = &secured.cluster;
    cluster.run("init client shop --ca out/ca --like out/client/client.toml --out shop").assert_code(0);
    cluster.run("put a 2 --config shop/client.toml").assert_code(0);
    cluster.run("backup by-shop --config shop/client.toml").assert_says(1, "access.administrators");
    cluster.run("backup by-admin --config out/client/client.toml").assert_code(0);
    cluster.run("backup by-node --config out/node-1/node.toml").assert_code(0);
}

#[tokio::test]
async fn the_files_are_read_again_and_bad_ones_are_not_used() {
    let secured = Secured::start("").await;
    let (cluster, before) = (&secured.cluster, secured.admin().ready().await);
    fs::write(cluster.path("out/node-1/etcd.pem"), "no certificate").unwrap();
    secured.prints("the previous ones stay in use").await;
    secured.admin().put("a", "1").await.unwrap();

    cluster.run("cert ca --cluster prod --out new").assert_code(0);
    cluster.run("cert etcd --ca new --host 127.0.0.1 --out out/node-1 --force").assert_code(0);
    secured.prints("the certificate of `[etcd]` was replaced").await;
    secured.api("new", Some("out/client/client-admin")).ready().await.put("a", "2").await.unwrap();
    assert!(secured.admin().range(one("a")).await.is_err(), "the old certificate is still shown");
    assert_eq!(before.get("a").await.unwrap().value, "2");
}

#[tokio::test]
async fn only_the_compaction_of_an_administrator_switches_the_format() {
    let secured = Secured::start("").await;
    secured.cluster.run("init client app --ca out/ca --like out/client/client.toml --out app").assert_code(0);
    let compact = |owner: &str, expected| {
        secured.cluster.run(&format!("history compact --config {owner}/client.toml")).assert_says(0, expected);
    };
    compact("app", "repeat this as an administrator");
    compact("out/client", "gave up all history");
    compact("app", "gave up all history");
}

#[tokio::test]
async fn a_certificate_without_a_name_is_served_only_where_access_is_empty() {
    Secured::start("").await.unnamed().put("a", "1").await.unwrap();
    for access in ["readers = [\"viewer\"]", "administrators = []"] {
        let secured = Secured::start(&format!("[access]\n{access}\n")).await;
        assert!(secured.unnamed().range(one("a")).await.is_err(), "{access}");
        assert!(secured.prints("has no common name").await.contains("/CN=NAME"));
    }
}

#[tokio::test]
async fn the_log_says_what_is_wrong_with_a_certificate_of_a_client() {
    let mut secured = Secured::start("").await;
    let file = secured.cluster.path("out/node-1/node.toml");
    let text = fs::read_to_string(&file).unwrap();
    let (rest, etcd) = text.split_once("[etcd]").unwrap();
    fs::write(&file, format!("{rest}[etcd]{}", etcd.replace("\"ca.pem\"", "\"other.pem\""))).unwrap();
    secured.copy("ca.pem", "out/node-1/other.pem");
    secured.copy("node.key", "app.key");
    secured.restart();
    secured.prints("etcd's API is served").await;
    for (name, words) in [
        ("version1.pem", "X.509 version 3"),
        ("marked-as-ca.pem", "CA:FALSE"),
        ("server-only.pem", "lacks clientAuth"),
        ("by-intermediate.pem", "an intermediate certificate is missing"),
        ("node.pem", "is for node 1 of cluster `test`"),
    ] {
        secured.copy(name, name);
        let files = format!("--cacert out/ca/ca.pem --cert {name} --key app.key");
        let _client =
            secured.cluster.shell().start(&format!("etcdctl --endpoints https://{} {files} get a", secured.address));
        assert!(secured.prints(words).await.contains("raft-node cert client"), "{name}");
    }
}

#[tokio::test]
async fn the_certificate_of_the_port_is_checked_at_the_start() {
    const CHECK: &str = "serve --config out/node-1/node.toml --check";
    let secured = Secured::start("").await;
    assert!(!secured.cluster.run(CHECK).assert_says(0, "is valid").text().contains("warning"));
    secured.copy("node.key", "out/node-1/etcd.key");
    secured.copy("version1.pem", "out/node-1/etcd.pem");
    secured.cluster.run(CHECK).assert_says(0, "lacks 127.0.0.1 as a subject alternative name");
    secured.copy("client-only.pem", "out/node-1/etcd.pem");
    secured.cluster.run(CHECK).assert_says(1, "lacks serverAuth");
    secured.copy("ca.key", "out/node-1/etcd.key");
    secured.copy("ca-expired.pem", "out/node-1/etcd.pem");
    secured.cluster.run(CHECK).assert_says(1, "has expired at 2021-01-01");
}

#[tokio::test]
async fn a_reload_keeps_the_certificate_for_the_advertised_host_and_takes_the_crl() {
    let secured = Secured::start("").await;
    let cluster = &secured.cluster;
    let shop = secured.client("shop");
    shop.put("a", "1").await.unwrap();
    certify(cluster, "db-2.example", Duration::from_hours(24));
    secured.prints("lacks 127.0.0.1").await;
    cluster.run("cert revoke --ca out/ca clients/client-shop.pem").assert_code(0);
    fs::copy(cluster.path("out/ca/crl.pem"), cluster.path("out/node-1/crl.pem")).unwrap();
    eventually("the revoked client is cut off", async || shop.range(one("a")).await.err()).await;
    secured.admin().put("a", "2").await.unwrap();
}

#[test]
fn a_renewed_certificate_has_the_loopback_names_like_that_from_init() {
    let shell = Shell::new();
    shell.run("init --cluster prod --out out --node 1=db-1:7401 --etcd").assert_code(0);
    shell.run("cert etcd --ca out/ca --host db-1 --out new").assert_code(0);
    for dir in ["out/node-1", "new"] {
        let [cert, key] = ["pem", "key"].map(|ending| shell.path(&format!("{dir}/etcd.{ending}")));
        let identity = ServerIdentity::load(&shell.path("out/ca/ca.pem"), &cert, &key).unwrap();
        assert!(["db-1", "localhost", "127.0.0.1", "::1"].iter().all(|host| identity.names(host)), "{dir}");
    }
}

#[tokio::test]
async fn a_reload_warns_of_a_missing_host_and_an_expired_authority_as_the_check_does() {
    let mut secured = Secured::start("").await;
    // Only a node whose certificate lacks its host takes another such certificate.
    secured.cluster.kill(NodeId(1));
    certify(&secured.cluster, "db-2.example", Duration::from_hours(24));
    secured.restart();
    secured.prints("lacks 127.0.0.1").await;
    let metrics = SocketAddr::new(secured.address.ip(), secured.address.port() + 2063);
    let own = secured.cluster.path("out/node-1/etcd.pem");
    fs::write(own, ["by-expired.pem", "ca-expired.pem"].map(|name| fs::read(sample(name)).unwrap()).concat()).unwrap();
    secured.copy("node.key", "out/node-1/etcd.key");
    for warning in ["the CA of the certificate of `[etcd]` has expired", "lacks 127.0.0.1 as a subject"] {
        secured.prints(warning).await;
        secured.cluster.run("serve --config out/node-1/node.toml --check").assert_says(0, warning);
    }
    let has = async |path: &str, words: &str| Http::get(metrics, path).await.text().await.contains(words);
    eventually("health tells", async || has("/health", "the CA of that port's certificate").await).await;
    assert!(has("/metrics", "raft_authority_expiry_timestamp_seconds 1609459200").await);
}

#[test]
fn an_authority_outlives_short_certificates_and_cert_says_if_it_does_not() {
    let shell = Shell::new();
    shell.run("init --cluster prod --out out --node 1=127.0.0.1:7400 --days 90").assert_code(0);
    assert!(
        !shell.run("cert etcd --ca out/ca --host db --days 1y --out long").assert_code(0).text().contains("warning")
    );
    shell.run("cert ca --cluster prod --days 90 --out ca").assert_code(0);
    for kind in ["node --id 1", "client --name app", "etcd --host db"] {
        shell.run(&format!("cert {kind} --ca ca --days 1y --out new")).assert_says(0, "the CA expires in 89 days");
    }
    fs::copy(sample("ca-expired.pem"), shell.path("ca/ca.pem")).unwrap();
    fs::copy(sample("ca.key"), shell.path("ca/ca.key")).unwrap();
    shell.run("cert etcd --ca ca --host db --out late").assert_says(1, "the CA has expired");
}

#[tokio::test]
async fn a_node_is_not_healthy_while_the_certificate_of_its_port_is_out_of_date() {
    let secured = Secured::start("").await;
    let metrics = SocketAddr::new(secured.address.ip(), secured.address.port() + 2063);
    let has_health = async |status: u16, words: &str| {
        let health = Http::get(metrics, "/health").await;
        health.status == status && health.text().await.contains(words)
    };
    certify(&secured.cluster, "127.0.0.1", Duration::from_secs(15));
    secured.prints("the certificate of `[etcd]` expires soon").await;
    eventually("it tells", async || has_health(503, "no client can connect to its etcd port").await).await;
    assert_eq!(Http::get(metrics, "/livez").await.status, 200);
    certify(&secured.cluster, "127.0.0.1", Duration::from_hours(24));
    eventually("it is well again", async || has_health(200, "ready").await).await;
    secured.admin().put("a", "1").await.unwrap();
}

#[tokio::test]
async fn a_certificate_with_several_common_names_is_refused() {
    let secured = Secured::start("").await;
    // rcgen keeps one value for each type, but does not see that this is the type of common names.
    let again = DnType::CustomDnType(vec![2, 5, 4, 3]);
    let both = secured.with_subject(&[(DnType::CommonName, "root"), (again, "alice")]);
    assert!(both.put("a", "1").await.is_err());
    secured.prints("has several common names").await;
}

#[tokio::test]
async fn a_password_will_do_if_the_certificate_is_optional() {
    let secured = Secured::start("client_cert_optional = true\n").await;
    secured.prints("authentication is off").await;
    let etcdctl = format!("etcdctl --endpoints https://{} --cacert out/client/ca.pem", secured.address);
    let says = |line: &str, code, text| secured.cluster.run(&format!("{etcdctl} {line}")).assert_says(code, text);
    eventually("the format is 4", async || secured.cluster.run(&format!("{etcdctl} user add root:secret")).code == 0)
        .await;
    for line in
        ["user grant-role root root", "user add --no-password admin", "user grant-role admin root", "auth enable"]
    {
        says(line, 0, "");
    }
    says("--user root:secret put a 1", 0, "OK");
    says("put a 1", 1, "user name is empty");

    // A certificate's name is the user, in JSON too. Never is the port's own that user, as in etcd's #10366.
    secured.admin().put("a", "2").await.unwrap();
    assert_fails(secured.client("other").put("a", "3").await, Code::PermissionDenied, "permission denied");
    for (api, expected) in [(secured.admin(), 200), (secured.client("guest"), 403), (secured.api("out/ca", None), 400)]
    {
        let body = tonic::body::Body::new(http_body_util::Full::new(bytes::Bytes::from(r#"{"key": "YQ=="}"#)));
        let request = hyper::Request::post("/v3/kv/range").body(body).unwrap();
        assert_eq!(tower::ServiceExt::oneshot(api.0, request).await.unwrap().status(), expected);
    }
    // One that is shown is still verified.
    secured.cluster.run("cert ca --cluster prod --out other").assert_code(0);
    secured.cluster.run("cert client --ca other --name admin --out other").assert_code(0);
    assert!(secured.api("out/ca", Some("other/client-admin")).put("a", "4").await.is_err());
}

#[tokio::test]
async fn with_access_set_a_client_without_a_certificate_is_refused() {
    let secured = Secured::start("client_cert_optional = true\n[access]\nreaders = [\"dashboard\"]\n").await;
    assert!(secured.api("out/ca", None).range(one("a")).await.is_err());
    secured.prints("it has no certificate").await;
}
