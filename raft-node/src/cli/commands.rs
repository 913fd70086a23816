//! What all commands that talk to a cluster need: a client, and its errors. Also `raft-node transfer`.

use std::collections::BTreeMap;
use std::future::Future;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use raft_core::NodeId;
use raft_net::PeerIdentity;
use raft_node::client::{self, Client, ClientConfig};
use raft_node::config::ClientFile;
use raft_node::config::flags::Variables;
use raft_node_api::facts::Facts;
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::{ClientArgs, Done, TransferArgs, output, signals};

pub(super) fn transfer(args: &TransferArgs) -> Result<Done> {
    with_client(&args.client, false, async |client| {
        report_interruption(&args.client);
        let leader = client.transfer_leadership(args.to.map(NodeId)).await?;
        if let Some(to) = args.to.filter(|to| *to != leader.0) {
            bail!("node {leader} leads now, not node {to}");
        }
        output::line(&args.client, &json!({ "leader": leader.0 }), &format!("node {leader} leads"))?;
        Ok(Done::Ok)
    })
}

/// Fails unless the cluster runs the key-value store. Any other state machine would take a command for one of its own.
pub(super) async fn require_store(client: &Client) -> Result<()> {
    let status = client.status_of_any().await?;
    let facts = Facts::of(&status);
    if facts.is_store {
        return Ok(());
    }
    let what = match facts.app_version {
        Some(_) => "runs a `Replica` or `Shards`, whose commands come from `Replica::submit` or a `Remote`",
        None => "runs a state machine of its own program",
    };
    bail!("node {} has no key-value store: it {what}. Nothing was written", status.node)
}

/// From now on, SIGINT and SIGTERM say that the outcome is unknown. They still end the process, so a script stops, too.
pub(super) fn report_interruption(args: &ClientArgs) {
    // A shell has the commands that it runs in the background ignore SIGINT.
    let heeded = [SIGINT, SIGTERM].into_iter().filter(|signal| !signals::is_ignored(*signal));
    let message = "interrupted: the outcome is unknown, the change may or may not take effect";
    let line = if args.json { json!({ "error": message }).to_string() } else { output::labelled("error", message) };
    // Without this thread, the signals end the process in silence.
    let _ = thread::Builder::new().spawn(move || {
        let Ok(mut signals) = Signals::new(heeded) else { return };
        if let Some(signal) = signals.forever().next() {
            let _ = output::say_within(Duration::from_millis(200), move || output::hint(&line));
            let _ = emulate_default_handler(signal);
        }
    });
}

/// Sets up a client as the arguments say, and runs `work` with it.
pub(super) fn with_client<F: Future<Output = Result<Done>>>(
    args: &ClientArgs,
    sessions: bool,
    work: impl FnOnce(Client) -> F,
) -> Result<Done> {
    let mut config = client_config(args)?;
    config.sessions = sessions;
    with_config(args, config, work)
}

/// Runs `work` with a client that has these settings.
pub(super) fn with_config<F: Future<Output = Result<Done>>>(
    args: &ClientArgs,
    config: ClientConfig,
    work: impl FnOnce(Client) -> F,
) -> Result<Done> {
    with_own_client(|| connect(args, config), work)
}

/// A client that connects as the arguments say.
pub(super) fn connect(args: &ClientArgs, config: ClientConfig) -> Result<Client, client::Error> {
    if args.tcp { Client::over_tcp(config) } else { Client::new(config) }
}

/// Runs `work` with the client that `make` returns.
pub(super) fn with_own_client<F: Future<Output = Result<Done>>>(
    make: impl FnOnce() -> Result<Client, client::Error>,
    work: impl FnOnce(Client) -> F,
) -> Result<Done> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start tokio")?;
    let done = runtime.block_on(async {
        let client = make()?;
        let done = work(client.clone()).await;
        client.close().await;
        done
    });
    // Does not wait for name lookups that are still under way.
    runtime.shutdown_background();
    done
}

/// Settings of the client, from its file and the environment. The timeout of the arguments comes first.
pub(super) fn client_config(args: &ClientArgs) -> Result<ClientConfig> {
    client_config_of(args, ClientFile::of_program(args.config.as_deref(), Variables::of_client(std::env::vars_os()))?)
}

/// The same with a `file` that has been read.
pub(super) fn client_config_of(args: &ClientArgs, file: ClientFile) -> Result<ClientConfig> {
    let tls = file.tls.load()?;
    let name = tls.name();
    if name.cluster != file.cluster || !matches!(name.identity, PeerIdentity::Client { .. }) {
        bail!(
            "{}: the certificate {} is for {name}, not for a client of cluster `{}`\n`raft-node cert client` makes one",
            args.config.as_deref().unwrap_or("RAFT_CLIENT_TLS_CERT".as_ref()).display(),
            file.tls.cert.display(),
            file.cluster
        );
    }
    let mut config = ClientConfig::new(file.nodes, tls);
    config.read_from = file.read_from;
    if let Some(timeout) = args.timeout.or(file.timeout) {
        config.timeout = timeout;
        config.attempt_timeout = config.attempt_timeout.min(timeout);
    }
    Ok(config)
}

/// Fails if every node refuses the client's certificate, which no waiting changes.
pub(super) fn check_admitted<T>(answers: &BTreeMap<NodeId, Result<T, client::Error>>) -> Result<(), client::Error> {
    let is_refusal = |answer: &Result<T, _>| matches!(answer, Err(client::Error::CertificateRefused { .. }));
    match answers.values().next() {
        Some(Err(error)) if answers.values().all(is_refusal) => Err(error.clone()),
        _ => Ok(()),
    }
}

/// Why this node has not answered. Of a timeout's message, which is about all nodes, only the part about this one.
pub(super) fn reason(id: NodeId, error: &client::Error) -> String {
    match error {
        client::Error::Timeout { nodes, .. } => nodes.0.get(&id).cloned().unwrap_or_else(|| error.to_string()),
        client::Error::CertificateRefused { why, .. } => why.clone(),
        other => other.to_string(),
    }
}
