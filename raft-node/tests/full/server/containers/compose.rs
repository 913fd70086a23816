//! The Compose file, used as `docs/server/compose.md` says.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use testkit::etcd::Http;
use testkit::{Run as _, Shell, eventually, free_address};
use tokio::net::TcpStream;

use super::kubelet::{IMAGE, list, text};

const FILE: &str = include_str!("../../../../../xtask/dist/compose/compose.yaml");
const INIT: &str = "init --cluster prod --etcd --out prod --node 1=node-1:7401,2=node-2:7401,3=node-3:7401";
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
/// The ports of a node: for peers, for etcd's API and for metrics.
const PORTS: [&str; 3] = ["7401", "2379", "9464"];

/// A volume is a directory, and each port of each service is a port on loopback.
struct Project {
    shell: Shell,
    file: Value,
    addresses: BTreeMap<(&'static str, &'static str), SocketAddr>,
}

impl Project {
    fn new() -> Project {
        let addresses = NODES.iter().flat_map(|node| PORTS.map(|port| ((*node, port), free_address()))).collect();
        let project = Project { shell: Shell::new(), file: serde_saphyr::from_str(FILE).unwrap(), addresses };
        project.shell.run(INIT).assert_code(0);
        for (service, file) in NODES
            .map(|node| (node, format!("{node}/node.toml")))
            .into_iter()
            .chain([("admin", "client/client.toml".into())])
        {
            let file = project.shell.path("prod").join(file);
            fs::write(&file, project.on_loopback(service, &fs::read_to_string(&file).unwrap())).unwrap();
        }
        project
    }

    fn on_loopback(&self, own: &str, settings: &str) -> String {
        let mut settings = settings.to_owned();
        for ((service, port), address) in &self.addresses {
            settings = settings.replace(&format!("{service}:{port}"), &address.to_string());
            if *service == own {
                settings = settings.replace(&format!("0.0.0.0:{port}"), &address.to_string());
            }
        }
        assert!(!settings.contains("0.0.0.0"), "{settings}");
        settings
    }

    fn mounted(&self, service: &Value, path: &str) -> PathBuf {
        let within = |volume: &Value| {
            let mut parts = text(volume).split(':');
            let (source, target) = (parts.next()?, parts.next()?);
            assert!(source.starts_with("./") || self.file["volumes"].get(source).is_some(), "{source} is no volume");
            Some(self.shell.path(source).join(Path::new(path).strip_prefix(target).ok()?))
        };
        list(&service["volumes"]).iter().find_map(within).unwrap_or_else(|| panic!("{path} is in no volume"))
    }

    /// The process of a service. `arguments` replace its command, as in `docker compose run`.
    fn command(&self, name: &str, arguments: Option<&str>) -> Command {
        let service = &self.file["services"][name];
        assert_eq!(service["image"], IMAGE);
        let mut words: Vec<&str> = list(&service["entrypoint"]).iter().map(text).collect();
        words.extend(arguments.map_or_else(|| list(&service["command"]).iter().map(text).collect(), |line| vec![line]));
        assert_eq!(words[0], "raft-node", "the image has no shell");
        let mut command = self.shell.command(&words[1..].join(" "));
        for (variable, value) in service["environment"].as_object().unwrap() {
            match text(value) {
                path if path.starts_with('/') => command.env(variable, self.mounted(service, path)),
                value => command.env(variable, self.on_loopback(name, value)),
            };
        }
        command
    }
}

#[tokio::test]
async fn the_services_form_a_cluster_that_survives_a_restart() {
    let project = Project::new();
    let up = || NODES.map(|node| project.command(node, None).start());
    let admin = |line: &str| project.command("admin", Some(&format!("{line} --timeout 60s"))).run();

    let nodes = up();
    admin("status").assert_code(4);
    admin("new-cluster").assert_code(0);
    admin("put key value").assert_code(0);
    drop(nodes);

    let _nodes = up();
    assert_eq!(admin("get key").parts(), (0, "value", ""));
    for node in NODES {
        let metrics = project.addresses[&(node, "9464")];
        eventually("ready", async || Http::try_get(metrics, "/readyz").await.is_some_and(|it| it.status == 200)).await;
        for published in list(&project.file["services"][node]["ports"]).iter().map(text) {
            let (_, port) = published.strip_prefix("127.0.0.1:").unwrap().split_once(':').unwrap();
            eventually(published, async || TcpStream::connect(project.addresses[&(node, port)]).await).await;
        }
    }
    eventually("the default command", async || project.command("admin", None).run().says(0, "leader")).await;
}
