//! Certificates and rights, in a cluster from `raft-node init --etcd`.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_net::tcp::{CommonName, ServerIdentity, client_name};
use raft_node::pki::CertificateAuthority;
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::{AlarmRequest, MoveLeaderRequest, RequestOp, TxnRequest};
use rcgen::string::{BmpString, TeletexString};
use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, Issuer, KeyPair};
use tonic::Code;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
use xtask_cluster::free_tcp_address;

use crate::client::{Api, Http, assert_fails, one, put, watch_all};
use crate::cluster::{Folder, Running, eventually};

/// One of the files that OpenSSL has made for the tests of `raft-net`.
fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../raft-net/tests/pki").join(name)
}

/// Replaces the certificate of the etcd port.
fn certify(folder: &Folder, host: &str, validity: Duration) {
    let path = |name| folder.path(name);
    let authority = CertificateAuthority::load(&path("out/ca/ca.pem"), &path("out/ca/ca.key")).unwrap();
    let issued = authority.issue_server(&[host.to_owned()], validity).unwrap();
    issued.write(&path("out/node-1/etcd.pem"), &path("out/node-1/etcd.key")).unwrap();
}

struct Secured {
    node: Running,
    address: SocketAddr,
    folder: Folder,
}

impl Secured {
    /// `more` is added to the node's file.
    async fn start(more: &str) -> Secured {
        let (folder, address) = (Folder::new(), free_tcp_address().unwrap());
        folder.says(
            &format!("init --cluster prod --out out --node 1={address} --etcd {}", address.port()),
            0,
            "etcdctl",
        );
        let file = folder.path("out/node-1/node.toml");
        fs::write(&file, fs::read_to_string(&file).unwrap() + more).unwrap();
        // The form with a client's file needs an administrator, and `more` may leave none.
        folder.says("new-cluster --config out/node-1/node.toml", 0, "");
        let secured = Secured { node: folder.start("serve --config out/node-1/node.toml"), address, folder };
        secured.admin().ready().await;
        secured
    }

    /// A connection that trusts the authority in one folder. `owner` is the path of its own files, less the extension.
    fn api(&self, authority: &str, owner: Option<&str>) -> Api {
        let read = |name: String| fs::read(self.folder.path(&name)).unwrap();
        let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(format!("{authority}/ca.pem"))));
        if let Some(owner) = owner {
            tls = tls.identity(Identity::from_pem(read(format!("{owner}.pem")), read(format!("{owner}.key"))));
        }
        Api::at(&Endpoint::from_shared(format!("https://{}", self.address)).unwrap().tls_config(tls).unwrap())
    }

    fn admin(&self) -> Api {
        self.api("out/ca", Some("out/client/client-admin"))
    }

    fn client(&self, name: &str) -> Api {
        self.folder.says(&format!("cert client --ca out/ca --name {name} --out clients"), 0, "");
        self.api("out/ca", Some(&format!("clients/client-{name}")))
    }

    /// A client whose certificate has no name at all.
    fn unnamed(&self) -> Api {
        self.with_subject(&[(DnType::OrganizationName, "databases")])
    }

    fn with_subject(&self, subject: &[(DnType, &str)]) -> Api {
        let read = |name| fs::read_to_string(self.folder.path(name)).unwrap();
        let issuer =
            Issuer::from_ca_cert_pem(&read("out/ca/ca.pem"), KeyPair::from_pem(&read("out/ca/ca.key")).unwrap());
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in subject {
            params.distinguished_name.push(kind.clone(), *value);
        }
        fs::write(self.folder.path("unnamed.pem"), params.signed_by(&key, &issuer.unwrap()).unwrap().pem()).unwrap();
        fs::write(self.folder.path("unnamed.key"), key.serialize_pem()).unwrap();
        self.api("out/ca", Some("unnamed"))
    }

    fn copy(&self, name: &str, to: &str) {
        fs::copy(sample(name), self.folder.path(to)).unwrap();
    }
}

#[tokio::test]
async fn only_clients_of_the_cluster_are_served() {
    let secured = Secured::start("").await;
    secured.folder.says("cert ca --cluster prod --out other", 0, "");
    secured.folder.says("cert client --ca other --name admin --out other", 0, "");
    for (who, api) in [
        ("without TLS", Api::new(secured.address)),
        ("without a certificate", secured.api("out/ca", None)),
        ("of another authority", secured.api("out/ca", Some("other/client-admin"))),
        ("the port's own certificate", secured.api("out/ca", Some("out/node-1/etcd"))),
        ("a node", secured.api("out/ca", Some("out/node-1/node-1"))),
    ] {
        assert!(api.put("a", "1").await.is_err() && api.range(one("a")).await.is_err(), "{who}");
    }
    secured.node.prints("a connection to the etcd API is refused").await;
    assert_eq!(secured.admin().contents().await, (1, Vec::new()));
    let files = "--cacert out/client/ca.pem --cert out/client/client-admin.pem --key out/client/client-admin.key";
    let url = format!("https://{}", secured.address);
    secured.folder.says(&format!("etcdctl --endpoints {url} {files} put a 1"), 0, "OK");
    eventually("the URL is listed", async || {
        secured.folder.run(&format!("etcdctl --endpoints {url} {files} member list")).1.contains(&url).then_some(())
    })
    .await;
    secured.folder.says(&format!("import --endpoints {url} {files} copy.backup"), 0, "1 keys and 0 leases");
}

#[tokio::test]
async fn a_revoked_client_loses_its_connection_and_both_ports() {
    let secured = Secured::start("").await;
    let folder = &secured.folder;
    folder.says("init client shop --ca out/ca --like out/client/client.toml --out shop", 0, "");
    let shop = secured.api("out/ca", Some("shop/client-shop"));
    shop.put("a", "1").await.unwrap();
    let native = folder.start("watch a --config shop/client.toml");
    eventually("it watches", async || {
        shop.put("a", "seen").await.unwrap();
        native.output().contains("seen").then_some(())
    })
    .await;

    let copies = fs::read_dir(folder.path("out/ca/issued")).unwrap().map(|entry| entry.unwrap().path());
    let copies: Vec<_> = copies.map(|path| path.display().to_string()).collect();
    let is_of_a_host = |path: &String| path.contains("/etcd-127.0.0.1-") || path.contains("/etcd-localhost-");
    assert!(copies.iter().any(is_of_a_host), "{copies:?}");
    let copy = copies.iter().find(|path| path.contains("/client-shop-")).unwrap();
    folder.says(&format!("cert revoke --ca out/ca {copy}"), 0, "is revoked");
    // A later revocation keeps the earlier one.
    folder.says("cert revoke --ca out/ca --serial 01 --force", 0, "is revoked");
    fs::copy(folder.path("out/ca/crl.pem"), folder.path("out/node-1/crl.pem")).unwrap();
    eventually("its open connection ends", async || shop.range(one("a")).await.err()).await;
    secured.node.prints("the certificate was replaced").await;
    folder.says("get a --config shop/client.toml", 4, "revoked");
    secured.node.prints("audit: connection refused").await;
    secured.admin().put("a", "later").await.unwrap();
    folder.says("get a --config out/client/client.toml", 0, "later");
    assert!(!native.output().contains("later"));

    let check = "serve --check --config out/node-1/node.toml";
    folder.says("cert revoke --ca out/ca out/node-1/node-1.pem", 0, "is revoked");
    fs::copy(folder.path("out/ca/crl.pem"), folder.path("out/node-1/crl.pem")).unwrap();
    folder.says(check, 1, "it is revoked");
    for list in ["out/ca/crl.pem", "out/node-1/crl.pem"] {
        fs::write(folder.path(list), "").unwrap();
    }
    folder.says(check, 1, "revocation list");
    folder.says("cert revoke --ca out/ca --serial 02 --force", 1, "nothing was revoked");
}

#[test]
fn a_further_node_has_its_own_etcd_url_and_certificate() {
    let folder = Folder::new();
    folder.says("init --cluster prod --out out --node 1=db-1:7401 --etcd", 0, "");
    let said =
        folder.says("init node 2=db-2:7401 --ca out/ca --like out/node-1/node.toml --out two", 0, "https://db-2:2379");
    assert!(!said.contains("warning"), "{said}");
    let file = fs::read_to_string(folder.path("two/node.toml")).unwrap();
    assert!(file.contains(r#"history_retention_ms = "1h""#) && !file.contains("db-1"), "{file}");
    folder.says("serve --check --config two/node.toml", 0, "wait to be added");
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

    let folder = &secured.folder;
    folder.says("init client shop --ca out/ca --like out/client/client.toml --out shop", 0, "");
    folder.says("put a 2 --config shop/client.toml", 0, "");
    folder.says("backup by-shop --config shop/client.toml", 1, "access.administrators");
    folder.says("backup by-admin --config out/client/client.toml", 0, "");
    folder.says("backup by-node --config out/node-1/node.toml", 0, "");
}

#[tokio::test]
async fn the_files_are_read_again_and_bad_ones_are_not_used() {
    let secured = Secured::start("").await;
    let (folder, before) = (&secured.folder, secured.admin().ready().await);
    fs::write(folder.path("out/node-1/etcd.pem"), "no certificate").unwrap();
    secured.node.prints("those before stay in use").await;
    secured.admin().put("a", "1").await.unwrap();

    folder.says("cert ca --cluster prod --out new", 0, "");
    folder.says("cert etcd --ca new --host 127.0.0.1 --out out/node-1 --force", 0, "");
    secured.node.prints("the certificate of `[etcd]` was replaced").await;
    secured.api("new", Some("out/client/client-admin")).ready().await.put("a", "2").await.unwrap();
    assert!(secured.admin().range(one("a")).await.is_err(), "the old certificate is still shown");
    assert_eq!(before.get("a").await.unwrap().value, "2");
}

#[tokio::test]
async fn only_the_compaction_of_an_administrator_switches_the_format() {
    let secured = Secured::start("").await;
    secured.folder.says("init client app --ca out/ca --like out/client/client.toml --out app", 0, "");
    let compact = |owner: &str, expected| {
        secured.folder.says(&format!("history compact --config {owner}/client.toml"), 0, expected);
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
        assert!(secured.node.prints("has no common name").await.contains("/CN=NAME"));
    }
}

#[tokio::test]
async fn the_log_says_what_is_wrong_with_a_certificate_of_a_client() {
    let mut secured = Secured::start("").await;
    let file = secured.folder.path("out/node-1/node.toml");
    let text = fs::read_to_string(&file).unwrap();
    let (rest, etcd) = text.split_once("[etcd]").unwrap();
    fs::write(&file, format!("{rest}[etcd]{}", etcd.replace("\"ca.pem\"", "\"other.pem\""))).unwrap();
    secured.copy("ca.pem", "out/node-1/other.pem");
    secured.copy("node.key", "app.key");
    secured.node.process.kill().unwrap();
    secured.node.exit_code().await;
    secured.node = secured.folder.start("serve --config out/node-1/node.toml");
    secured.node.prints("etcd's API is served").await;
    for (name, words) in [
        ("version1.pem", "X.509 version 3"),
        ("marked-as-ca.pem", "CA:FALSE"),
        ("server-only.pem", "lacks clientAuth"),
        ("by-intermediate.pem", "an intermediate certificate is missing"),
        ("node.pem", "is for node 1 of cluster `test`"),
    ] {
        secured.copy(name, name);
        let files = format!("--cacert out/ca/ca.pem --cert {name} --key app.key");
        let _client = secured.folder.start(&format!("etcdctl --endpoints https://{} {files} get a", secured.address));
        assert!(secured.node.prints(words).await.contains("raft-node cert client"), "{name}");
    }
}

#[tokio::test]
async fn the_certificate_of_the_port_is_checked_at_the_start() {
    const CHECK: &str = "serve --config out/node-1/node.toml --check";
    let secured = Secured::start("").await;
    assert!(!secured.folder.says(CHECK, 0, "is valid").contains("warning"));
    secured.copy("node.key", "out/node-1/etcd.key");
    secured.copy("version1.pem", "out/node-1/etcd.pem");
    secured.folder.says(CHECK, 0, "lacks 127.0.0.1 as a subject alternative name");
    secured.copy("client-only.pem", "out/node-1/etcd.pem");
    secured.folder.says(CHECK, 1, "lacks serverAuth");
    secured.copy("ca.key", "out/node-1/etcd.key");
    secured.copy("ca-expired.pem", "out/node-1/etcd.pem");
    secured.folder.says(CHECK, 1, "has expired at 2021-01-01");
}

#[tokio::test]
async fn a_reload_keeps_the_certificate_for_the_advertised_host_and_takes_the_crl() {
    let secured = Secured::start("").await;
    let folder = &secured.folder;
    let shop = secured.client("shop");
    shop.put("a", "1").await.unwrap();
    certify(folder, "db-2.example", Duration::from_hours(24));
    secured.node.prints("lacks 127.0.0.1").await;
    folder.says("cert revoke --ca out/ca clients/client-shop.pem", 0, "");
    fs::copy(folder.path("out/ca/crl.pem"), folder.path("out/node-1/crl.pem")).unwrap();
    eventually("the revoked client is cut off", async || shop.range(one("a")).await.err()).await;
    secured.admin().put("a", "2").await.unwrap();
}

#[test]
fn a_renewed_certificate_has_the_loopback_names_like_that_from_init() {
    let folder = Folder::new();
    folder.says("init --cluster prod --out out --node 1=db-1:7401 --etcd", 0, "");
    folder.says("cert etcd --ca out/ca --host db-1 --out new", 0, "");
    for dir in ["out/node-1", "new"] {
        let [cert, key] = ["pem", "key"].map(|ending| folder.path(&format!("{dir}/etcd.{ending}")));
        let identity = ServerIdentity::load(&folder.path("out/ca/ca.pem"), &cert, &key).unwrap();
        assert!(["db-1", "localhost", "127.0.0.1", "::1"].iter().all(|host| identity.names(host)), "{dir}");
    }
}

#[tokio::test]
async fn a_reload_warns_of_a_missing_host_and_an_expired_authority_as_the_check_does() {
    let Secured { node, address, folder } = Secured::start("").await;
    // Only a node whose certificate lacks its host takes another such certificate.
    drop(node);
    certify(&folder, "db-2.example", Duration::from_hours(24));
    let secured = Secured { node: folder.start("serve --config out/node-1/node.toml"), address, folder };
    secured.node.prints("lacks 127.0.0.1").await;
    let metrics = SocketAddr::new(secured.address.ip(), secured.address.port() + 2063);
    let own = secured.folder.path("out/node-1/etcd.pem");
    fs::write(own, ["by-expired.pem", "ca-expired.pem"].map(|name| fs::read(sample(name)).unwrap()).concat()).unwrap();
    secured.copy("node.key", "out/node-1/etcd.key");
    for warning in ["the authority of the certificate of `[etcd]` has expired", "lacks 127.0.0.1 as a subject"] {
        secured.node.prints(warning).await;
        secured.folder.says("serve --config out/node-1/node.toml --check", 0, warning);
    }
    let has = async |request: &str, words: &str| {
        let mut response = Http::send(metrics, request, "").await;
        while !response.line().await?.contains(words) {}
        Some(())
    };
    eventually("health tells", async || has("GET /health", "the authority of that port's certificate").await).await;
    assert!(has("GET /metrics", "raft_authority_expiry_timestamp_seconds 1609459200").await.is_some());
}

#[test]
fn an_authority_outlives_short_certificates_and_cert_says_if_it_does_not() {
    let folder = Folder::new();
    folder.says("init --cluster prod --out out --node 1=127.0.0.1:7400 --days 90", 0, "");
    assert!(!folder.says("cert etcd --ca out/ca --host db --days 1y --out long", 0, "").contains("warning"));
    folder.says("cert ca --cluster prod --days 90 --out ca", 0, "");
    for kind in ["node --id 1", "client --name app", "etcd --host db"] {
        folder.says(&format!("cert {kind} --ca ca --days 1y --out new"), 0, "the authority expires in 89 days");
    }
    fs::copy(sample("ca-expired.pem"), folder.path("ca/ca.pem")).unwrap();
    fs::copy(sample("ca.key"), folder.path("ca/ca.key")).unwrap();
    folder.says("cert etcd --ca ca --host db --out late", 1, "the authority has expired");
}

#[tokio::test]
async fn a_node_is_not_healthy_while_the_certificate_of_its_port_is_out_of_date() {
    let secured = Secured::start("").await;
    let metrics = SocketAddr::new(secured.address.ip(), secured.address.port() + 2063);
    let has_health = async |status: u16, words: &str| {
        let mut health = Http::send(metrics, "GET /health", "").await;
        (health.status == status && health.line().await?.contains(words)).then_some(())
    };
    certify(&secured.folder, "127.0.0.1", Duration::from_secs(15));
    secured.node.prints("the certificate of `[etcd]` expires soon").await;
    eventually("it tells", async || has_health(503, "no client can connect to its etcd port").await).await;
    assert_eq!(Http::send(metrics, "GET /livez", "").await.status, 200);
    certify(&secured.folder, "127.0.0.1", Duration::from_hours(24));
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
    secured.node.prints("has several common names").await;
}

#[test]
fn a_common_name_may_have_any_encoding_and_must_not_be_that_of_a_node() {
    let name = |value: DnValue| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, value);
        client_name(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der(), "prod", CommonName::Only)
    };
    let teletex = DnValue::TeletexString(TeletexString::try_from("a_b").unwrap());
    for value in ["a_b".into(), teletex, DnValue::BmpString(BmpString::try_from("a_b").unwrap())] {
        assert_eq!(name(value), Ok(Some("a_b".into())));
    }
    assert_eq!(name("".into()), Ok(None));
    assert_eq!(name("shop.client.prod.raft.internal".into()), Ok(Some("shop".into())));
    for other in ["shop.client.test.raft.internal", "node-1.prod.raft.internal"] {
        assert!(name(other.into()).is_err(), "{other}");
    }
}

#[test]
fn only_certificates_on_the_way_to_the_authority_limit_the_validity() {
    let folder = Folder::new();
    let end = |names: &[&str]| {
        let chain: Vec<u8> = names.iter().flat_map(|name| fs::read(sample(name)).unwrap()).collect();
        fs::write(folder.path("chain"), chain).unwrap();
        ServerIdentity::load(&sample("ca.pem"), &folder.path("chain"), &sample("node.key")).unwrap().valid_until()
    };
    assert!(end(&["by-intermediate.pem", "intermediate.pem"]) < end(&["by-intermediate.pem"]));
    assert_eq!(end(&["node.pem", "intermediate.pem"]), end(&["node.pem"]));
    assert_eq!(end(&["by-expired.pem", "ca-expired.pem"]), end(&["by-expired.pem"]));
}

#[tokio::test]
async fn a_password_will_do_if_the_certificate_is_optional() {
    let secured = Secured::start("client_cert_optional = true\n").await;
    secured.node.prints("authentication is off").await;
    let etcdctl = format!("etcdctl --endpoints https://{} --cacert out/client/ca.pem", secured.address);
    let says = |line: &str, code, text| secured.folder.says(&format!("{etcdctl} {line}"), code, text);
    eventually("the format is 4", async || {
        (secured.folder.run(&format!("{etcdctl} user add root:secret")).0 == Some(0)).then_some(())
    })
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
    secured.folder.says("cert ca --cluster prod --out other", 0, "");
    secured.folder.says("cert client --ca other --name admin --out other", 0, "");
    assert!(secured.api("out/ca", Some("other/client-admin")).put("a", "4").await.is_err());
}

#[tokio::test]
async fn with_access_set_a_client_without_a_certificate_is_refused() {
    let secured = Secured::start("client_cert_optional = true\n[access]\nreaders = [\"dashboard\"]\n").await;
    assert!(secured.api("out/ca", None).range(one("a")).await.is_err());
    secured.node.prints("it has no certificate").await;
}
