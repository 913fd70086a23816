//! The manifests for Kubernetes, used as `docs/server/kubernetes.md` says.

use std::collections::BTreeMap;
use std::process::Command;

use serde_json::{Value, json};
use testkit::{Exited, Process, Run as _, eventually};
use tokio::net::TcpStream;
use xtask_cluster::Signal;

use super::kubelet::{Kubelet, list};

const CLUSTER: &str = include_str!("../../../../../xtask/dist/kubernetes/cluster.yaml");
const BOOTSTRAP: &str = include_str!("../../../../../xtask/dist/kubernetes/jobs/bootstrap.yaml");
const OFFLINE: &str = include_str!("../../../../../xtask/dist/kubernetes/jobs/offline.yaml");

fn object(manifest: &str, kind: &str, name: &str) -> Value {
    let objects: Vec<Value> = serde_saphyr::from_multiple(manifest).unwrap();
    objects.into_iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == name).unwrap()
}

struct Deployment {
    pods: BTreeMap<u64, Process>,
    kubelet: Kubelet,
}

impl Deployment {
    /// Makes the Secrets, and starts no pod.
    fn new() -> Deployment {
        let kubelet = Kubelet::new(object(CLUSTER, "StatefulSet", "raft-node"));
        for line in [
            "cert ca --cluster prod --out ca",
            "cert node --ca ca --id 1 --out nodes",
            "cert node --ca ca --id 2 --out nodes",
            "cert node --ca ca --id 3 --out nodes",
            "cert etcd --ca ca --host raft-node.storage.svc,*.raft-node-peers.storage.svc --out nodes",
            "cert client --ca ca --name admin --out admin",
        ] {
            kubelet.shell.run(line).assert_code(0);
        }
        kubelet.create_secret("raft-node-tls", &["nodes", "ca/ca.pem", "ca/crl.pem"]);
        kubelet.create_secret("raft-node-admin", &["admin", "ca/ca.pem"]);
        Deployment { pods: BTreeMap::new(), kubelet }
    }

    /// A cluster with one key.
    async fn bootstrapped() -> Deployment {
        let mut deployment = Deployment::new();
        deployment.start(&[1, 2, 3]).await;
        deployment.bootstrap_job().run().assert_code(0);
        deployment.exec(1, "put key value").assert_code(0);
        deployment
    }

    fn bootstrap_job(&self) -> Command {
        self.kubelet.other_pod(&object(BOOTSTRAP, "Job", "raft-node-bootstrap")["spec"]["template"]["spec"])
    }

    fn offline_pod(&self, arguments: &str) -> Command {
        let mut pod = object(OFFLINE, "Pod", "raft-node-offline");
        pod["spec"]["containers"][0]["args"] = arguments.split(' ').collect();
        self.kubelet.other_pod(&pod["spec"])
    }

    async fn start(&mut self, ordinals: &[u64]) {
        self.pods.extend(ordinals.iter().map(|ordinal| (*ordinal, self.kubelet.pod(*ordinal).start())));
        for ordinal in ordinals {
            eventually("the startup probe", async || self.kubelet.passes(*ordinal, "startupProbe").await).await;
        }
    }

    async fn delete(&mut self, ordinals: &[u64]) {
        for ordinal in ordinals {
            let mut pod = self.pods.remove(ordinal).unwrap();
            pod.signal(Signal::TERM);
            assert_eq!(pod.exit_code().await, 0);
        }
    }

    fn delete_claims(&self, ordinals: &[u64]) {
        for ordinal in ordinals {
            self.kubelet.delete_claim(&format!("data-raft-node-{ordinal}"));
        }
    }

    fn exec(&self, ordinal: u64, line: &str) -> Exited {
        self.kubelet.exec(ordinal, &format!("{line} --timeout 60s")).run()
    }

    async fn become_ready(&self, ordinals: &[u64]) {
        for ordinal in ordinals {
            eventually("the readiness probe", async || self.kubelet.passes(*ordinal, "readinessProbe").await).await;
            assert!(self.kubelet.passes(*ordinal, "livenessProbe").await);
        }
    }

    /// Kubernetes would neither restart these pods nor send clients to them.
    async fn assert_alive_but_not_ready(&self, ordinals: &[u64]) {
        for ordinal in ordinals {
            assert!(self.kubelet.passes(*ordinal, "livenessProbe").await);
            assert!(!self.kubelet.passes(*ordinal, "readinessProbe").await);
        }
    }

    /// What a node says of itself. All pods must run.
    fn status_of(&self, id: u64) -> Value {
        list(&self.exec(id, "status --json").json()["nodes"]).iter().find(|node| node["node"] == id).unwrap().clone()
    }

    async fn assert_whole(&self) {
        self.become_ready(&[1, 2, 3]).await;
        assert_eq!(self.exec(3, "get key").parts(), (0, "value", ""));
        let members = &self.status_of(1)["members"];
        assert_eq!(["1", "2", "3"].map(|id| &members[id]["role"]), ["voter"; 3]);
    }
}

#[test]
fn pods_start_together_find_each_other_before_they_are_ready_and_stop_one_at_a_time() {
    let set = &object(CLUSTER, "StatefulSet", "raft-node")["spec"];
    let peers = &object(CLUSTER, "Service", set["serviceName"].as_str().unwrap())["spec"];
    let clients = &object(CLUSTER, "Service", "raft-node")["spec"];
    let budget = &object(CLUSTER, "PodDisruptionBudget", "raft-node")["spec"];
    assert_eq!(set["podManagementPolicy"], "Parallel");
    assert_eq!(set["updateStrategy"]["type"], "OnDelete");
    assert_eq!((&peers["clusterIP"], &peers["publishNotReadyAddresses"]), (&json!("None"), &json!(true)));
    assert_eq!(clients.get("publishNotReadyAddresses"), None);
    assert_eq!(budget["maxUnavailable"], 1);

    let labels = &set["template"]["metadata"]["labels"];
    assert_eq!([&peers["selector"], &clients["selector"], &budget["selector"]["matchLabels"]], [labels; 3]);
    assert_ne!(&object(BOOTSTRAP, "Job", "raft-node-bootstrap")["spec"]["template"]["metadata"]["labels"], labels);
    assert_ne!(&object(OFFLINE, "Pod", "raft-node-offline")["metadata"]["labels"], labels);
}

#[tokio::test]
async fn the_first_start_a_rolling_restart_and_a_lost_volume() {
    let mut cluster = Deployment::new();
    assert_eq!(cluster.kubelet.ordinals(), [1, 2, 3]);

    // The Job may run before the last pod does.
    cluster.start(&[1, 2]).await;
    let mut job = cluster.bootstrap_job().start();
    cluster.assert_alive_but_not_ready(&[1, 2]).await;
    assert_eq!(job.exited(), None);
    cluster.start(&[3]).await;
    assert_eq!(job.exit_code().await, 0);
    cluster.exec(1, "put key value").assert_code(0);
    cluster.assert_whole().await;
    let client_port =
        cluster.kubelet.port(1, &object(CLUSTER, "Service", "raft-node")["spec"]["ports"][0]["targetPort"]);
    eventually("the Service's port", async || TcpStream::connect(client_port).await).await;

    // As in the manual, only `--can-stop` is waited for. Writes succeed while each pod is away.
    for id in [1, 2, 3] {
        cluster.exec(id, &format!("status --can-stop {id} --wait 2m")).assert_code(0);
        cluster.delete(&[id]).await;
        cluster.exec(id % 3 + 1, &format!("put without {id}")).assert_code(0);
        cluster.start(&[id]).await;
    }
    cluster.assert_whole().await;

    let former = cluster.status_of(2)["identity"].clone();
    cluster.delete(&[2]).await;
    cluster.delete_claims(&[2]);
    cluster.start(&[2]).await;
    cluster.assert_alive_but_not_ready(&[2]).await;
    cluster.bootstrap_job().run().assert_code(7);
    cluster.exec(1, "status --can-stop 1").assert_code(1);

    // The empty node gives node 1 no majority.
    cluster.delete(&[3]).await;
    let write = cluster.kubelet.exec(1, "put key other --timeout 3s").run();
    assert_eq!(write.code, 4, "{write:?}");
    cluster.assert_alive_but_not_ready(&[1, 2]).await;
    cluster.start(&[3]).await;
    cluster.become_ready(&[1, 3]).await;
    assert_eq!(cluster.status_of(2)["last_index"], 0);

    cluster.exec(1, "member replace 2").assert_code(0);
    cluster.assert_whole().await;
    assert_ne!(cluster.status_of(2)["identity"], former);
}

#[tokio::test]
async fn the_offline_pod_recovers_from_quorum_loss_and_restores_a_backup() {
    let mut cluster = Deployment::bootstrapped().await;
    cluster.become_ready(&[1, 2, 3]).await;
    let backup = cluster.kubelet.exec(1, "backup --timeout 60s -").output().unwrap();
    assert!(backup.status.success(), "{}", String::from_utf8_lossy(&backup.stderr));
    let add_the_others = async |cluster: &mut Deployment| {
        cluster.start(&[1, 2, 3]).await;
        cluster.become_ready(&[1]).await;
        cluster.assert_alive_but_not_ready(&[2, 3]).await;
        for id in [2, 3] {
            cluster.exec(1, &format!("member replace {id}")).assert_code(0);
        }
        cluster.assert_whole().await;
    };

    cluster.delete(&[1, 2, 3]).await;
    cluster.delete_claims(&[2, 3]);
    cluster.kubelet.other_pod(&object(OFFLINE, "Pod", "raft-node-offline")["spec"]).run().assert_code(6);
    cluster.offline_pod("recover --force --assume-lost").run().assert_code(0);
    add_the_others(&mut cluster).await;

    cluster.delete(&[1, 2, 3]).await;
    cluster.delete_claims(&[1, 2, 3]);
    // Pods that have all lost their volumes do not bootstrap.
    cluster.start(&[1, 2, 3]).await;
    cluster.exec(1, "status").assert_code(4);
    cluster.assert_alive_but_not_ready(&[1, 2, 3]).await;
    cluster.delete(&[1, 2, 3]).await;
    // The claim exists only once its pod has run, so the offline pod finds the files of a node that has waited.
    cluster.offline_pod("restore --assume-lost -").run_with_input(&backup.stdout).assert_code(0);
    add_the_others(&mut cluster).await;
}
