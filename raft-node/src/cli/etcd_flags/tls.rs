//! The settings for TLS, towards clients and among peers.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use raft_net::hosts::{HostFiles, Restrictions};
use raft_net::pki::{CertificateAuthority, DEFAULT_VALIDITY};
use raft_net::tcp::ServerSettings;
use raft_node::config::drop_in::{FORMER_PEER_SECRET, PEER_SECRET, PeerSchemes, PeerTrust, Secret};
use raft_node::config::flags::{is_stream, read_text};
use raft_node_etcd::url::{Url, has_https};

use super::given::Given;

/// Fewest characters of the peers' secret.
const SECRET_LENGTH: usize = 32;

/// The cipher suites that TLS 1.2 has here, by Go's names, which may lack the ending.
const SUITES: [(&str, u16); 6] = [
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", 0xc02b),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", 0xc02c),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", 0xc02f),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", 0xc030),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", 0xcca8),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", 0xcca9),
];

/// The flags that restrict one side's certificates: the revocation list, the common names and the hosts.
const OF_CLIENTS: [&str; 3] = ["client-crl-file", "client-cert-allowed-cn", "client-cert-allowed-hostname"];
const OF_PEERS: [&str; 3] = ["peer-crl-file", "peer-cert-allowed-cn", "peer-cert-allowed-hostname"];

fn file(given: &Given, name: &str) -> Result<Option<PathBuf>> {
    let path = given.path(name)?;
    if path.as_deref().is_some_and(is_stream) {
        return Err(given.invalid(name, "must be a regular file: it is read again to notice a renewal"));
    }
    Ok(path)
}

fn restrictions(given: &Given, [revoked, common_names, hosts]: [&str; 3]) -> Result<Restrictions> {
    let list = |name| given.list(name).into_iter().map(str::to_owned).collect();
    let mut restrictions = Restrictions::default();
    restrictions.revocation_list = file(given, revoked)?;
    restrictions.common_names = list(common_names);
    restrictions.hosts = list(hosts);
    Ok(restrictions)
}

/// The first of these settings that says something.
fn first_set(given: &Given, names: &[&str]) -> Option<String> {
    names.iter().find(|name| given.has(name) && given.text(name) != "false").map(|name| given.origin(name))
}

/// `None` unless a client or metrics URL `is_used` with https.
pub(super) fn for_clients(given: &Given, is_used: bool, warnings: &mut Vec<String>) -> Result<Option<ServerSettings>> {
    let demands = first_set(given, &[&["client-cert-auth"][..], &OF_CLIENTS].concat());
    if !is_used {
        if let Some(setting) = demands.or_else(|| first_set(given, &["trusted-ca-file", "cert-file", "auto-tls"])) {
            warnings.push(format!("all client URLs ask for plain TCP with http://, so {setting} has no effect"));
        }
        return Ok(None);
    }
    let ca = file(given, "trusted-ca-file")?;
    let mut settings = match (file(given, "cert-file")?, file(given, "key-file")?) {
        (Some(cert), Some(key)) => ServerSettings::new(ca, cert, key),
        (None, None) if given.is_on("auto-tls") => {
            let setting = given.origin("auto-tls");
            warnings.push(format!("{setting}: clients cannot verify the certificate, which is new at each start"));
            let authority = CertificateAuthority::generate(DEFAULT_VALIDITY)?;
            ServerSettings::with_credentials(ca, authority.issue_server(&["localhost".to_owned()], DEFAULT_VALIDITY)?)
        }
        _ => bail!("a client or metrics URL asks for TLS, which needs --cert-file and --key-file, or else --auto-tls"),
    };
    if let (Some(setting), None) = (demands, &settings.ca) {
        bail!("{setting} needs --trusted-ca-file, the CA of the clients' certificates");
    }
    settings.restrictions = restrictions(given, OF_CLIENTS)?;
    settings.tls12_suites = tls12_suites(given, warnings)?;
    Ok(Some(settings))
}

fn tls12_suites(given: &Given, warnings: &mut Vec<String>) -> Result<Option<Vec<u16>>> {
    match given.text("tls-min-version") {
        "TLS1.2" => {}
        "TLS1.3" => return Ok(Some(Vec::new())),
        _ => return Err(given.invalid("tls-min-version", "must be TLS1.2 or TLS1.3")),
    }
    let names = given.list("cipher-suites");
    if names.iter().any(|name| !name.starts_with("TLS_")) {
        return Err(given.invalid("cipher-suites", format!("must have names like {}", SUITES[0].0)));
    }
    let is_listed = |suite: &str| names.iter().any(|name| suite == *name || suite == format!("{name}_SHA256"));
    let suites: Vec<_> = SUITES.into_iter().filter(|(suite, _)| is_listed(suite)).map(|(_, number)| number).collect();
    if suites.is_empty() && !names.is_empty() {
        warnings
            .push(format!("{} has none that TLS 1.2 has here, so clients need TLS 1.3", given.origin("cipher-suites")));
    }
    Ok((!names.is_empty()).then_some(suites))
}

/// Certificates count only if there is an authority to check them by. Unless the node listens at a URL that `has_tls`,
/// it also needs the secret.
pub(super) fn for_peers(
    given: &Given,
    has_tls: bool,
    environment: &[(OsString, OsString)],
    warnings: &mut Vec<String>,
) -> Result<PeerTrust> {
    let files = match peer_files(given) {
        Err(error) if !has_tls => {
            warnings.push(format!("{error:#}; the files for peers are ignored"));
            None
        }
        files => files?,
    };
    let secret = match secret(environment) {
        Err(error) if has_tls && files.is_some() => {
            warnings.push(format!("{error:#}; only certificates are accepted from peers"));
            None
        }
        secret => secret?,
    };
    match (files, secret) {
        (Some(files), Some(secret)) => {
            if let Some(setting) = first_set(given, &OF_PEERS).filter(|_| !has_tls) {
                warnings.push(format!("{setting} does not restrict peers that show {PEER_SECRET}"));
            }
            Ok(PeerTrust::Both { files, secret, has_tls })
        }
        (Some(files), None) if has_tls => Ok(PeerTrust::Certificates(files)),
        (_, secret) => {
            if let Some(setting) = first_set(given, &OF_PEERS) {
                bail!("{setting} needs a peer URL with https://, and --peer-trusted-ca-file");
            }
            Ok(secret.map_or(PeerTrust::Nobody, PeerTrust::Secret))
        }
    }
}

/// `None` without an authority.
fn peer_files(given: &Given) -> Result<Option<HostFiles>> {
    let Some(ca) = file(given, "peer-trusted-ca-file")? else { return Ok(None) };
    let (Some(cert), Some(key)) = (file(given, "peer-cert-file")?, file(given, "peer-key-file")?) else {
        bail!("{} needs --peer-cert-file and --peer-key-file", given.origin("peer-trusted-ca-file"));
    };
    let mut files = HostFiles::new(ca, cert, key);
    files.client = match (file(given, "peer-client-cert-file")?, file(given, "peer-client-key-file")?) {
        (Some(cert), Some(key)) => Some((cert, key)),
        (None, None) => None,
        _ => bail!("--peer-client-cert-file and --peer-client-key-file need each other"),
    };
    files.restrictions = restrictions(given, OF_PEERS)?;
    files.checks_source = !given.is_on("peer-skip-client-san-verification");
    Ok(Some(files))
}

/// The schemes in `--initial-cluster`, whose URLs have been checked, for a node that listens at a URL that `has_tls` or not.
pub(super) fn initial_schemes(given: &Given, own_urls: &[String], has_tls: bool) -> PeerSchemes {
    let mut schemes = PeerSchemes { has_https: has_tls, own_urls: own_urls.to_vec(), ..PeerSchemes::default() };
    // The list is from before the change to https, and so says nothing of the others either.
    if has_tls && !own_urls.first().is_some_and(|url| has_https(url)) {
        return schemes;
    }
    let mut first_urls = BTreeMap::new();
    for (name, url) in given.list("initial-cluster").into_iter().filter_map(|item| item.split_once('=')) {
        first_urls.entry(name.trim()).or_insert(url);
    }
    // Files that were made from etcd's example keep its list of one member, whatever the name is.
    let is_alone = first_urls.len() == 1;
    for (name, url) in first_urls {
        match Url::parse(url) {
            Ok(url) if url.has_tls => schemes.has_https = true,
            Ok(url) if name != given.text("name") && !is_alone => schemes.http.extend(url.address()),
            _ => {}
        }
    }
    schemes
}

fn secret(environment: &[(OsString, OsString)]) -> Result<Option<Secret>> {
    let present = read_secret(PEER_SECRET, environment)?;
    let former = read_secret(FORMER_PEER_SECRET, environment)?;
    ensure!(present.is_some() || former.is_none(), "{FORMER_PEER_SECRET} needs {PEER_SECRET}, the new secret");
    Ok(present.map(|present| Secret { present, former }))
}

fn read_secret(variable: &str, environment: &[(OsString, OsString)]) -> Result<Option<String>> {
    let in_file = format!("{variable}_FILE");
    let find = |wanted: &str| {
        environment.iter().find(|(name, value)| name == wanted && !value.is_empty()).map(|(_, value)| value)
    };
    let text = match (find(variable), find(&in_file)) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => bail!("set {variable} or {in_file}, but not both"),
        (Some(text), None) => text.to_str().ok_or_else(|| anyhow!("{variable} is not in UTF-8"))?.to_owned(),
        // The path is not shown: it may be the secret itself.
        (None, Some(path)) => {
            read_text(Path::new(path)).with_context(|| format!("cannot read the file in {in_file}"))?
        }
    };
    let text = text.trim_start_matches('\u{feff}').trim();
    // Zeros come from UTF-16 without a byte order mark. They would make it another secret.
    ensure!(
        text.chars().count() >= SECRET_LENGTH && !text.contains([char::REPLACEMENT_CHARACTER, '\0']),
        "{variable} must be a text of at least {SECRET_LENGTH} random characters in UTF-8, as from `openssl rand -hex 32`"
    );
    Ok(Some(text.to_owned()))
}
