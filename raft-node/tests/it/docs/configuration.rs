//! docs/configuration.md against the program: each key there exists, each key that exists is there, and the
//! defaults are the right ones.

use std::ffi::OsString;
use std::path::Path;

use raft_node::client::ClientConfig;
use raft_node::config::flags::Variables;
use raft_node::config::{ClientFile, NodeConfig, Overrides};
use testkit::Site;

const PAGE: &str = include_str!("../../../../docs/configuration.md");

/// The files on the page: that of a node, and that of a client.
fn examples() -> [&'static str; 2] {
    let mut files = PAGE.split("```toml\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let both = [files.next().unwrap(), files.next().unwrap()];
    assert_eq!(files.next(), None, "which one is the node's?");
    both
}

fn node(text: &str) -> Result<NodeConfig, String> {
    NodeConfig::parse(Path::new("node.toml"), text, Overrides::default()).map_err(|error| error.to_string())
}

fn client(text: &str) -> Result<ClientFile, String> {
    ClientFile::parse(Path::new("client.toml"), text).map_err(|error| error.to_string())
}

#[test]
fn the_defaults_on_the_page_are_those_of_the_program() {
    let [file, _] = examples();
    let required = file.split("[raft]").next().unwrap();
    assert_ne!(required, file);
    assert_eq!(format!("{:?}", node(file).unwrap()), format!("{:?}", node(required).unwrap()));
    // Keys that are absent by default are commented out on the page. They must be valid as they stand there.
    let all = file.replace("\n# ", "\n");
    assert_ne!(all, file);
    node(&all).unwrap();
}

#[test]
fn every_size_and_time_takes_a_unit_and_every_value_quotes() {
    let file = examples()[0].replace("\n# ", "\n");
    let reworded = file.lines().map(|line| match line.split_once(" = ") {
        Some((key, value)) if !value.starts_with(['"', '[']) => {
            let unit = if key.ends_with("_ms") {
                "ms"
            } else if key.contains("bytes") {
                "B"
            } else {
                ""
            };
            format!("{key} = \"{value}{unit}\"")
        }
        _ => line.to_owned(),
    });
    let reworded = reworded.collect::<Vec<_>>().join("\n");
    assert_eq!(format!("{:?}", node(&reworded).unwrap()), format!("{:?}", node(&file).unwrap()));
}

#[test]
fn every_key_is_on_the_page() {
    let [file, client_file] = examples();
    let file = file.replace("\n# ", "\n");
    let sections = file.lines().filter(|line| line.starts_with('[') && *line != "[peers]");
    // The error about an unknown key names all keys that exist.
    let mut complaints: Vec<String> = sections
        .map(|section| node(&file.replace(section, &format!("{section}\nnonsense = 1"))).unwrap_err())
        .chain([node(&format!("nonsense = 1\n{file}")).unwrap_err()])
        .collect();
    complaints.push(client(&format!("nonsense = 1\n{client_file}")).unwrap_err());
    assert_eq!(complaints.len(), 12);
    for complaint in complaints {
        let (_, expected) = complaint.split_once("unknown field `nonsense`, expected ").expect(&complaint);
        let keys: Vec<&str> = expected.split('`').skip(1).step_by(2).collect();
        assert!(!keys.is_empty(), "{complaint}");
        for key in keys {
            let described = [format!("\n| `{key}` |"), format!("\n### `[{key}]`\n"), format!("\n| `[{key}]` |")];
            assert!(described.iter().any(|text| PAGE.contains(text)), "docs/configuration.md lacks `{key}`");
        }
    }
}

/// The variables that say what a file says, named as the page describes.
fn variables(prefix: &str, file: &toml::Table) -> Vec<(OsString, OsString)> {
    fn text(value: &toml::Value) -> String {
        match value {
            toml::Value::String(text) => text.clone(),
            toml::Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
            toml::Value::Table(nodes) => {
                nodes.iter().map(|(id, at)| format!("{id}={}", text(at))).collect::<Vec<_>>().join(",")
            }
            other => other.to_string(),
        }
    }
    let named = |(key, value): (&String, &toml::Value)| match value.as_table() {
        Some(section) if key == "node" => variables(prefix, section),
        Some(section) if key != "peers" && key != "nodes" => variables(&format!("{prefix}{key}_"), section),
        _ => vec![(format!("{prefix}{key}").to_uppercase().into(), text(value).into())],
    };
    file.iter().flat_map(named).collect()
}

#[test]
fn every_key_can_come_from_a_variable() {
    // A variable must name a file that exists.
    let [file, client_file] = examples().map(|file| {
        let lines = file.lines().map(|line| line.trim_start_matches("# "));
        let existing =
            |line: &str| line.split_once("pki/").map_or(line.to_owned(), |(key, _)| format!("{key}Cargo.toml\""));
        lines.map(existing).collect::<Vec<_>>().join("\n")
    });
    let set = Variables::of_node(variables("RAFT_NODE_", &file.parse().unwrap()));
    let config = NodeConfig::of_program(None, set, Overrides::default()).unwrap();
    assert_eq!(format!("{config:?}"), format!("{:?}", node(&file).unwrap()));
    let client_file = client_file.replace("[]", "[1, 3]");
    let set = Variables::of_client(variables("RAFT_CLIENT_", &client_file.parse().unwrap()));
    assert_eq!(
        format!("{:?}", ClientFile::of_program(None, set).unwrap()),
        format!("{:?}", client(&client_file).unwrap())
    );
}

#[test]
fn the_file_of_a_client_is_understood() {
    let [_, file] = examples();
    let with = client(file).unwrap();
    let reworded = client(&file.replace("5000", "\"5s\"").replace("[]", "[\"2\"]")).unwrap();
    assert_eq!((reworded.timeout, reworded.read_from), (with.timeout, [raft_core::NodeId(2)].into()));
    let tls = Site::new().client_tls("admin");
    assert_eq!(with.timeout, Some(ClientConfig::new(with.nodes, tls).timeout), "the default is another one");
}
