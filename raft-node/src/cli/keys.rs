//! The commands that read and write keys.

use std::ffi::OsStr;
use std::io::{self, IsTerminal as _, Read as _};

use anyhow::{Context as _, Result, bail};
use raft_node::Consistency;
use raft_node::client::{CasOutcome, Client, Page};
use raft_node::config::flags::is_descriptor;
use raft_node::kv::MAX_VALUE_BYTES;
use raft_node_kv::commands::{Command, Put, new_lease_id, request};
use rustix::fs::{OFlags, Stat, fcntl_getfl, fstat, stat};
use serde_json::json;

use super::args::{CasArgs, ClientArgs, DeleteArgs, Freshness, FreshnessArgs, GetArgs, PutArgs, ScanArgs, SessionArgs};
use super::commands::{client_config, report_interruption, require_store, with_client, with_config};
use super::{Done, history, output};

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
        None => {
            (args.start.as_deref().map_or_default(bytes).to_vec(), args.end.as_deref().map(|end| bytes(end).to_vec()))
        }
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
