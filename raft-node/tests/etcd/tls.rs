//! Certificates and rights, in a cluster from `raft-node init --etcd`.

use std::fs;
use std::net::SocketAddr;

use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::{AlarmRequest, MoveLeaderRequest, RequestOp, TxnRequest};
use tonic::Code;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
use xtask_cluster::free_tcp_address;

use crate::client::{Api, assert_fails, one, put, watch_all};
use crate::cluster::{Folder, Running, eventually};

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
    assert!(reader.maintenance().alarm(AlarmRequest::default()).await.unwrap().get_ref().alarms.is_empty());
    for action in [1, 2] {
        denied(writer.maintenance().alarm(AlarmRequest { action, member_id: 1, alarm: 1 }).await.map(drop));
    }
    admin.maintenance().move_leader(MoveLeaderRequest { target_id: 1 }).await.unwrap();
    assert_eq!(admin.contents().await.0, 2);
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
