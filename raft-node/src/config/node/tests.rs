use super::*;

const GOOD: &str = r#"
        [node]
        id = 1
        cluster = "demo"
        data_dir = "data"
        listen = "127.0.0.1:7401"
        [peers]
        1 = "127.0.0.1:7401"
        2 = "host-2:7402"
        [tls]
        ca = "ca.pem"
        cert = "/certs/node-1.pem"
        key = "node-1.key"
    "#;

fn parse(text: &str) -> Result<NodeConfig, String> {
    NodeConfig::parse(Path::new("/etc/raft/node.toml"), text, Overrides::default()).map_err(|e| e.to_string())
}

/// The error that `replacement` in place of `original` brings.
fn complaint(original: &str, replacement: &str) -> String {
    assert!(GOOD.contains(original));
    parse(&GOOD.replace(original, replacement)).unwrap_err()
}

#[test]
fn a_good_file_is_understood() {
    let config = parse(GOOD).unwrap();
    assert_eq!((config.id, config.cluster.as_str(), config.peers.len()), (NodeId(1), "demo", 2));
    assert_eq!(config.data_dir, Path::new("/etc/raft/data"));
    assert_eq!(config.tls.ca, Path::new("/etc/raft/ca.pem"));
    assert_eq!(config.tls.cert, Path::new("/certs/node-1.pem"));
    assert_eq!(config.log, LogSettings { level: "info".into(), format: LogFormat::Text });
    assert_eq!(config.raft.election_timeout, Duration::from_millis(400));
    assert!(config.raft.pre_vote && config.raft.check_quorum);
    assert_eq!(config.raft.write_stall_limit(), Duration::from_millis(800));
}

#[test]
fn a_stalled_disk_is_waited_for_as_long_as_the_election_timeout_says_unless_the_file_does() {
    let with = |more: &str| parse(&format!("{GOOD}[raft]\nelection_timeout_ms = 1500\n{more}"));
    let limit = |more: &str| with(more).unwrap().raft.write_stall_limit();
    assert_eq!(limit(""), Duration::from_secs(3));
    assert_eq!(limit("max_write_stall_ms = 5000"), Duration::from_secs(5));
    assert!(with("max_write_stall_ms = 0").is_err());
}

/// No certificate can have such a name, so the client that is meant would be allowed to write.
#[test]
fn a_name_that_no_client_can_have_is_refused() {
    for key in ["readers", "administrators"] {
        let with = |name: &str| parse(&format!("{GOOD}[access]\n{key} = ['{name}']"));
        assert!(with("dashboard").is_ok());
        for name in ["Dashboard", "dashboard.client.demo.raft.internal", ""] {
            let error = with(name).unwrap_err();
            assert!(error.contains(&format!("`access.{key}`")), "{error}");
        }
    }
}

#[test]
fn only_another_authority_at_the_etcd_port_allows_other_names() {
    let dir = tempfile::tempdir().unwrap();
    let authority = || raft_net::pki::CertificateAuthority::generate(Duration::from_hours(1)).unwrap();
    let [own, other] = [authority(), authority()].map(|ca| ca.credentials().cert_pem.clone());
    for (name, text) in [("own", own.clone()), ("copy", format!("# A copy\n{own}")), ("both", own + &other)] {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let warnings = |ca: &str, name: &str| {
        let text = format!(
            "[node]\nid = 1\ncluster = 'demo'\ndata_dir = 'data'\nlisten = '127.0.0.1:1'\njoin = true\n\
             [tls]\nca = 'own'\ncert = 'cert'\nkey = 'key'\n[access]\nreaders = ['{name}']\n\
             [etcd]\nlisten = '127.0.0.1:2'\nca = '{ca}'\ncert = 'cert'\nkey = 'key'\n"
        );
        let config = NodeConfig::parse(&dir.path().join("node.toml"), &text, Overrides::default());
        config.ok().map(|config| config.access_warnings().len())
    };
    for (ca, misspelt) in [("own", None), ("copy", None), ("both", Some(1))] {
        let found = ["dash", "Dash", "dash.client.demo.raft.internal"].map(|name| warnings(ca, name));
        assert_eq!(found, [Some(0), misspelt, None], "{ca}");
    }
}

#[test]
fn the_interval_of_progress_notifications_has_bounds() {
    let interval = |line: &str| {
        let config = parse(&format!("{GOOD}[etcd]\nlisten = '127.0.0.1:2379'\ninsecure = true\n{line}"));
        config.map(|config| config.etcd.unwrap().progress_interval)
    };
    assert_eq!(interval(""), Ok(Duration::from_secs(5)));
    assert_eq!(interval("progress_interval_ms = '10m'"), Ok(Duration::from_mins(10)));
    for wrong in ["5", "'25h'"] {
        let error = interval(&format!("progress_interval_ms = {wrong}")).unwrap_err();
        assert!(error.contains("`etcd.progress_interval_ms`"), "{error}");
    }
}

#[test]
fn who_lets_more_be_on_its_way_gets_windows_for_it() {
    let window = |more: &str| parse(&format!("{GOOD}[raft]\n{more}")).unwrap().net_limits().stream_receive_window;
    assert_eq!(window("max_inflight_bytes = 500_000"), raft_net::Limits::default().stream_receive_window);
    assert_eq!(window("max_inflight_bytes = 20_000_000"), 20_000_000);
}

#[test]
fn congestion_control_is_cubic_unless_the_file_says_bbr() {
    let with =
        |line: &str| parse(&GOOD.replace("[peers]", &format!("{line}\n[peers]"))).map(|it| it.congestion_control);
    assert_eq!(with(""), Ok(CongestionControl::Cubic));
    assert_eq!(with("congestion_control = \"bbr\""), Ok(CongestionControl::Bbr));
    assert!(with("congestion_control = \"reno\"").unwrap_err().contains("`bbr`"));
}

#[test]
fn elections_are_early_unless_thrift_is_never() {
    let is_early = |more: &str| parse(&format!("{GOOD}[raft]\n{more}")).map(|config| config.raft.early_election);
    for more in ["", "thrift = \"auto\"", "thrift = \"always\"\nthrift_patience_ms = 7"] {
        assert_eq!(is_early(more), Ok(true), "{more}");
    }
    assert_eq!(is_early("thrift = \"never\""), Ok(false));
    assert!(is_early("thrift = \"yes\"").unwrap_err().contains("`auto`, `always`, `never`"));
}

#[test]
fn every_section_is_heeded() {
    let more = "
        [raft]\nelection_timeout_ms = 1000\nheartbeat_interval_ms = 200\npre_vote = false\ncheck_quorum = false
        no_op_on_election = false\npriority = 7\nmax_promotion_lag = 5\nmax_append_bytes = 1001\nmax_inflight_appends = 2
        max_inflight_bytes = 1003\nmax_uncommitted_bytes = 9000001\nmax_unapplied_bytes = 9000002\nmax_cached_bytes = 9000003
        catch_up_bytes_per_second = 9000004
        [limits]\nmax_value_bytes = 5\nmax_requests_per_client = 7
        [snapshot]\nentries = 0\nbytes = 1000\nkeep_entries = 10\nlag_bytes = 7\nhold_bytes = 8\nmax_bytes_per_second = 9
        [storage]\ndirect_io = false\nwrite_buffer_bytes = 50_000_000\nblock_cache_bytes = 11\nvalue_cache_bytes = 12
        [metrics]\nlisten = \"127.0.0.1:9464\"\ntimings = true
        [log]\nlevel = \"debug\"\nformat = \"json\"";
    let config = parse(&format!("{GOOD}{more}")).unwrap();
    assert_eq!(config.raft.election_timeout, Duration::from_secs(1));
    assert_eq!(config.raft.heartbeat_interval, Duration::from_millis(200));
    assert!(!config.raft.pre_vote && !config.raft.check_quorum && !config.raft.no_op_on_election);
    let raft_core::Config { priority, max_promotion_lag, max_append_bytes, max_inflight_appends, .. } = config.raft;
    assert_eq!((priority, max_promotion_lag, max_append_bytes, max_inflight_appends), (7, 5, 1001, 2));
    assert_eq!((config.raft.max_inflight_bytes, config.raft.max_uncommitted_bytes), (1003, 9_000_001));
    assert_eq!((config.raft.max_unapplied_bytes, config.raft.max_cached_bytes), (9_000_002, 9_000_003));
    assert_eq!(config.raft.catch_up_bytes_per_second, 9_000_004);
    assert_eq!((config.limits.max_value_bytes, config.limits.service.in_flight), (5, 7));
    let keep_bytes = SnapshotPolicy::default().keep_bytes;
    assert_eq!(config.snapshot_bytes_per_second, 9);
    assert_eq!((config.timings, config.metrics_listen), (true, Some("127.0.0.1:9464".parse().unwrap())));
    assert!(complaint("[peers]", "[metrics]\nlisten = \"9464\"\n[peers]").contains("`metrics.listen` is `9464`"));
    assert_eq!(
        config.snapshot,
        SnapshotPolicy { entries: 0, bytes: 1000, keep_entries: 10, keep_bytes, lag_bytes: 7, hold_bytes: 8 }
    );
    assert_eq!(config.log, LogSettings { level: "debug".into(), format: LogFormat::Json });
    assert!(!config.direct_io && parse(GOOD).unwrap().direct_io);
    assert_eq!((config.kv.write_buffer_bytes, config.kv.block_cache_bytes), (50_000_000, 11));
    assert_eq!((config.kv.value_cache_bytes, config.kv.max_replay_bytes), (12, 100_000_000));
}

#[test]
fn the_command_line_wins() {
    let overrides = Overrides {
        join: true,
        data_dir: Some("elsewhere".into()),
        listen: Some("[::1]:9".parse().unwrap()),
        log_level: Some("trace".into()),
        log_format: Some(LogFormat::Json),
        engine: Some(EngineName::Journal),
    };
    let config = NodeConfig::parse(Path::new("x.toml"), GOOD, overrides).unwrap();
    assert_eq!((config.data_dir.to_str(), config.listen.port()), (Some("elsewhere"), 9));
    assert_eq!(config.log, LogSettings { level: "trace".into(), format: LogFormat::Json });
    assert_eq!(config.engine, Some(Engine::Journal));
    let engine = |name: &str| parse(&format!("{GOOD}\n[storage]\nengine = \"{name}\"\n")).map(|config| config.engine);
    assert_eq!(parse(GOOD).unwrap().engine, None);
    assert_eq!(engine("rocksdb"), Ok(Some(Engine::RocksDb)));
    assert!(engine("leveldb").unwrap_err().contains("expected `rocksdb` or `journal`"));
}

#[test]
fn complaints_name_the_key_and_the_fix() {
    for (original, replacement, expected) in [
        ("id = 1", "id = 0", "`node.id` must be at least 1"),
        ("cluster = \"demo\"", "cluster = \"De mo\"", "`node.cluster` cannot be used: cluster name `De mo` must be"),
        ("listen = \"127.0.0.1:7401\"", "listen = \"here\"", "`node.listen` is `here`, but must be an IP address"),
        ("2 = \"host-2:7402\"", "2 = \"host-2\"", "`peers.2` is `host-2`, but must be an address like"),
        ("2 = \"host-2:7402\"", "2 = \":7402\"", "`peers.2` is `:7402`"),
        ("2 = \"host-2:7402\"", "2 = \"host-2:0\"", "`peers.2` is `host-2:0`"),
        ("2 = \"host-2:7402\"", "two = \"host-2:7402\"", "`peers.two` must be a node id"),
        ("2 = \"host-2:7402\"", "01 = \"host-2:7402\"", "names node 1 a second time"),
        ("[peers]\n        1 =", "join = false\n[peers]\n3 =", "`peers` must also name this node: add 1 ="),
        ("data_dir", "datadir", "unknown field `datadir`, expected one of"),
        ("[peers]", "[[peers]]", "peers"),
        ("key = \"node-1.key\"", "", "missing field `key`"),
    ] {
        let error = complaint(original, replacement);
        assert!(error.starts_with("/etc/raft/node.toml: "), "{error}");
        assert!(error.contains(expected), "{replacement}: {error}");
    }
}

#[test]
fn a_node_that_joins_need_not_say_where_it_is_reached() {
    let others = GOOD.replace("        1 = \"127.0.0.1:7401\"", "        3 = \"127.0.0.1:7401\"");
    assert_ne!(others, GOOD);
    let config = parse(&others.replace("[peers]", "join = true\n[peers]")).unwrap();
    assert!(config.join && !config.peers.contains_key(&NodeId(1)));
    let (start, end) = (GOOD.find("[peers]").unwrap(), GOOD.find("[tls]").unwrap());
    let nobody = [&GOOD[..start], "MORE", &GOOD[end..]].concat();
    assert!(parse(&nobody.replace("MORE", "join = true\n")).unwrap().peers.is_empty(), "nor who the others are");
    let error = parse(&nobody.replace("MORE", "join = false\n")).unwrap_err();
    assert!(error.contains("`peers` must name every initial member"), "{error}");
}

/// The address of a node is given once, and must not be one like 0.0.0.0: a node that listens there is not reached
/// there.
#[test]
fn where_a_node_is_reached_is_said_once() {
    let own = |more: &str| GOOD.replace("id = 1", &format!("id = 1\n{more}"));
    let without = own("advertise = \"[2001:db8::1]:7401\"").replace("1 = \"127.0.0.1:7401\"", "");
    let config = parse(&without).unwrap();
    assert_eq!(config.peers[&NodeId(1)], "[2001:db8::1]:7401");
    let error = parse(&without.replace("[2001:db8::1]:7401", "host-2:7402")).unwrap_err();
    assert!(error.contains("`node.advertise` is `host-2:7402`, which is the address of node 2"), "{error}");
    assert!(parse(&own("advertise = \"127.0.0.1:7401\"")).is_ok());
    let error = parse(&GOOD.replace("1 = \"127.0.0.1:7401\"", "1 = \"0.0.0.0:7401\"")).unwrap_err();
    assert!(error.contains("`peers.1` is `0.0.0.0:7401`, but must be where the others reach this node"), "{error}");
    for (more, expected) in [
        ("advertise = \"host-1:7401\"", "`node.advertise` is `host-1:7401`, but `peers.1` is `127.0.0.1:7401`"),
        ("advertise = \"host-1\"", "`node.advertise` is `host-1`, but must be an address like"),
        ("name = \"two words\"", "`node.name` is `two words`, but must be 1 to 63 letters"),
    ] {
        let error = parse(&own(more)).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(parse(&own("name = \"berlin-1\"")).unwrap().name, "berlin-1");
}

#[test]
fn settings_that_cannot_work_are_refused() {
    for (more, expected) in [
        ("[raft]\nelection_timeout_ms = 0", "`raft.election_timeout_ms` is 0, but must be from 1"),
        ("[raft]\nheartbeat_interval_ms = 300", "`raft.heartbeat_interval_ms` is 300, but must be at most half of"),
        ("[raft]\nmax_append_bytes = 0", "`raft.max_append_bytes` is 0, but must be at least 1"),
        ("[raft]\nmax_append_bytes = 5000000000", "`raft.max_append_bytes` is 5000000000, but must be at most"),
        ("[raft]\nprevote = true", "unknown field `prevote`"),
        ("[limits]\nmax_value_bytes = 900000000", "`limits.max_value_bytes` is 900000000, but must be at most"),
        ("[limits]\nmax_client_connections = 0", "`limits.max_client_connections` is 0"),
        ("[storage]\nwrite_buffer_bytes = 1000", "`storage.write_buffer_bytes` is 1000, but must be at least 1048576"),
        ("[storage]\nvalue_cache_bytes = 0", "`storage.value_cache_bytes` is 0, but must be at least 1"),
        ("[snapshot]\nentries = -1", "`snapshot.entries`: is `-1`, but must be a whole number"),
        ("[snapshot]\nkeep = 5", "unknown field `keep`"),
        ("[log]\nformat = \"xml\"", "unknown variant `xml`, expected `text` or `json`"),
        ("[log]\nlevel = 3", "invalid type"),
        ("[more]", "unknown field `more`"),
    ] {
        let error = parse(&format!("{GOOD}\n{more}")).unwrap_err();
        assert!(error.contains(expected), "{more}: {error}");
    }
}

#[test]
fn a_missing_file_is_named() {
    let error = NodeConfig::load(Path::new("/nowhere/node.toml"), Overrides::default()).unwrap_err().to_string();
    assert!(error.starts_with("/nowhere/node.toml: "), "{error}");
}
