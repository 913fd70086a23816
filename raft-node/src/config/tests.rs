//! Files as editors and templates write them.

use std::fs;

use super::flags::{parse_listen_address, parse_peer_address};
use super::*;

const NODE: &str = r#"[node]
id = 1
cluster = "demo"
data_dir = "data"
listen = "127.0.0.1:7401"
[peers]
1 = "127.0.0.1:7401"
[tls]
ca = "ca.pem"
cert = "node.pem"
key = "node.key"
"#;

/// A folder in which a node's file is written and read.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Folder(tempfile::tempdir().unwrap())
    }

    fn join(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn load(&self, bytes: impl AsRef<[u8]>) -> Result<NodeConfig, String> {
        fs::write(self.join("node.toml"), bytes).unwrap();
        NodeConfig::load(&self.join("node.toml"), Overrides::default()).map_err(|error| error.to_string())
    }

    /// All settings that a file gives.
    fn settings(&self, bytes: impl AsRef<[u8]>) -> String {
        format!("{:?}", self.load(bytes).unwrap())
    }

    #[track_caller]
    fn refuses(&self, bytes: impl AsRef<[u8]>, expected: &str) -> String {
        let error = self.load(bytes).expect_err(expected);
        assert!(error.contains("node.toml: ") && error.contains(expected), "{expected}: {error}");
        assert!(!error.contains(char::is_control), "{error:?}");
        error
    }
}

/// The file with one more key, given as `section.key`.
fn with(key: &str, value: &str) -> String {
    let (section, key) = key.split_once('.').unwrap();
    format!("{NODE}[{section}]\n{key} = {value}\n")
}

#[test]
fn encodings_and_line_ends_make_no_difference() {
    let folder = Folder::new();
    let text = format!("# Zürich\n{}", NODE.replace("\"data\"", "\"données-東京\""));
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let forms: [Vec<u8>; 6] = [
        windows.clone().into(),
        text.replace('\n', "\r").into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        [b"# Z\xfcrich, in Latin-1\n", text.as_bytes()].concat(),
        text.replace("\"demo\"", "\" demo \"").replace("id = 1", "id = \"1\"").into(),
    ];
    assert_eq!(folder.load(&text).unwrap().data_dir, folder.join("données-東京"));
    for form in forms {
        assert_eq!(folder.settings(form), folder.settings(&text));
    }
    folder.refuses(NODE.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(), "with a byte order mark");
    let (before, after) = NODE.split_once("\"data").unwrap();
    folder.refuses(
        [before.as_bytes(), b"\"donn\xe9es", after.as_bytes()].concat(),
        "`node.data_dir` has characters that are not in UTF-8",
    );
}

#[test]
fn what_is_not_toml_is_explained() {
    let folder = Folder::new();
    for (line, expected) in [
        ("cluster = “demo”", "line 3, `node.cluster`, has typographic quotes"),
        ("cluster\u{a0}= \"demo\"", "line 3, `node.cluster`, has a no-break space (U+00A0)"),
        ("\u{feff}cluster = \"demo\"", "has an invisible character (U+FEFF)"),
        ("cluster = demo", "needs quotes"),
        ("cluster = 2024", "`node.cluster`: invalid type: integer `2024`, expected text in quotes"),
        ("cluster =", "has no value"),
        ("cluster = ${CLUSTER}", "a placeholder was not filled in"),
        ("cluster = {{ .Values.cluster }}", "a placeholder was not filled in"),
        ("cluster = \"$(CLUSTER)\"", "a placeholder was not filled in"),
        ("cluster = \"%CLUSTER%\"", "a placeholder was not filled in"),
        ("cluster: demo", "looks like YAML"),
        ("cluster = \"C:\\Users\"", "has a backslash"),
        ("cluster = \"demo", "line 3, `node.cluster`, is not TOML"),
        ("cluster = \"a\\u001b[2J\"", "`a\\u{1b}[2J`"),
        ("join = True", "`node.join`, must be true or false, in lower case"),
        ("id = 2", "`node.id`, repeats a key"),
        ("; cluster", "comments begin with `#`"),
        ("Cluster = \"demo\"", "did you mean `cluster`?"),
        ("data-dir = \"d\"", "did you mean `data_dir`?"),
        ("", "missing field `cluster` in `node`"),
    ] {
        folder.refuses(NODE.replace("cluster = \"demo\"", line), expected);
    }
    folder.refuses("{\"node\": {\"id\": 1}}", "line 1 looks like JSON");
    folder.refuses("node:\n  id: 1\n", "line 1 looks like YAML");
    folder.refuses(format!("```toml\n{NODE}```\n"), "code fence");
    folder.refuses("\n", "is empty");
    folder.refuses(b"\x30\x81\x87\x02\x01\x00\x30", "is not text");
    folder.refuses(with("access.readers", "\"shop\""), "expected a list in square brackets");
    for (path, expected) in [(folder.0.path(), "is a directory"), (Path::new("/dev/zero"), "more than 16 MiB")] {
        assert!(ClientFile::load(path).unwrap_err().to_string().contains(expected), "{expected}");
    }
}

#[test]
fn no_error_repeats_a_key() {
    let folder = Folder::new();
    let authority = raft_net::pki::CertificateAuthority::generate(raft_net::pki::DEFAULT_VALIDITY).unwrap();
    let pem = &authority.credentials().key_pem;
    let body: Vec<&str> = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let forms = [pem.clone(), pem.replace('\n', " "), pem.replace('\n', "\\n"), body.join("\n"), body.concat()];
    for key in forms {
        let mut files = vec![key.clone(), format!("{NODE}{key}")];
        for place in ["\"node.key\"", "\"demo\"", "\"data\"", "\"127.0.0.1:7401\""] {
            files.extend(["", "\"", "\"\"\""].map(|quote| NODE.replace(place, &format!("{quote}{key}{quote}"))));
        }
        for file in files {
            let error = folder.refuses(file, "(not shown)");
            assert!(!body.iter().any(|line| error.contains(line)), "{error}");
        }
    }
    let url = NODE.replace("1 = \"127", "1 = \"https://admin:hunter2@127");
    assert!(!folder.refuses(url, "without a URL's scheme").contains("hunter2"));
}

#[test]
fn values_in_other_forms_mean_the_same() {
    let folder = Folder::new();
    let cases: [(&str, &str, &[&str]); 15] = [
        (
            "snapshot.bytes",
            "33554432",
            &["'32MiB'", "'32 Mi'", "'32mib'", "'33554432'", "3.3554432e+07", "'33554432 B'"],
        ),
        ("snapshot.bytes", "32000000", &["'32 MB'", "'32mb'", "'0.032GB'", "'32_000kB'"]),
        ("snapshot.lag_bytes", "18446744073709551615", &["0xffff_ffff_ffff_ffff"]),
        ("snapshot.bytes", "1181116006", &["'1.1GiB'"]),
        ("snapshot.entries", "1000000", &["1e+06", "'1e+06'", "' 1000000 '", "1000000.0"]),
        ("snapshot.max_bytes_per_second", "5000000", &["'5MB'", "'5 MB/s'"]),
        ("raft.election_timeout_ms", "1500", &["'1.5s'", "'1500ms'", "'1s 500MS'", "1500.0", "'1500'"]),
        ("raft.max_write_stall_ms", "330000", &["'5m30s'", "'5.5 min'"]),
        ("raft.priority", "7", &["'7'", "7.0"]),
        ("raft.pre_vote", "false", &["'false'", "'False'", "'no'", "0"]),
        ("metrics.timings", "true", &["'TRUE'", "'on'"]),
        ("raft.thrift", "'never'", &["'Never'"]),
        ("storage.engine", "'rocksdb'", &["'RocksDB'", "' rocksdb'"]),
        ("log.format", "'json'", &["'JSON'"]),
        ("log.level", "'warn,raft_net=debug'", &["'WARNING, raft_net=debug,'"]),
    ];
    for (key, plain, forms) in cases {
        assert_ne!(folder.settings(with(key, plain)), folder.settings(NODE), "{key}");
        for form in forms {
            assert_eq!(folder.settings(with(key, form)), folder.settings(with(key, plain)), "{key} = {form}");
        }
    }
}

#[test]
fn values_that_are_ambiguous_or_do_not_fit_are_refused() {
    let folder = Folder::new();
    for (key, value, expected) in [
        ("snapshot.bytes", "32MiB", "is no plain number, so it needs quotes"),
        ("snapshot.bytes", "'32M'", "by 1000 in some tools and by 1024 in others"),
        ("snapshot.bytes", "'32Mb'", "bits or bytes"),
        ("snapshot.bytes", "'1,5GB'", "a whole number of bytes"),
        ("snapshot.bytes", "1.5", "a whole number of bytes"),
        ("snapshot.bytes", "'0.0001kB'", "a whole number of bytes"),
        ("snapshot.bytes", "'-1MB'", "a whole number of bytes"),
        ("snapshot.bytes", "'5s'", "a whole number of bytes"),
        ("snapshot.bytes", "'99999999TiB'", "too large"),
        ("snapshot.bytes", "99999999999999999999", "too large"),
        ("snapshot.bytes", "''", "is empty"),
        ("snapshot.bytes", "'${BYTES}'", "placeholder"),
        ("snapshot.entries", "500.000", "between thousands"),
        ("snapshot.entries", "nan", "a whole number"),
        ("raft.election_timeout_ms", "'1500us'", "a whole number of milliseconds"),
        ("raft.election_timeout_ms", "0.4", "a whole number of milliseconds"),
        ("raft.election_timeout_ms", "'5M'", "a whole number of milliseconds"),
        ("raft.election_timeout_ms", "'1h30m'", "is 5400000, but must be from 1 to 3600000"),
        ("raft.priority", "256", "at most 255"),
        ("raft.pre_vote", "'maybe'", "true or false"),
        ("storage.engine", "'rocks'", "did you mean `rocksdb`?"),
    ] {
        assert!(folder.refuses(with(key, value), expected).contains(key), "{key} = {value}");
    }
}

#[test]
fn addresses_that_the_resolver_takes_are_kept() {
    let names = ["raft-0.raft.svc.cluster.local.:7401", "compose_raft_1:7401", "Host:07401", "xn--bcher-kva.example:1"];
    let numbers = ["10.0.0.1:7401", "127.1:7401", "[::1]:7401", "::1:7401", "[fe80::1%2]:7401", "fe80::1%eth0:7401"];
    for address in names.into_iter().chain(numbers) {
        assert!(is_address(address), "{address}");
        assert_eq!(parse_peer_address(&format!(" {address}\r\n")).unwrap(), address);
    }
    assert_eq!(parse_peer_address("[fe80::1%eth0]:7401").unwrap(), "fe80::1%eth0:7401");
}

#[test]
fn addresses_at_which_nobody_is_reached_are_refused() {
    let folder = Folder::new();
    for (address, expected) in [
        ("https://host:7401", "without a URL's scheme"),
        ("host:7401/udp", "without a URL's scheme, user or path"),
        ("${POD_IP}:7401", "placeholder"),
        ("$HOST:7401", "placeholder"),
        ("<no value>:7401", "placeholder"),
        ("", "it is empty"),
        (":7401", "the host is missing"),
        ("raft-0..svc:7401", "a host name has"),
        ("host", "a colon and a port"),
        ("[::1]", "a colon and a port"),
        ("host:0", "port 0"),
        ("host:70000", "up to 65535"),
        ("host: 7401", "a blank"),
        ("a:1,b:2", "only one address"),
        ("2001:db8::1", "brackets"),
        ("[host]:7401", "brackets"),
        ("host:7401:7401", "one port"),
        ("192.168.001.010:7401", "leading zeros"),
        ("10.0.1:7401", "four numbers"),
        ("bücher.example:7401", "outside ASCII"),
        ("\\u001b[2Jhost:7401", "a control character"),
        ("0.0.0.0:7402", "where the others reach"),
        ("[::]:7402", "where the others reach"),
        ("[::ffff:127.0.0.1]:07401", "the address of node 1"),
    ] {
        let error = folder.refuses(NODE.replace("[tls]", &format!("2 = \"{address}\"\n[tls]")), expected);
        assert!(error.contains("`peers.2`"), "{error}");
    }
    assert!(!is_address("\x1b[2J:1") && !is_address(" host:1") && !is_address("http://host:1"));
}

#[test]
fn addresses_to_listen_at_are_read() {
    for (text, meant) in [
        (":7400", "0.0.0.0:7400"),
        ("*:7400", "0.0.0.0:7400"),
        ("localhost:7400 ", "127.0.0.1:7400"),
        ("[::]:0", "[::]:0"),
    ] {
        assert_eq!(parse_listen_address(text), Ok(meant.parse().unwrap()));
    }
    for (text, expected) in [("host:7400", "not looked up"), ("::1:7400", "brackets"), ("7400", "a colon and a port")] {
        assert!(parse_listen_address(text).unwrap_err().contains(expected), "{text}");
    }
}

#[test]
fn a_path_that_was_meant_otherwise_is_refused_unless_it_exists() {
    for (path, expected) in [
        ("~/raft", "only a shell expands `~`"),
        ("$HOME/raft", "placeholder"),
        ("raft/${ID}", "placeholder"),
        ("%S/raft", "placeholder"),
        ("%APPDATA%/raft", "placeholder"),
        ("raft ", "a blank"),
        ("raft\r", "a control character"),
        ("raft\\data", "Windows"),
        ("C:/raft", "Windows"),
        ("file:///raft", "URL"),
        ("\"raft\"", "quotes"),
    ] {
        let folder = Folder::new();
        let file = NODE.replace("\"data\"", &format!("{path:?}"));
        assert!(folder.refuses(&file, expected).contains("`node.data_dir`"));
        assert!(folder.refuses(NODE.replace("\"ca.pem\"", &format!("{path:?}")), expected).contains("`tls.ca`"));
        fs::create_dir_all(folder.join(path)).unwrap();
        assert_eq!(folder.load(&file).unwrap().data_dir, folder.join(path));
    }
    let folder = Folder::new();
    for path in ["raft/", "./my data (2)/~old", "../100%/c$", "."] {
        assert_eq!(folder.load(NODE.replace("\"data\"", &format!("{path:?}"))).unwrap().data_dir, folder.join(path));
    }
    let empty = NODE.replace("\"data\"", "\"\"");
    folder.refuses(&empty, "`node.data_dir` is empty");
    fs::create_dir(folder.join("kv")).unwrap();
    assert_eq!(folder.load(&empty).unwrap().data_dir, folder.0.path());
}

#[test]
fn what_a_flag_overrides_may_be_a_placeholder() {
    let text = NODE.replace("\"data\"", "\"${DIR}\"").replace("listen = \"127.0.0.1", "listen = \"${IP}");
    let overrides = Overrides { data_dir: Some("d".into()), listen: "[::]:1".parse().ok(), ..Overrides::default() };
    assert_eq!(NodeConfig::parse(Path::new("node.toml"), &text, overrides).unwrap().data_dir, Path::new("d"));
}

/// Kubernetes mounts each file of a `ConfigMap` as a link into a folder that it replaces at every update.
#[test]
fn paths_are_relative_to_a_link_and_not_to_its_target() {
    let folder = Folder::new();
    fs::create_dir(folder.join("..data")).unwrap();
    std::os::unix::fs::symlink("..data/node.toml", folder.join("node.toml")).unwrap();
    assert_eq!(folder.load(NODE).unwrap().data_dir, folder.join("data"));
}

/// Loads `file` with variables, which are given without `RAFT_NODE_`.
fn with_variables(file: Option<&Path>, variables: &[(&str, &str)]) -> Result<NodeConfig, String> {
    let environment = variables.iter().map(|(name, value)| (format!("RAFT_NODE_{name}").into(), value.into()));
    NodeConfig::of_program(file, Variables::of_node(environment), Overrides::default())
        .map_err(|error| error.to_string())
}

#[test]
fn variables_override_the_file() {
    let folder = Folder::new();
    folder.load(NODE).unwrap();
    let variables = [
        ("ID", "2"),
        ("PEERS", "2=b:1, 3=[::1]:1"),
        ("DATA_DIR", "here"),
        ("ACCESS_ADMINISTRATORS", "[]"),
        ("CLUSTER", ""),
        // From Kubernetes.
        ("SERVICE_HOST", "192.0.2.1"),
        ("1_SERVICE_PORT_RAFT", "7401"),
        ("PORT", "udp://192.0.2.1:7401"),
        ("METRICS_PORT_9464_TCP_PROTO", "tcp"),
    ];
    let config = with_variables(Some(&folder.join("node.toml")), &variables).unwrap();
    assert_eq!((config.id, &*config.cluster), (NodeId(2), "demo"));
    assert_eq!(config.peers, [(NodeId(2), "b:1".into()), (NodeId(3), "[::1]:1".into())].into());
    assert_eq!((config.data_dir, config.tls.ca), ("here".into(), folder.join("ca.pem")));
    assert_eq!(config.access.administrators, Some([].into()));
}

/// Scripts around 0.1.0 may set any such variable.
#[test]
fn an_unknown_variable_is_an_error_only_without_a_file() {
    let folder = Folder::new();
    folder.load(NODE).unwrap();
    for (name, value, expected) in [
        ("NODE_ID", "1", "did you mean RAFT_NODE_ID?"),
        ("LOG_LEVLE", "info", "did you mean RAFT_NODE_LOG_LEVEL?"),
        ("TLS", "secret", "no setting has this variable; there are RAFT_NODE_ID, "),
        ("", "secret", "no setting has this variable"),
        ("PASSWORD", "-----BEGIN secret", "no setting has this variable"),
    ] {
        assert_eq!(with_variables(Some(&folder.join("node.toml")), &[(name, value)]).unwrap().id, NodeId(1));
        let error = with_variables(None, &[(name, value)]).unwrap_err();
        assert!(error.starts_with(&format!("RAFT_NODE_{name}: ")) && error.contains(expected), "{expected}: {error}");
        assert!(!error.contains("secret"), "{error}");
    }
}

#[test]
fn an_error_names_its_variable() {
    let folder = Folder::new();
    folder.load(NODE).unwrap();
    for (name, value, expected) in [
        ("ID", "one", "is `one`, but must be a whole number"),
        ("ID", "0", "`node.id` must be at least 1"),
        ("LISTEN", "${HOST}:1", "placeholder"),
        ("LOG_FORMAT", "\x1b[2J", "unknown variant"),
        ("RAFT_PRIORITY", "256", "at most 255"),
        ("PEERS", "a:1", "a list like"),
        ("PEERS", "1=a:1,1=b:1", "a second time"),
        ("PEERS", "1=a", "`peers.1` is `a`"),
        ("ACCESS_READERS", "a,B C", "no client can have"),
        ("TLS_KEY", "-----BEGIN secret", "not shown"),
    ] {
        let error = with_variables(Some(&folder.join("node.toml")), &[(name, value)]).unwrap_err();
        assert!(error.starts_with(&format!("RAFT_NODE_{name}: ")) && error.contains(expected), "{expected}: {error}");
        assert!(!error.contains("secret") && !error.contains(char::is_control), "{error:?}");
    }
    let error = with_variables(None, &[("ID", "1")]).unwrap_err();
    assert_eq!(error, "the environment: missing field `cluster` in `node`: set RAFT_NODE_CLUSTER");
}
