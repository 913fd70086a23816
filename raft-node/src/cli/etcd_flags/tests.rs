use std::ffi::OsString;
use std::time::Duration;

use raft_net::hosts::SecretPeers;
use raft_node::config::drop_in::{DropIn, PeerSchemes, PeerTrust};
use raft_node::config::flags::MAX_CONNECTIONS;

use super::*;

const CERTIFIED: &str = "--listen-client-urls https://0.0.0.0:2379 --cert-file c --key-file k";

fn parse(line: &str, variables: &str) -> Result<Translated, String> {
    let words: Vec<_> = line.split_whitespace().map(OsString::from).collect();
    let pairs = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
    let environment: Vec<_> = pairs.map(|(name, value)| (name.into(), value.into())).collect();
    match CommandLine::parse(&words, &environment).map_err(|usage| format!("usage: {usage}"))? {
        CommandLine::Start(given) => translate(&given, &environment).map_err(|error| format!("{error:#}")),
        other => Err(format!("{other:?}")),
    }
}

fn of_yaml(text: &str) -> Result<Translated, String> {
    read_yaml(text).and_then(|given| translate(&given, &[])).map_err(|error| format!("{error:#}"))
}

fn drop_in(translated: &Translated) -> &DropIn {
    translated.config.drop_in.as_ref().unwrap()
}

#[test]
fn a_yaml_error_names_its_line_and_its_own_cause() {
    for (wrong, line, cause) in [
        ("name: a\nclient-transport-security:\n\tcert-file: c", 3, "allows no tab"),
        ("name: a\ndata-dir: 'b\n", 2, "this is not YAML: "),
        ("name: a\ndata-dir: [b]", 2, "the wrong type"),
        ("name: a\ncors: *b", 2, "has no anchor"),
        ("name: a\n---\nname: b", 3, "a second YAML document"),
    ] {
        let error = of_yaml(wrong).unwrap_err();
        assert!(error.starts_with(&format!("line {line}, ")) && error.contains(cause), "{error}");
        assert_eq!(error.contains("tab"), wrong.contains('\t'), "{error}");
    }
}

#[test]
fn the_defaults_are_those_of_etcd() {
    let translated = parse("", "").unwrap();
    let (config, etcd) = (&translated.config, translated.config.etcd.as_ref().unwrap());
    assert_eq!(
        (config.data_dir.to_str(), config.listen.to_string()),
        (Some("default.etcd"), "127.0.0.1:2380".to_owned())
    );
    assert_eq!((etcd.listen.to_string(), &*etcd.advertise), ("127.0.0.1:2379".to_owned(), "http://localhost:2379"));
    assert_eq!((config.raft.election_timeout.as_millis(), config.raft.heartbeat_interval.as_millis()), (1000, 100));
    assert_eq!((etcd.max_txn_ops, etcd.max_request_bytes, etcd.progress_interval.as_secs()), (128, 3 << 19, 600));
    assert_eq!((config.history_retention, &drop_in(&translated).initial_peers), (None, &Ok(Vec::new())));
    assert!(translated.ignored.is_empty() && translated.warnings.is_empty());
}

#[test]
fn flags_and_variables_are_read_as_go_reads_them() {
    let expected = format!("{:?}", parse("--name=a --pre-vote=false --watch-progress-notify-interval=5s", "").unwrap());
    for (line, variables) in [
        ("-name a -pre-vote=0 -experimental-watch-progress-notify-interval 5000ms --", "ETCD_DATA_DIR="),
        ("--name b --name a", "ETCD_NAME=c ETCD_PRE_VOTE=False ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s"),
    ] {
        assert_eq!(format!("{:?}", parse(line, variables).unwrap()), expected, "{line}");
    }
    for line in ["--nope", "--name", "--pre-vote=maybe", "--pre-vote true", "word", "---name=a"] {
        assert!(parse(line, "").unwrap_err().starts_with("usage"), "{line}");
    }
    let warnings = parse("", "ETCD_ROOT_PASSWORD=hunter2").unwrap().warnings.concat();
    assert!(warnings.contains("ETCD_ROOT_PASSWORD") && !warnings.contains("hunter2"));
}

#[test]
fn the_variables_of_a_cluster_with_certificates_are_understood() {
    let variables = "ETCD_NAME=b ETCD_LISTEN_CLIENT_URLS=https://10.0.0.2:2379,http://localhost:2379,http://127.0.0.1:2379, \
        ETCD_LISTEN_PEER_URLS=https://127.0.0.1:2380,https://10.0.0.2:2380 ETCD_INITIAL_CLUSTER_STATE=existing \
        ETCD_INITIAL_CLUSTER=a=https://a.example:2380,b=https://10.0.0.2:2380,a=https://10.0.0.1:2380, ETCD_PROXY=off \
        ETCD_AUTO_COMPACTION_RETENTION=8 ETCD_ENABLE_V2=true ETCD_QUOTA_BACKEND_BYTES=8589934592 ETCD_CERT_FILE=c \
        ETCD_KEY_FILE=k ETCD_TRUSTED_CA_FILE=ca ETCD_CLIENT_CERT_AUTH=True ETCD_PEER_CERT_FILE=c ETCD_PEER_KEY_FILE=k \
        ETCD_PEER_TRUSTED_CA_FILE=ca ETCD_MAX_REQUEST_BYTES=33554432 ETCD_PROXY_READ_TIMEOUT=5 RAFT_NODE_RAFT_PRIORITY=7";
    let translated = parse("", variables).unwrap();
    let (config, own) = (&translated.config, drop_in(&translated));
    let etcd = config.etcd.as_ref().unwrap();
    assert_eq!(
        (own.joins, &*own.address, &own.initial_peers),
        (true, "10.0.0.2:2380", &Ok(vec!["a.example:2380".to_owned()]))
    );
    assert!(matches!(&own.peer_trust, PeerTrust::Certificates(files) if files.checks_source));
    assert_eq!(etcd.options.listeners.iter().map(|listen| listen.has_tls).collect::<Vec<_>>(), [true, false]);
    assert_eq!((config.listen.to_string(), config.raft.priority), ("10.0.0.2:2380".to_owned(), 7));
    assert_eq!((config.history_retention, etcd.max_request_bytes), (Some(Duration::from_hours(8)), 4 << 20));
    assert_eq!(config.quota_bytes, Some(8 << 30));
    assert_eq!(translated.ignored, ["ETCD_PROXY_READ_TIMEOUT"]);
    assert!(translated.warnings.concat().contains("ETCD_ENABLE_V2: the API v2 is not served"));
    assert!(translated.warnings.concat().contains("ETCD_MAX_REQUEST_BYTES is cut to 4194304"));
}

#[test]
fn peers_are_served_at_each_url_and_dialled_at_their_first() {
    let listen = "--listen-peer-urls http://127.0.0.1:2380,https://10.0.0.2:2380 --peer-cert-file c --peer-key-file k \
                  --peer-trusted-ca-file ca";
    let restarted = parse(listen, "").unwrap();
    assert_eq!(format!("{:?}", drop_in(&restarted).peer_listeners), "[127.0.0.1:2380, 10.0.0.2:2380]");
    assert!(matches!(drop_in(&restarted).peer_trust, PeerTrust::Certificates(_)) && restarted.warnings.is_empty());
    for line in [
        "--initial-advertise-peer-urls http://a:2380,http://b:2380",
        "--name a --initial-cluster a=http://a:2380,b=http://b:2380,b=http://c:2380",
    ] {
        assert!(parse(line, "").unwrap().warnings.concat().contains("only the first"), "{line}");
    }
}

#[test]
fn odd_values_with_which_etcd_starts_are_taken() {
    let settings = |line| format!("{:?}", parse(line, "").unwrap().config);
    for (line, plain) in [
        (
            "--name m --initial-advertise-peer-urls http://0.0.0.0:2380 --initial-cluster m=http://0.0.0.0:2380",
            "--name m --initial-cluster m=http://localhost:2380",
        ),
        ("--auth-token-ttl 0 --bcrypt-cost 0", ""),
        ("--election-timeout 1000.0 --max-request-bytes 0x180000", ""),
        ("--auto-compaction-mode revision --auto-compaction-retention 5m", ""),
    ] {
        assert_eq!(settings(line), settings(plain), "{line}");
    }
    let dialled = parse("--initial-cluster default=http://0.0.0.0:2380,b=http://b:2380", "");
    assert!(dialled.unwrap_err().contains("where the others reach this node"));
}

#[test]
fn metrics_and_clients_share_a_port_only_at_different_addresses() {
    let with = |clients, metrics| parse(&format!("--listen-client-urls {clients} --listen-metrics-urls {metrics}"), "");
    for (one, other) in [
        ("http://localhost:1", "http://127.0.0.1:1"),
        ("http://0.0.0.0:1", "http://127.0.0.1:1"),
        ("http://[::]:1", "http://127.0.0.1:1"),
        ("http://[::]:1", "http://0.0.0.0:1"),
        ("unix://a", "unix://a"),
    ] {
        for refusal in [with(one, other).unwrap_err(), with(other, one).unwrap_err()] {
            assert!(refusal.contains("where clients are served"), "{refusal}");
        }
    }
    for (one, other) in [("http://0.0.0.0:1", "http://[::1]:1"), ("http://0.0.0.0:0", "http://0.0.0.0:0")] {
        assert!(with(one, other).is_ok() && with(other, one).is_ok(), "{one} {other}");
    }
}

#[test]
fn streams_and_learners_are_limited_only_by_a_number_that_is_given() {
    let limits = |line| {
        let Translated { config, warnings, .. } = parse(line, "").unwrap();
        let options = config.etcd.unwrap().options;
        (options.max_streams, options.max_learners, warnings.len())
    };
    assert_eq!(limits(""), (None, None, 0));
    assert_eq!(limits("--max-concurrent-streams 0 --max-learners 0"), (None, Some(0), 0));
    assert_eq!(
        limits("--max-concurrent-streams 4294967295 --experimental-max-learners 2"),
        (Some(u32::MAX), Some(2), 0)
    );
}

#[test]
fn a_limit_that_is_no_number_is_refused() {
    for word in ["--max-concurrent-streams=many", "--max-learners=-1", "--quota-backend-bytes=8Gi"] {
        let Ok(CommandLine::Start(given)) = CommandLine::parse(&[word.into()], &[]) else { panic!("{word}") };
        assert!(translate(&given, &[]).unwrap_err().is::<Usage>(), "{word}");
    }
}

#[test]
fn only_the_open_files_limit_the_connections_unless_a_variable_does() {
    let limit = |variables| parse("", variables).unwrap().config.etcd.unwrap().max_connections;
    assert_eq!([limit(""), limit("RAFT_NODE_ETCD_MAX_CONNECTIONS=100")], [MAX_CONNECTIONS, 100]);
}

#[test]
fn clients_are_pinged_only_if_both_times_are_positive() {
    let seconds = |translated: Result<Translated, String>| {
        let keep_alive = translated.unwrap().config.etcd.unwrap().options.keep_alive;
        keep_alive.map(|it| (it.interval.as_secs(), it.timeout.as_secs()))
    };
    for (line, expected) in [
        ("", None),
        ("--grpc-keepalive-interval 30s", Some((30, 20))),
        ("--grpc-keepalive-interval 1ms --grpc-keepalive-timeout 5s", Some((1, 5))),
        ("--grpc-keepalive-interval 0", None),
        ("--grpc-keepalive-interval -1s", None),
        ("--grpc-keepalive-interval 30s --grpc-keepalive-timeout 0s", None),
    ] {
        assert_eq!(seconds(parse(line, "")), expected, "{line}");
    }
    assert_eq!(seconds(of_yaml("grpc-keepalive-interval: 30000000000")), Some((30, 20)));
}

#[test]
fn a_restriction_that_would_not_hold_is_refused() {
    for (line, why) in [
        ("--host-whitelist db.example", "Host is not checked"),
        ("--cors https://a.example", "web pages"),
        ("--tls-max-version TLS1.2", "TLS 1.3"),
        ("--peer-cert-allowed-cn etcd", "needs a peer URL with https://"),
        ("--peer-crl-file crl --peer-trusted-ca-file ca", "needs a peer URL with https://"),
        (&format!("{CERTIFIED} --client-cert-auth"), "needs --trusted-ca-file"),
        (&format!("{CERTIFIED} --client-crl-file crl"), "needs --trusted-ca-file"),
        (&format!("{CERTIFIED} --tls-min-version TLS1.1"), "TLS1.2 or TLS1.3"),
        ("--listen-client-urls https://0.0.0.0:2379", "--cert-file"),
        ("--listen-client-urls unixs://etcd.sock:0", "--cert-file"),
        ("--listen-client-urls unix://a,unixs://a", "one Unix socket"),
        ("--listen-client-urls unix://", "like unix:///run"),
        ("--listen-peer-urls unix://etcd.sock:0", "Unix sockets"),
        ("--listen-client-urls https://0.0.0.0:2379 --auto-tls --cert-file c", "--key-file"),
        ("--listen-client-urls https://0.0.0.0:2379 --auto-tls --client-cert-auth", "needs --trusted-ca-file"),
        ("--wal-dir /wal", "`member/log`"),
        ("--proxy on", "no proxy"),
        ("--heartbeat-interval 900", "from 1 to 500"),
    ] {
        assert!(parse(line, "").unwrap_err().contains(why), "{line}");
    }
    assert!(parse("", "RAFT_NODE_ACCESS_READERS=a").unwrap_err().contains("etcd's flags decide"));
    assert!(parse("--cors * --host-whitelist= --auto-tls=false --discovery= --tls-max-version TLS1.3", "").is_ok());
}

#[test]
fn only_an_auth_token_that_is_given_as_empty_switches_passwords_off() {
    let has_tokens =
        |translated: Result<Translated, String>| translated.unwrap().config.etcd.unwrap().options.has_tokens;
    assert!(!has_tokens(parse("--auth-token=", "")) && !has_tokens(parse("--auth-token=", "ETCD_AUTH_TOKEN=simple")));
    assert!(!has_tokens(of_yaml("auth-token: ''")));
    // etcd passes over an empty variable, and a key without a value.
    assert!(has_tokens(parse("", "ETCD_AUTH_TOKEN=")) && has_tokens(of_yaml("auth-token:")));
}

#[test]
fn yaml_has_sections_for_tls_empty_keys_and_nanoseconds() {
    let flags = format!(
        "{CERTIFIED} --name 007 --watch-progress-notify-interval 5s --trusted-ca-file ca --client-cert-auth \
                         --auto-compaction-retention 1 --cipher-suites TLS_A,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    );
    let text = "# A comment\nname: 007\ndata-dir:\nproxy: off\ncors: ~\nlisten-client-urls: 'https://0.0.0.0:2379'\n\
        experimental-watch-progress-notify-interval: 5000000000\nauto-compaction-retention: \"1\"\n\
        cipher-suites: [TLS_A, TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]\npeer-transport-security:\n\
        client-transport-security:\n  cert-file: c\n  key-file: k\n  trusted-ca-file: ca\n  client-cert-auth: yes\n  auto-tls: false\n";
    let expected = format!("{:?}", parse(&flags, "").unwrap());
    for saved in [
        text.to_owned(),
        text.replace('\n', "\r\n"),
        format!("\u{feff}---\n{text}"),
        format!("name: old\n{text}"),
        format!("{text}client-cert-auth: false\ntrusted-ca-file: ''\n"),
        text.replace("client-", "Client-"),
    ] {
        assert_eq!(format!("{:?}", of_yaml(&saved).unwrap()), expected, "{saved}");
    }
    assert!(["", "\u{feff}\r\n"].iter().all(|empty| of_yaml(empty).unwrap_err().contains("is empty")));
    assert!(of_yaml("# A comment\nname:\u{a0}a\ndata-dir: b\n").unwrap_err().contains("no-break space"));
    assert!(of_yaml("# only this\n").is_ok() && of_yaml(r#"{"name": "json"}"#).is_ok());
    assert!(of_yaml("nmae: a").unwrap().warnings[0].contains("`nmae`"));
    for wrong in
        ["name: a\n\tdata-dir: b", "name: [hunter2]", "hunter2", "- hunter2", "-----BEGIN PRIVATE KEY-----\nhunter2"]
    {
        assert!(!of_yaml(wrong).unwrap_err().contains("hunter2"), "{wrong}");
    }
}

#[test]
fn the_help_has_every_flag_and_a_valid_example() {
    parse(EXAMPLE.strip_prefix("raft-node etcd").unwrap(), "").unwrap();
    assert!(table::all().all(|flag| help().contains(&format!("--{}", flag.name))));
}

#[test]
fn a_former_secret_must_be_long_and_needs_a_new_one() {
    let [present, former] = ["a", "b"].map(|letter| letter.repeat(32));
    let translated =
        parse("", &format!("RAFT_NODE_PEER_SECRET={present} RAFT_NODE_PEER_SECRET_FORMER={former}")).unwrap();
    assert!(
        matches!(&drop_in(&translated).peer_trust, PeerTrust::Secret(secret) if secret.former == Some(former.clone()))
    );
    assert!(translated.warnings.is_empty() && !format!("{translated:?}").contains(&former));
    let short = parse("", &format!("RAFT_NODE_PEER_SECRET={present} RAFT_NODE_PEER_SECRET_FORMER=b"));
    assert!(short.unwrap_err().contains("_FORMER must be a text of at least 32"));
    assert!(parse("", &format!("RAFT_NODE_PEER_SECRET_FORMER={former}")).unwrap_err().contains("the new secret"));
}

#[test]
fn a_file_in_another_encoding_gives_no_other_secret() {
    let (file, secret) = (tempfile::NamedTempFile::new().unwrap(), "a".repeat(32));
    let unmarked_utf_16: Vec<u8> = secret.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin_1 = [secret.as_bytes(), b"\xfc"].concat();
    for bytes in [unmarked_utf_16, latin_1] {
        std::fs::write(file.path(), bytes).unwrap();
        let error = parse("", &format!("RAFT_NODE_PEER_SECRET_FILE={}", file.path().display())).unwrap_err();
        assert!(error.contains("in UTF-8") && !error.contains(&secret), "{error}");
    }
}

const PEER_FILES: &str = "--peer-trusted-ca-file ca --peer-cert-file c --peer-key-file k";
const HTTPS: &str = "--listen-peer-urls https://localhost:2380";

#[test]
fn a_certificate_for_dialling_comes_from_flags_variables_or_the_file() {
    let yaml = "listen-peer-urls: https://localhost:2380\npeer-transport-security:\n  trusted-ca-file: ca\n  cert-file: c\n  \
                key-file: k\n  client-cert-file: cc\n  client-key-file: ck\n";
    for translated in [
        parse(&format!("{HTTPS} {PEER_FILES} --peer-client-cert-file cc --peer-client-key-file ck"), ""),
        parse(&format!("{HTTPS} {PEER_FILES}"), "ETCD_PEER_CLIENT_CERT_FILE=cc ETCD_PEER_CLIENT_KEY_FILE=ck"),
        of_yaml(yaml),
    ] {
        let translated = translated.unwrap();
        let PeerTrust::Certificates(files) = &drop_in(&translated).peer_trust else { panic!("{translated:?}") };
        assert_eq!(files.client, Some(("cc".into(), "ck".into())));
    }
    assert!(parse(&format!("{HTTPS} {PEER_FILES} --peer-client-cert-file cc"), "").unwrap_err().contains("each other"));
}

#[test]
fn beside_an_authority_the_secret_is_for_the_other_members_with_http() {
    let secret = format!("RAFT_NODE_PEER_SECRET={}", "a".repeat(32));
    let peers = |line: &str| {
        let translated = parse(&format!("--name a {line}"), &secret).unwrap();
        drop_in(&translated).peer_trust.secret_peers(&drop_in(&translated).initial_schemes)
    };
    let plain = "--initial-cluster a=http://a:1,b=http://b:1";
    let mixed = format!("{plain},c=https://c:1,c=http://c:2");
    let only_b = SecretPeers::At(["b:1".to_owned()].into());
    assert_eq!(peers(&format!("{mixed} {PEER_FILES}")), only_b);
    assert_eq!(peers(&format!("--initial-cluster a=https://a:1,b=http://b:1 {PEER_FILES} {HTTPS}")), only_b);
    assert_eq!(peers(&format!("{plain} {PEER_FILES} {HTTPS}")), SecretPeers::At([].into()), "the list is outdated");
    assert_eq!(peers(&format!("{plain} {PEER_FILES} --peer-crl-file crl")), SecretPeers::Any);
    assert_eq!(peers(&format!("{mixed} {HTTPS}")), SecretPeers::Any);

    let switched = parse(&format!("{HTTPS} {PEER_FILES}"), &secret).unwrap();
    assert_eq!(drop_in(&switched).peer_trust.secret_peers(&PeerSchemes::default()), SecretPeers::At([].into()));

    let unusable = parse(&format!("{HTTPS} {PEER_FILES}"), "RAFT_NODE_PEER_SECRET=short").unwrap();
    assert!(matches!(drop_in(&unusable).peer_trust, PeerTrust::Certificates(_)));
    assert!(unusable.warnings.concat().contains("only certificates"));
}

#[test]
fn a_node_at_http_warns_of_settings_for_peers_that_have_no_effect() {
    let warnings = |line: &str| parse(line, &format!("RAFT_NODE_PEER_SECRET={}", "a".repeat(32))).unwrap().warnings;
    assert_eq!(warnings(PEER_FILES), [""; 0]);
    assert!(warnings("--peer-trusted-ca-file ca").concat().contains("needs --peer-cert-file and --peer-key-file"));
    for setting in ["--peer-crl-file", "--peer-cert-allowed-cn", "--peer-cert-allowed-hostname"] {
        let warning = warnings(&format!("{PEER_FILES} {setting} x")).concat();
        assert!(warning.contains(setting) && warning.contains("does not restrict"), "{warning}");
    }
}

#[test]
fn a_node_at_http_does_without_files_that_it_cannot_use_but_still_restricts_the_secret() {
    let identity = |line: &str| {
        let translated = parse(line, &format!("RAFT_NODE_PEER_SECRET={}", "a".repeat(32))).unwrap();
        let own = drop_in(&translated);
        own.peer_trust.identity(own.holder("c", raft_core::NodeId(1), translated.config.listen), &own.initial_schemes)
    };
    let missing = format!("{PEER_FILES} --name a --initial-cluster a=http://a:1,b=https://b:1");
    assert_eq!(identity(&missing).unwrap().secret_peers(), &SecretPeers::At([].into()));
    assert!(identity(&format!("{missing} {HTTPS}")).is_err());
}

#[test]
fn a_quota_counts_where_it_is_given() {
    assert_eq!(parse("", "").unwrap().config.quota_bytes, None);
    for (value, quota, warnings) in
        [("0", None, 0), ("-1", None, 0), ("8589934592", Some(8 << 30), 0), ("5", Some(1 << 20), 1)]
    {
        let translated = parse(&format!("--quota-backend-bytes={value}"), "").unwrap();
        assert_eq!((translated.config.quota_bytes, translated.warnings.len()), (quota, warnings), "{value}");
    }
}

#[test]
fn security_events_are_logged_at_every_level() {
    for (flag, level) in [("warn", "warn,audit=info"), ("error", "error,audit=info"), ("fatal", "error,audit=info")] {
        assert_eq!(parse(&format!("--log-level {flag}"), "").unwrap().config.log.level, level);
    }
}
