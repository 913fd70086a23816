//! How etcd is reached: the flags and variables of `etcdctl`, with their meaning there.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::builder::BoolishValueParser;
use clap::{ArgAction, Args};
use raft_net::tcp_client;
use raft_node_etcd_proto::etcdserverpb::AuthenticateRequest;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use rustls::ClientConfig;

use super::endpoint::Endpoint;
use crate::cli::parse_duration;

const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
/// How long etcd may take at least to accept a connection, and to answer. The times that suit `etcdctl` are too short for
/// a page of keys.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Debug, Args)]
pub(super) struct AccessArgs {
    /// Members of etcd, with commas between them, like `https://10.0.0.1:2379`; the first that answers is read
    /// [default: 127.0.0.1:2379]
    #[arg(long, alias = "endpoint", value_name = "URL", env = "ETCDCTL_ENDPOINTS", value_delimiter = ',')]
    endpoints: Vec<String>,
    /// Certificate of the CA that has signed etcd's [default: the system's CAs]
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT", hide_env_values = true)]
    cacert: Option<PathBuf>,
    /// Client certificate for etcd
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT", hide_env_values = true, requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY", hide_env_values = true, requires = "cert")]
    key: Option<PathBuf>,
    /// User of etcd who may read all keys; without a password, that is read from standard input
    #[arg(long, value_name = "NAME[:PASSWORD]", env = "ETCDCTL_USER", hide_env_values = true)]
    user: Option<String>,
    /// The user's password; then all of --user is the name
    #[arg(long, env = "ETCDCTL_PASSWORD", hide_env_values = true, allow_hyphen_values = true)]
    password: Option<String>,
    /// With `false`, endpoints without a scheme have TLS even without --cacert and --cert
    #[arg(
        long, value_name = "BOOL", env = "ETCDCTL_INSECURE_TRANSPORT", action = ArgAction::Set, num_args = 0..=1,
        require_equals = true, default_value = "true", default_missing_value = "true",
        value_parser = BoolishValueParser::new(), hide_possible_values = true
    )]
    insecure_transport: bool,
    /// Only asks for TLS: etcd's certificate is always verified
    #[arg(
        long, value_name = "BOOL", env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY", action = ArgAction::Set, num_args = 0..=1,
        require_equals = true, default_value = "false", default_missing_value = "true",
        value_parser = BoolishValueParser::new(), hide = true
    )]
    insecure_skip_tls_verify: bool,
    /// Not supported, and must not be taken for the default endpoint
    #[arg(long, value_name = "DOMAIN", env = "ETCDCTL_DISCOVERY_SRV", hide = true)]
    discovery_srv: Option<String>,
    /// How long a member may take to accept a connection, if more than 10s
    #[arg(long, value_name = "TIME", env = "ETCDCTL_DIAL_TIMEOUT", value_parser = parse_timeout)]
    dial_timeout: Option<Duration>,
    /// How long a member may take to answer, if more than 2m
    #[arg(long, value_name = "TIME", env = "ETCDCTL_COMMAND_TIMEOUT", value_parser = parse_timeout)]
    command_timeout: Option<Duration>,
}

/// `etcdctl` also takes zero.
fn parse_timeout(text: &str) -> Result<Duration, &'static str> {
    if matches!(text, "0" | "0s") { Ok(Duration::ZERO) } else { parse_duration(text) }
}

/// The same, with the files read.
pub(super) struct Access {
    pub(super) endpoints: Vec<Endpoint>,
    /// `None` if no endpoint has TLS.
    pub(super) tls: Option<Arc<ClientConfig>>,
    /// The user expects that etcd's certificate is not verified.
    pub(super) skips_verification: bool,
    pub(super) user: Option<AuthenticateRequest>,
    pub(super) dial_timeout: Duration,
    pub(super) answer_timeout: Duration,
}

impl Access {
    pub(super) fn new(args: &AccessArgs) -> Result<Access> {
        let has_tls =
            args.cacert.is_some() || args.cert.is_some() || !args.insecure_transport || args.insecure_skip_tls_verify;
        let endpoints = match &args.endpoints[..] {
            [] if args.discovery_srv.is_some() => {
                bail!("SRV records are not looked up: give --endpoints, which `etcdctl member list` shows")
            }
            [] => Endpoint::parse_all(&[DEFAULT_ENDPOINT.to_owned()], has_tls)?,
            given => Endpoint::parse_all(given, has_tls)?,
        };
        let tls = if endpoints.iter().any(|endpoint| endpoint.has_tls) { Some(Arc::new(tls(args)?)) } else { None };
        Ok(Access {
            endpoints,
            tls,
            skips_verification: args.insecure_skip_tls_verify,
            user: user(args)?,
            dial_timeout: args.dial_timeout.unwrap_or_default().max(DIAL_TIMEOUT),
            answer_timeout: args.command_timeout.unwrap_or_default().max(ANSWER_TIMEOUT),
        })
    }
}

fn tls(args: &AccessArgs) -> Result<ClientConfig> {
    let roots = match &args.cacert {
        Some(file) => tcp_client::trusted(file)?,
        None => tcp_client::usable(rustls_native_certs::load_native_certs().certs),
    };
    let mut config = tcp_client::config(roots, args.cert.as_deref().zip(args.key.as_deref()))?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

fn user(args: &AccessArgs) -> Result<Option<AuthenticateRequest>> {
    let Some(user) = args.user.as_deref().filter(|user| !user.is_empty()) else { return Ok(None) };
    let (name, password) = match (args.password.as_deref().filter(|given| !given.is_empty()), user.split_once(':')) {
        (Some(password), _) => (user, password.to_owned()),
        (None, Some((name, password))) => (name, password.to_owned()),
        (None, None) => (user, read_password().context("--user has no password, and --password is not given")?),
    };
    // Without a password, the user is the one in the client's certificate.
    Ok((!name.is_empty() && !password.is_empty()).then(|| AuthenticateRequest { name: name.to_owned(), password }))
}

/// Reads a line from standard input. A terminal does not show it.
fn read_password() -> Result<String> {
    let stdin = io::stdin();
    let modes = if stdin.is_terminal() { Some(tcgetattr(&stdin)?) } else { None };
    if let Some(mut hidden) = modes.clone() {
        hidden.local_modes.remove(LocalModes::ECHO);
        hidden.local_modes.insert(LocalModes::ECHONL);
        tcsetattr(&stdin, OptionalActions::Now, &hidden)?;
        // The password can be typed without the prompt, too.
        let _ = write!(io::stderr(), "Password: ");
    }
    let mut line = String::new();
    let read = stdin.read_line(&mut line);
    if let Some(modes) = modes {
        tcsetattr(&stdin, OptionalActions::Now, &modes)?;
    }
    ensure!(read? > 0, "standard input has none either");
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
