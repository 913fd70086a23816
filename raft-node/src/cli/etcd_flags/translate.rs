//! Makes a node's settings of etcd's.
//!
//! What a node's file can say goes through its parser, so `RAFT_NODE_*` overrides it. The id, the cluster and the peers
//! are placeholders until the data directory has been read.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use raft_net::tcp::CommonName;
use raft_node::MemberInfo;
use raft_node::config::drop_in::{DropIn, PEER_SECRET};
use raft_node::config::flags::{MAX_CONNECTIONS, MAX_REQUEST_BYTES, Variables, is_same_address, parse_time};
use raft_node::config::{NodeConfig, Overrides};
use raft_node_etcd::settings::{KeepAlive, PortOptions};
use raft_node_etcd::url::{SocketUrl, Url, address_of};
use raft_node_kv::commands::MAX_TOTAL;

use super::given::Given;
use super::listeners::Listeners;
use super::tls;
use crate::daemon::bootstrap::DEFAULT_ADDRESS;

/// The variables, behind `RAFT_NODE_`, whose keys are up to etcd's flags. One that ends in `_` stands for its section.
const TAKEN: [&str; 18] = [
    "ACCESS_",
    "ADVERTISE",
    "CLUSTER",
    "CONFIG",
    "DATA_DIR",
    "ETCD_ADVERTISE",
    "ETCD_CA",
    "ETCD_CERT",
    "ETCD_CLIENT_CERT_OPTIONAL",
    "ETCD_INSECURE",
    "ETCD_KEY",
    "ETCD_LISTEN",
    "ID",
    "JOIN",
    "LISTEN",
    "NAME",
    "PEERS",
    "TLS_",
];

/// The variable that lets `--force-new-cluster` go on although other members cannot be asked. etcd has no such flag.
const ASSUME_LOST: &str = "RAFT_NODE_ASSUME_LOST";

#[derive(Debug)]
pub(crate) struct Translated {
    /// It has `drop_in` and `etcd`.
    pub(crate) config: NodeConfig,
    /// `stderr`, `stdout` or paths.
    pub(crate) log_outputs: Vec<String>,
    pub(crate) ignored: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

pub(crate) fn translate(given: &Given, environment: &[(OsString, OsString)]) -> Result<Translated> {
    let ignored = given.screen()?.into_iter().map(str::to_owned).collect();
    let mut warnings: Vec<_> =
        given.unknown.iter().map(|name| format!("{name} is no setting of etcd, and is ignored")).collect();
    let variables = variables(environment)?;
    warnings.extend(variables.unknown().iter().map(ToString::to_string));

    if given.is_on("enable-v2") {
        warnings.push(format!("{}: the API v2 is not served", given.origin("enable-v2")));
    }

    let name = given.text("name");
    if name.len() > 256 || name.contains(char::is_control) {
        return Err(given.invalid("name", "may have at most 256 bytes, and no control characters"));
    }
    let InitialCluster { peer_urls, initial_peers, initial_names } = initial_cluster(given, &mut warnings)?;
    let PeerListeners { each: peer_listeners, main: listen, has_tls } = peer_listeners(given, &peer_urls[0])?;
    let client_urls = client_urls(given)?;
    let Listeners { clients: listeners, metrics } = Listeners::read(given)?;
    let has_https = listeners.iter().chain(&metrics).any(|listen| listen.has_tls);
    let (retention, kept_revisions) = compaction(given, &mut warnings)?;
    let options = PortOptions {
        listeners,
        tls: tls::for_clients(given, has_https, &mut warnings)?,
        certificates_name_users: given.is_on("client-cert-auth"),
        common_name: CommonName::Last,
        serves_gateway: given.is_on("enable-grpc-gateway"),
        bcrypt_cost: match given.number("bcrypt-cost", 0..=u64::MAX)? {
            cost @ 4..=31 => cost as u32,
            // As in etcd.
            _ => 10,
        },
        has_tokens: !given.list("auth-token").is_empty(),
        token_lifetime: token_lifetime(given)?,
        // To etcd, 0 streams mean no limit.
        max_streams: optional_limit(given, "max-concurrent-streams")?.filter(|most| *most > 0),
        max_learners: optional_limit(given, "max-learners")?,
        keep_alive: keep_alive(given)?,
    };
    let initial_schemes = tls::initial_schemes(given, &peer_urls, has_tls);
    let drop_in = DropIn {
        name: name.to_owned(),
        address: address_of(&peer_urls[0]).map_err(|problem| given.invalid("initial-advertise-peer-urls", problem))?,
        peer_urls,
        client_urls,
        peer_listeners,
        initial_peers,
        initial_names,
        token: given.text("initial-cluster-token").to_owned(),
        joins: match given.text("initial-cluster-state") {
            "new" => false,
            "existing" => true,
            _ => return Err(given.invalid("initial-cluster-state", "must be new or existing")),
        },
        forces_new_cluster: given.is_on("force-new-cluster"),
        assumes_lost: assumes_lost(environment)?,
        leaves_out_v2_keys: matches!(given.text("v2-deprecation"), "write-only-skip-check" | "write-only-drop-data"),
        has_begun_alone: false,
        peer_trust: tls::for_peers(given, has_tls, environment, &mut warnings)?,
        initial_schemes,
        metrics,
        kept_revisions,
    };

    let data_dir = given.path("data-dir")?.unwrap_or_else(|| PathBuf::from(format!("{name}.etcd")));
    let overrides = Overrides { data_dir: Some(data_dir), listen: Some(listen), ..Overrides::default() };
    let text = node_file(given, &options, retention, &mut warnings)?;
    let mut config = NodeConfig::of_program_text(Some(Path::new("etcd's settings")), &text, variables, overrides)?;
    // The log has this name once the member has run, so it must not be empty.
    config.name = String::from(if MemberInfo::check_name(name).is_ok() { name } else { "member" });
    if let Some(etcd) = &mut config.etcd {
        etcd.listen = options.listeners.iter().find_map(|listen| listen.address.tcp()).unwrap_or(etcd.listen);
        etcd.advertise.clone_from(&drop_in.client_urls[0]);
        etcd.options = options;
    }
    config.drop_in = Some(drop_in);
    let output = |name| if matches!(name, "default" | "systemd/journal") { "stderr" } else { name }.to_owned();
    Ok(Translated {
        config,
        log_outputs: given.list("log-outputs").into_iter().map(output).collect(),
        ignored,
        warnings,
    })
}

fn assumes_lost(environment: &[(OsString, OsString)]) -> Result<bool> {
    let Some((_, value)) = environment.iter().find(|(name, _)| name == ASSUME_LOST) else { return Ok(false) };
    match value.to_string_lossy().trim().to_ascii_lowercase().as_str() {
        "true" | "1" => Ok(true),
        "false" | "0" | "" => Ok(false),
        _ => bail!("{ASSUME_LOST} must be true or false"),
    }
}

fn variables(environment: &[(OsString, OsString)]) -> Result<Variables> {
    let own = environment
        .iter()
        .filter(|(name, value)| !value.is_empty() && !name.to_string_lossy().starts_with(PEER_SECRET))
        .filter(|(name, _)| name != ASSUME_LOST);
    for name in own.clone().filter_map(|(name, _)| name.to_str()?.strip_prefix("RAFT_NODE_")) {
        if TAKEN.iter().any(|taken| name == *taken || taken.ends_with('_') && name.starts_with(taken)) {
            bail!("RAFT_NODE_{} cannot be set in etcd mode: etcd's flags decide that", name.escape_debug());
        }
    }
    Ok(Variables::of_node(own.cloned()))
}

struct InitialCluster {
    /// This member's; at least one.
    peer_urls: Vec<String>,
    /// As in [`DropIn`].
    initial_peers: Result<Vec<String>, String>,
    initial_names: BTreeMap<String, String>,
}

fn initial_cluster(given: &Given, warnings: &mut Vec<String>) -> Result<InitialCluster> {
    const ADVERTISED: &str = "initial-advertise-peer-urls";
    // Many a container's command line has 0.0.0.0. That does no harm while nobody dials it.
    let is_alone = given.list("initial-cluster").len() <= 1;
    let reachable = |url: &str| match Url::parse(url).and_then(Url::listen_address) {
        Ok(any) if is_alone && any.ip().is_unspecified() => {
            format!("{}://localhost:{}", url.split("://").next().unwrap_or_default(), any.port())
        }
        _ => url.to_owned(),
    };
    let mut advertised: Vec<_> = given.list(ADVERTISED).into_iter().map(reachable).collect();
    for url in &advertised {
        address_of(url).map_err(|problem| given.invalid(ADVERTISED, problem))?;
    }
    let mut members = BTreeMap::<_, Vec<_>>::new();
    for item in given.list("initial-cluster") {
        let wrong = |problem| given.invalid("initial-cluster", problem);
        let (name, url) = item.split_once('=').ok_or_else(|| wrong("must be a list of NAME=URL".to_owned()))?;
        let url = reachable(url.trim());
        members.entry(name.trim()).or_default().push((url.clone(), address_of(&url).map_err(wrong)?));
    }
    // Files that were made from etcd's example keep this, whatever the name is.
    if given.text("initial-cluster") == "default=http://localhost:2380" {
        members.clear();
    }
    if advertised.len() > 1 || members.values().any(|urls| urls.len() > 1) {
        warnings.push("a member has several peer URLs, but only the first of each member is dialled".to_owned());
    }
    let initial_names = members.iter().map(|(name, urls)| (urls[0].1.clone(), (*name).to_owned())).collect();
    let mut problem = None;
    match members.remove(given.text("name")) {
        Some(own) => {
            // The others compute this member's id from what the list says.
            let listed: Vec<_> = own.into_iter().map(|(url, _)| url).collect();
            if given.has(ADVERTISED) && !advertised.contains(&listed[0]) {
                warnings.push(format!(
                    "{} is not in --initial-cluster, which counts at the first start",
                    given.origin(ADVERTISED)
                ));
            }
            advertised = listed;
        }
        None if members.is_empty() => {}
        None => {
            problem =
                Some(given.invalid("initial-cluster", format!("lacks this member's name, {}", given.text("name"))));
        }
    }
    let Some(own) = advertised.first().and_then(|url| address_of(url).ok()) else {
        return Err(given.invalid(ADVERTISED, "has no URL"));
    };
    let others: Vec<_> = members.into_values().map(|urls| urls[0].1.clone()).collect();
    let is_twice =
        |(at, address): (usize, &String)| others[..at].iter().chain([&own]).any(|it| is_same_address(it, address));
    if problem.is_none() && others.iter().enumerate().any(is_twice) {
        problem = Some(given.invalid("initial-cluster", "has two members at one address"));
    }
    let initial_peers = problem.map_or(Ok(others), |problem| Err(problem.to_string()));
    Ok(InitialCluster { peer_urls: advertised, initial_peers, initial_names })
}

struct PeerListeners {
    each: Vec<SocketAddr>,
    /// The one that must be free, and from which peers are dialled, unless the data directory knows better.
    main: SocketAddr,
    /// Whether peers are reached with https.
    has_tls: bool,
}

fn peer_listeners(given: &Given, own_url: &str) -> Result<PeerListeners> {
    const NAME: &str = "listen-peer-urls";
    let wrong = |problem| given.invalid(NAME, problem);
    let own = Url::parse(own_url).map_err(wrong)?;
    let parse = |url| Url::parse(url).and_then(|url| Ok((url.listen_address()?, url.has_tls))).map_err(wrong);
    let all = given.list(NAME).into_iter().map(parse).collect::<Result<Vec<_>>>()?;
    let advertised = all.iter().find(|(address, _)| own.listen_address() == Ok(*address));
    let public = all.iter().find(|(address, _)| !address.ip().is_loopback());
    let &(main, mut has_tls) =
        advertised.or(public).or(all.first()).ok_or_else(|| given.invalid(NAME, "has no URL"))?;
    // After the first start the peer URL may be left out. Its default then says nothing about the peers.
    if !given.has("initial-advertise-peer-urls") && !given.has("initial-cluster") && given.has("peer-cert-file") {
        has_tls |= public.is_some_and(|(_, has_tls)| *has_tls);
    }
    Ok(PeerListeners { each: all.iter().map(|(address, _)| *address).collect(), main, has_tls })
}

/// At least one. They are only listed, so they may be anything that has the form.
fn client_urls(given: &Given) -> Result<Vec<String>> {
    let name = if given.has("advertise-client-urls") { "advertise-client-urls" } else { "listen-client-urls" };
    let urls = given.list(name);
    if urls.is_empty() || urls.len() > 64 {
        return Err(given.invalid(name, "must have 1 to 64 URLs"));
    }
    for url in &urls {
        let wrong = |problem| given.invalid(name, problem);
        if SocketUrl::parse(url).map_err(wrong)?.is_none() {
            Url::parse(url).map_err(wrong)?;
        }
    }
    Ok(urls.into_iter().map(str::to_owned).collect())
}

/// The age of the revisions that are kept, or their number.
fn compaction(given: &Given, warnings: &mut Vec<String>) -> Result<(Option<Duration>, Option<i64>)> {
    const NAME: &str = "auto-compaction-retention";
    let number = given.text(NAME).parse::<u32>().ok();
    match (given.text("auto-compaction-mode"), number) {
        ("periodic" | "revision", Some(0)) => Ok((None, None)),
        ("periodic", Some(hours)) => Ok((Some(Duration::from_hours(hours.into())), None)),
        ("periodic", None) => {
            let age =
                parse_time(given.text(NAME)).ok_or_else(|| given.invalid(NAME, "must be hours, or a time like 30m"))?;
            Ok(((!age.is_zero()).then(|| age.max(Duration::from_secs(1))), None))
        }
        // etcd takes its nanoseconds for revisions, and so never compacts.
        ("revision", None) if parse_time(given.text(NAME)).is_some() => {
            warnings.push(format!("{} is no number of revisions, so nothing is compacted", given.origin(NAME)));
            Ok((None, None))
        }
        ("revision", _) => Ok((None, Some(given.number(NAME, 1..=u64::MAX >> 1)?.cast_signed()))),
        _ => Err(given.invalid("auto-compaction-mode", "must be periodic or revision")),
    }
}

fn optional_limit(given: &Given, name: &str) -> Result<Option<u32>> {
    if !given.has(name) {
        return Ok(None);
    }
    Ok(Some(given.number(name, 0..=u64::MAX)?.try_into().unwrap_or(u32::MAX)))
}

/// In bytes; 0 for none.
fn quota(given: &Given, warnings: &mut Vec<String>) -> Result<u64> {
    const NAME: &str = "quota-backend-bytes";
    const LEAST: u64 = 1 << 20;
    // For etcd, too, a negative number means that there is none.
    if given.text(NAME).parse::<i64>().is_ok_and(i64::is_negative) {
        return Ok(0);
    }
    let bytes = given.number(NAME, 0..=u64::MAX >> 1)?;
    if (1..LEAST).contains(&bytes) {
        warnings.push(format!("{} is raised to {LEAST}", given.origin(NAME)));
        return Ok(LEAST);
    }
    Ok(bytes)
}

fn keep_alive(given: &Given) -> Result<Option<KeepAlive>> {
    // To etcd, a negative time means the same as zero.
    let time = |name| if given.text(name).starts_with('-') { Ok(Duration::ZERO) } else { given.duration(name) };
    Ok(KeepAlive::new(time("grpc-keepalive-interval")?, time("grpc-keepalive-timeout")?))
}

/// A JSON web token ends at a fixed time. Clients do not look into tokens, so ours can stand in for them.
fn token_lifetime(given: &Given) -> Result<Option<Duration>> {
    match given.list("auth-token")[..] {
        [] | ["simple", ..] => Ok(None),
        ["jwt", ref options @ ..] => {
            let ttl = options.iter().find_map(|option| option.strip_prefix("ttl=")).unwrap_or("5m");
            let ttl = parse_time(ttl).filter(|ttl| ttl.as_secs() > 0);
            ttl.map(Some).ok_or_else(|| given.invalid("auth-token", "its ttl must be a time like 10m"))
        }
        _ => Err(given.invalid("auth-token", "must be simple, jwt or empty")),
    }
}

/// The settings that a node's file has keys for, in TOML.
fn node_file(
    given: &Given,
    options: &PortOptions,
    retention: Option<Duration>,
    warnings: &mut Vec<String>,
) -> Result<String> {
    let mut at_most = |name: &str, least, most: usize| {
        let number = given.number(name, least..=u64::MAX)?;
        if number > most as u64 {
            warnings.push(format!("{} is cut to {most}", given.origin(name)));
        }
        anyhow::Ok(number.min(most as u64))
    };
    let request_bytes = at_most("max-request-bytes", 1 << 10, MAX_REQUEST_BYTES)?;
    let operations = at_most("max-txn-ops", 1, MAX_TOTAL)?;
    let quota = quota(given, warnings)?;
    let election = given.number("election-timeout", 2..=3_600_000)?;
    let heartbeat = given.number("heartbeat-interval", 1..=election / 2)?;
    let idle = Some(given.number("auth-token-ttl", 0..=u32::MAX.into())?).filter(|seconds| *seconds > 0);
    let idle = Duration::from_secs(idle.unwrap_or(300));
    let token_ttl = options.token_lifetime.unwrap_or(idle).as_millis();
    let progress = Some(given.duration("watch-progress-notify-interval")?).filter(|interval| !interval.is_zero());
    let progress = progress.unwrap_or(Duration::from_mins(10)).as_millis().clamp(100, 24 * 3_600_000);
    let retention = retention.map_or_default(|age| format!("history_retention_ms = {}", age.as_millis()));
    let level = match &*given.text("log-level").to_ascii_lowercase() {
        "debug" => "info,raft_node=debug,raft_net=debug",
        "info" => "info",
        // etcd has no flag that would bring the security events back.
        "warn" => "warn,audit=info",
        "error" | "dpanic" | "panic" | "fatal" => "error,audit=info",
        _ => return Err(given.invalid("log-level", "must be debug, info, warn, error, panic or fatal")),
    };
    let format = match given.text("log-format") {
        "json" => "json",
        "console" => "text",
        _ => return Err(given.invalid("log-format", "must be json or console")),
    };
    Ok(format!(
        r#"
        [node]
        id = 1
        cluster = "etcd"
        data_dir = "unused"
        listen = "unused"
        tcp = true
        [peers]
        1 = "{DEFAULT_ADDRESS}"
        [tls]
        ca = "unused"
        cert = "unused"
        key = "unused"
        [raft]
        election_timeout_ms = {election}
        heartbeat_interval_ms = {heartbeat}
        pre_vote = {pre_vote}
        [limits]
        max_value_bytes = {request_bytes}
        [storage]
        quota_bytes = {quota}
        {retention}
        [log]
        level = "{level}"
        format = "{format}"
        [etcd]
        listen = "localhost:2379"
        insecure = true
        max_request_bytes = {request_bytes}
        max_txn_ops = {operations}
        max_connections = {MAX_CONNECTIONS}
        token_ttl_ms = {token_ttl}
        progress_interval_ms = {progress}
        "#,
        pre_vote = given.is_on("pre-vote"),
    ))
}
