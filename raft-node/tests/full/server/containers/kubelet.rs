//! Turns the pods of a manifest into commands, as a kubelet would turn them into containers.
//!
//! A volume becomes a directory. Each port of each pod becomes a port on loopback, and so does the pod's name in the
//! headless Service. A variable with a path or an address that the manifest does not provide fails the test.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use testkit::etcd::Http;
use testkit::{Shell, free_address};

pub(super) const IMAGE: &str = concat!("raft-node:", env!("CARGO_PKG_VERSION"));
const NAMESPACE: &str = "storage";

pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[track_caller]
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no string"))
}

fn named<'a>(items: &'a Value, name: &Value) -> Option<&'a Value> {
    list(items).iter().find(|item| item["name"] == *name)
}

pub(super) struct Kubelet {
    pub(super) shell: Shell,
    set: Value,
    /// By the pod's ordinal and the container's port.
    addresses: BTreeMap<(u64, u64), SocketAddr>,
}

impl Kubelet {
    pub(super) fn new(stateful_set: Value) -> Kubelet {
        let mut kubelet = Kubelet { shell: Shell::new(), set: stateful_set, addresses: BTreeMap::new() };
        let ports = list(&kubelet.container()["ports"]).iter().map(|port| port["containerPort"].as_u64().unwrap());
        let ports: Vec<u64> = ports.collect();
        for ordinal in kubelet.ordinals() {
            kubelet.addresses.extend(ports.iter().map(|port| ((ordinal, *port), free_address())));
        }
        kubelet
    }

    pub(super) fn ordinals(&self) -> Vec<u64> {
        let first = self.set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
        (first..first + self.set["spec"]["replicas"].as_u64().unwrap()).collect()
    }

    fn container(&self) -> &Value {
        &self.set["spec"]["template"]["spec"]["containers"][0]
    }

    fn pod_name(&self, ordinal: u64) -> String {
        format!("{}-{ordinal}", text(&self.set["metadata"]["name"]))
    }

    /// `kubectl create secret generic`, with `--from-file` for each of the files and directories in `sources`.
    pub(super) fn create_secret(&self, name: &str, sources: &[&str]) {
        let secret = self.shell.path("secrets").join(name);
        fs::create_dir_all(secret.join("..data")).unwrap();
        for source in sources.iter().map(|source| self.shell.path(source)) {
            let files: Vec<PathBuf> = match fs::read_dir(&source) {
                Ok(entries) => entries.map(|entry| entry.unwrap().path()).collect(),
                Err(_) => vec![source],
            };
            for file in files {
                let name = file.file_name().unwrap();
                assert_ne!(name, "ca.key");
                // A mounted Secret consists of such links.
                let target = Path::new("..data").join(name);
                fs::copy(&file, secret.join(&target)).unwrap();
                symlink(target, secret.join(name)).unwrap();
            }
        }
    }

    /// Deletes a claim and its volume. The next pod gets an empty one.
    pub(super) fn delete_claim(&self, name: &str) {
        fs::remove_dir_all(self.shell.path("claims").join(name)).unwrap();
    }

    /// The main process of a pod of the `StatefulSet`.
    pub(super) fn pod(&self, ordinal: u64) -> Command {
        self.command(&self.set["spec"]["template"]["spec"], Some(ordinal), None)
    }

    /// `kubectl exec POD -- raft-node LINE`.
    pub(super) fn exec(&self, ordinal: u64, line: &str) -> Command {
        self.command(&self.set["spec"]["template"]["spec"], Some(ordinal), Some(line))
    }

    /// The main process of a pod that does not belong to the `StatefulSet`.
    pub(super) fn other_pod(&self, spec: &Value) -> Command {
        self.command(spec, None, None)
    }

    /// The address of a pod's port, by the port's name.
    pub(super) fn port(&self, ordinal: u64, name: &Value) -> SocketAddr {
        let port = named(&self.container()["ports"], name).expect("the port is declared");
        self.addresses[&(ordinal, port["containerPort"].as_u64().unwrap())]
    }

    /// Runs a probe such as `livenessProbe` once.
    pub(super) async fn passes(&self, ordinal: u64, probe: &str) -> bool {
        let request = &self.container()[probe]["httpGet"];
        let response = Http::try_get(self.port(ordinal, &request["port"]), text(&request["path"])).await;
        response.is_some_and(|response| (200..400).contains(&response.status))
    }

    fn command(&self, spec: &Value, ordinal: Option<u64>, line: Option<&str>) -> Command {
        let container = &spec["containers"][0];
        assert_eq!(container["image"], IMAGE);
        let words: Vec<&str> = list(&container["command"]).iter().chain(list(&container["args"])).map(text).collect();
        assert_eq!(words[0], "raft-node", "the image has no shell");
        let mut command = self.shell.command(line.unwrap_or(&words[1..].join(" ")));
        for (name, value) in self.variables(container, ordinal) {
            if value.starts_with('/') {
                command.env(name, self.mounted(spec, ordinal, &value));
            } else {
                command.env(name, self.on_loopback(ordinal, &value));
            }
        }
        command
    }

    /// `$(NAME)` stands for a variable that is defined further up.
    fn variables<'a>(&self, container: &'a Value, ordinal: Option<u64>) -> Vec<(&'a str, String)> {
        let mut variables: Vec<(&str, String)> = Vec::new();
        for variable in list(&container["env"]) {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.namespace") => NAMESPACE.to_owned(),
                Some("metadata.name") => self.pod_name(ordinal.unwrap()),
                Some("metadata.labels['apps.kubernetes.io/pod-index']") => ordinal.unwrap().to_string(),
                Some(other) => panic!("unknown field {other}"),
                None => variables.iter().fold(text(&variable["value"]).to_owned(), |value, (name, known)| {
                    value.replace(&format!("$({name})"), known)
                }),
            };
            variables.push((text(&variable["name"]), value));
        }
        variables
    }

    fn on_loopback(&self, own: Option<u64>, value: &str) -> String {
        let service = text(&self.set["spec"]["serviceName"]);
        let mut value = value.to_owned();
        for (&(ordinal, port), address) in &self.addresses {
            let name = format!("{}.{service}.{NAMESPACE}.svc:{port}", self.pod_name(ordinal));
            value = value.replace(&name, &address.to_string());
            if value == format!("0.0.0.0:{port}") && own.is_none_or(|own| own == ordinal) {
                return own.map_or_else(free_address, |_| *address).to_string();
            }
        }
        assert_eq!(value.matches(':').count(), value.matches("127.0.0.1:").count(), "no pod has an address in {value}");
        value
    }

    fn mounted(&self, spec: &Value, ordinal: Option<u64>, path: &str) -> PathBuf {
        let mounts = list(&spec["containers"][0]["volumeMounts"]);
        let within = |mount: &Value| {
            Some((mount["name"].clone(), Path::new(path).strip_prefix(text(&mount["mountPath"])).ok()?))
        };
        let (name, rest) = mounts.iter().find_map(within).unwrap_or_else(|| panic!("{path} is in no volume"));
        let claim = match named(&spec["volumes"], &name) {
            Some(Value::Object(volume)) if volume.contains_key("secret") => {
                let file = self.shell.path("secrets").join(text(&volume["secret"]["secretName"])).join(rest);
                let mode = volume["secret"]["defaultMode"].as_u64().unwrap() as u32;
                // The files belong to root, so the node reads them by way of the pod's group.
                assert!(mode == 0o440 && spec["securityContext"]["fsGroup"].is_u64());
                fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
                return file;
            }
            Some(volume) => text(&volume["persistentVolumeClaim"]["claimName"]).to_owned(),
            None => {
                assert_eq!(self.set["spec"]["volumeClaimTemplates"][0]["metadata"]["name"], name);
                format!("{}-{}", text(&name), self.pod_name(ordinal.unwrap()))
            }
        };
        let volume = self.shell.path("claims").join(claim);
        fs::create_dir_all(volume.join("lost+found")).unwrap();
        volume.join(rest)
    }
}
