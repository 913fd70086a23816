//! The commands that read and write keys.

use std::ffi::OsStr;
use std::future::Future;
use std::io::{self, IsTerminal as _, Read as _};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use raft_core::NodeId;
use raft_net::PeerIdentity;
use raft_node::Consistency;
use raft_node::client::{self, CasOutcome, Client, ClientConfig, Page};
use raft_node::config::ClientFile;
use raft_node::config::flags::{Variables, is_descriptor};
use raft_node::kv::MAX_VALUE_BYTES;
use raft_node_cluster::status::{app_version, is_store};
use raft_node_kv::commands::{Command, Put, new_lease_id, request};
use rustix::fs::{OFlags, Stat, fcntl_getfl, fstat, stat};
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::{
    CasArgs, ClientArgs, DeleteArgs, Done, Freshness, FreshnessArgs, GetArgs, PutArgs, ScanArgs, SessionArgs,
    TransferArgs, history, output, signals,
};

/// Most keys in one request of a scan.
const PAGE: u32 = 1000;

pub(super) fn put(args: &PutArgs) -> Result<Done> {
    write(&args.client, &args.session, &args.value, async |client, value| {
        let revision = match args.ttl {
            Some(ttl) => put_with_lease(&client, Put::new(bytes(&args.key).to_vec(), value), ttl).await?,
            None => client.put(bytes(&args.key), &value).await?,
        };
        output::line(&args.client, &json!({ "revision": revision }), &format!("revision {revision}"))?;
        Ok(Done::Ok)
    })
}

/// A lease that is left without its key ends by itself.
async fn put_with_lease(client: &Client, put: Put, ttl: i64) -> Result<u64> {
    let lease = new_lease_id();
    let put = Put { lease, ..put };
    Command::Put(put.clone()).check(raft_node_kv::commands::MAX_OPERATIONS)?;
    history::write(client, request::Grant { lease, ttl }).await?;
    Ok(history::write(client, put).await?.0.cast_unsigned())
}

pub(super) fn get(args: &GetArgs) -> Result<Done> {
    with_client(&args.client, false, async |client| {
        let key = bytes(&args.key);
        match client.get(key, consistency(&args.freshness)).await? {
            Some(found) if args.client.json => {
                output::json(&output::key_value(key, found.revision, &found.value))?;
                Ok(Done::Ok)
            }
            Some(found) => {
                output::raw(&found.value)?;
                Ok(Done::Ok)
            }
            None => not_found(&args.client),
        }
    })
}

pub(super) fn delete(args: &DeleteArgs) -> Result<Done> {
    write(&args.client, &args.session, OsStr::new(""), async |client, _| {
        if !client.delete(bytes(&args.key)).await? {
            return not_found(&args.client);
        }
        output::line(&args.client, &json!({ "existed": true }), "deleted")?;
        Ok(Done::Ok)
    })
}

pub(super) fn cas(args: &CasArgs) -> Result<Done> {
    write(&args.client, &args.session, &args.value, async |client, value| {
        match client.cas(bytes(&args.key), args.expected, &value).await? {
            CasOutcome::Written { revision } => {
                let json = json!({ "written": true, "revision": revision });
                output::line(&args.client, &json, &format!("revision {revision}"))?;
                Ok(Done::Ok)
            }
            CasOutcome::Mismatch { current } => {
                if args.client.json {
                    output::json(&json!({ "written": false, "current": current }))?;
                } else if current == 0 {
                    output::hint("not written: the key does not exist");
                } else {
                    output::hint(&format!("not written: the key has revision {current}"));
                }
                Ok(Done::NotFound)
            }
        }
    })
}

pub(super) fn scan(args: &ScanArgs) -> Result<Done> {
    let (start, end) = match &args.prefix {
        Some(prefix) => (bytes(prefix).to_vec(), end_of_prefix(bytes(prefix))),
        None => (
            args.start.as_deref().map(bytes).unwrap_or_default().to_vec(),
            args.end.as_deref().map(|end| bytes(end).to_vec()),
        ),
    };
    with_client(&args.client, false, async |client| {
        let page = scan_pages(&client, start, end.as_deref(), args).await?;
        if args.client.json {
            let items: Vec<_> =
                page.items.iter().map(|item| output::key_value(&item.key, item.revision, &item.value)).collect();
            output::json(&json!({ "items": items, "more": page.more }))?;
        } else {
            output::table(&page)?;
        }
        Ok(Done::Ok)
    })
}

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

/// Reads pages until the limit of the command is reached.
async fn scan_pages(client: &Client, mut start: Vec<u8>, end: Option<&[u8]>, args: &ScanArgs) -> Result<Page> {
    let limit = args.limit as usize;
    let mut all = Page { items: Vec::new(), more: true };
    while all.more && all.items.len() < limit {
        let wanted = PAGE.min((limit - all.items.len()) as u32);
        let page = client.scan(&start, end, wanted, consistency(&args.freshness)).await?;
        all.more = page.more;
        all.items.extend(page.items);
        let Some(last) = all.items.last() else { break };
        // The smallest key above `last`.
        start = [&last.key[..], &[0]].concat();
    }
    Ok(all)
}

/// Runs a command that changes a key, with a client and the value. A wrong file is reported before the value is waited for.
fn write<F: Future<Output = Result<Done>>>(
    args: &ClientArgs,
    session: &SessionArgs,
    value: &OsStr,
    work: impl FnOnce(Client, Vec<u8>) -> F,
) -> Result<Done> {
    let mut config = client_config(args)?;
    config.sessions = !session.no_session;
    let value = if value == "-" { read_value(args)? } else { bytes(value).to_vec() };
    report_interruption(args);
    with_config(args, config, async |client| {
        require_store(&client).await?;
        work(client, value).await
    })
}

/// Fails unless the cluster runs the key-value store. Any other state machine would take a command for one of its own.
pub(super) async fn require_store(client: &Client) -> Result<()> {
    let status = client.status_of_any().await?;
    if is_store(&status) {
        return Ok(());
    }
    let what = match app_version(&status) {
        Some(_) => "is a `Replica`, whose own program calls `Replica::submit`",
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
            "{}: the certificate {} is for {name}, not for a client of cluster `{}`; `raft-node cert client` makes one",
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

fn not_found(args: &ClientArgs) -> Result<Done> {
    if args.json {
        output::json(&serde_json::Value::Null)?;
    } else {
        output::hint("no such key");
    }
    Ok(Done::NotFound)
}

fn consistency(args: &FreshnessArgs) -> Consistency {
    match args.consistency {
        _ if args.stale => Consistency::Stale,
        Freshness::Linearizable => Consistency::Linearizable,
        Freshness::Lease => Consistency::Lease,
        Freshness::Stale => Consistency::Stale,
    }
}

/// Arguments are bytes on Unix, and keys are bytes.
fn bytes(text: &OsStr) -> &[u8] {
    text.as_encoded_bytes()
}

/// Reads a value from standard input.
fn read_value(args: &ClientArgs) -> Result<Vec<u8>> {
    let stdin = io::stdin();
    let input = fstat(&stdin)?;
    let is_input = |file: Stat| (file.st_dev, file.st_ino) == (input.st_dev, input.st_ino);
    // Rust opens /dev/null for reading and writing in place of a closed descriptor, and reads nothing from one that is
    // only for writing. Either would overwrite the key with an empty value.
    let mode = fcntl_getfl(&stdin)? & OFlags::RWMODE;
    if mode == OFlags::WRONLY || mode == OFlags::RDWR && stat("/dev/null").is_ok_and(is_input) {
        bail!("standard input is closed, so `-` has no value to read; for an empty value, write \"\"");
    }
    if args.config.as_ref().is_some_and(|file| is_descriptor(file) && stat(file).is_ok_and(is_input)) {
        bail!("standard input cannot hold both the file of --config and the value");
    }
    if stdin.is_terminal() {
        output::notice(args, "waiting", "type the value, and end it with Ctrl-D");
    }
    let mut value = Vec::new();
    // One more than allowed, so that what is too long is refused without being read to its end.
    stdin
        .take(MAX_VALUE_BYTES as u64 + 1)
        .read_to_end(&mut value)
        .context("cannot read the value from standard input")?;
    if value.len() > MAX_VALUE_BYTES {
        bail!("the value on standard input is over the limit: no node takes more than {MAX_VALUE_BYTES} bytes");
    }
    Ok(value)
}

/// The smallest key above all keys that begin with `prefix`; `None` when there is none.
fn end_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let keep = prefix.iter().rposition(|&byte| byte != u8::MAX)?;
    let mut end = prefix[..=keep].to_vec();
    end[keep] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_where_it_should() {
        assert_eq!(end_of_prefix(b"ab"), Some(b"ac".to_vec()));
        assert_eq!(end_of_prefix(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!(end_of_prefix(b"\xff"), None);
        assert_eq!(end_of_prefix(b""), None);
    }
}
