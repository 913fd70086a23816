//! `raft-node import`: makes a backup of the keys and leases of a running etcd, for `raft-node restore`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::BytesMut;
use clap::Args;
use futures_util::stream::{self, StreamExt as _};
use raft_core::NodeId;
use raft_node::StateMachine as _;
use raft_node::kv::history::{self, KeyRange, KeyValue, Query, Range, Response, Slice};
use raft_node::kv::{Import, KvIdentity, KvOptions, KvStore, MAX_KEY_BYTES, MAX_VALUE_BYTES};
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{self as pb, auth_client::AuthClient, kv_client::KvClient};
use raft_node_etcd_proto::etcdserverpb::{lease_client::LeaseClient, watch_client::WatchClient};
use raft_node_etcd_proto::mvccpb::{self, event::EventType};
use raft_node_runtime::NewBackup;
use serde::de::DeserializeOwned;
use serde_json::json;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::progress::{Amount, Progress};
use super::{Done, limits, offline, output};

/// Bytes that a page of keys should have, and its keys at first and at most. etcd counts the rest of the keys for each.
const PAGE_BYTES: usize = 32 << 20;
const PAGE_KEYS: [usize; 2] = [64, 50_000];
/// How long etcd may take to accept a connection, and to answer.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
const ANSWER_WITHIN: Duration = Duration::from_mins(2);

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// URL of a member of etcd, like `https://10.0.0.1:2379`; of a list with commas, the first that answers
    #[arg(long, alias = "endpoint", value_name = "URL", required = true, value_delimiter = ',')]
    endpoints: Vec<String>,
    /// Certificate of the authority that has signed etcd's; needed for https
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate for etcd
    #[arg(long, value_name = "FILE", requires_all = ["key", "cacert"])]
    cert: Option<PathBuf>,
    /// Its key
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// User of etcd who may read all keys
    #[arg(long, value_name = "NAME:PASSWORD", env = "ETCDCTL_USER", hide_env_values = true)]
    user: Option<String>,
    /// Take the keys as they were when the import began, even if etcd is written to meanwhile: for a rehearsal
    #[arg(long)]
    allow_writes: bool,
    /// Print JSON, errors too
    #[arg(long)]
    pub(super) json: bool,
    /// The new file; its disk needs room for twice the keys
    #[arg(value_name = "BACKUP")]
    file: PathBuf,
}

/// What has been copied, or is found in the copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Summary {
    revision: i64,
    keys: u64,
    checksum: u32,
    leases: usize,
}

impl Summary {
    fn add(&mut self, item: &KeyValue) {
        (self.keys, self.checksum) = (self.keys + 1, item.checksum(self.checksum));
    }
}

pub(super) fn run(args: &ImportArgs) -> Result<Done> {
    offline::keep_files_private();
    limits::raise_for_files();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start tokio")?;
    let (backup, progress) = (NewBackup::create(&args.file)?, Progress::new(args.json));
    let source = runtime.block_on(Source::connect(args))?;
    let mut copied = Err(anyhow!("nothing was copied"));
    let written = backup.write(|out| {
        copied = runtime.block_on(source.copy(Import::new(out), &progress));
        Ok(())
    });
    let copied = copied?;
    written.with_context(|| format!("cannot write {}", args.file.display()))?;
    let (read_at, copied) = copied;
    let found = verify(&backup, &args.file, copied.keys, &progress).context("the copy cannot be verified")?;
    ensure!(found == copied, "the copy differs from what etcd has sent: {found:?} instead of {copied:?}");
    if !args.allow_writes {
        let now = runtime.block_on(source.check_unchanged(read_at))?;
        if now >= copied.revision && !args.json {
            let warning = "warning: leases have ended in etcd meanwhile, so its watchers know later revisions: \
                           run `raft-node history bump` after the restore";
            progress.above(|| output::hint(warning));
        }
    }
    let bytes = backup.finish().with_context(|| format!("cannot write {}", args.file.display()))?;
    drop(progress);
    let Summary { revision, keys, leases, .. } = copied;
    if args.json {
        output::json(&json!({ "keys": keys, "leases": leases, "revision": revision, "bytes": bytes }))?;
    } else {
        output::text(&format!(
            "{}: {bytes} bytes, {keys} keys and {leases} leases, verified; the revision is {revision}\n\
             a node with an empty data directory can begin a cluster with it: `raft-node restore`",
            args.file.display()
        ))?;
    }
    Ok(Done::Ok)
}

struct Source {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn refused(status: tonic::Status) -> anyhow::Error {
    anyhow!("etcd answers: {} ({})", status.message(), status.code())
}

impl Source {
    async fn connect(args: &ImportArgs) -> Result<Source> {
        let mut channel = Err(anyhow!("--endpoints names no URL"));
        for url in &args.endpoints {
            channel = Self::dial(args, url.trim()).await.with_context(|| format!("cannot connect to etcd at {url}"));
            if channel.is_ok() {
                break;
            }
        }
        let mut source = Source { channel: channel?, token: None };
        if let Some(user) = &args.user {
            let (name, password) = user.split_once(':').context("--user must be NAME:PASSWORD")?;
            let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
            let token = AuthClient::new(source.channel.clone())
                .authenticate(request)
                .await
                .map_err(refused)?
                .into_inner()
                .token;
            source.token = Some(token.parse().context("etcd's token is no text")?);
        }
        Ok(source)
    }

    async fn dial(args: &ImportArgs, url: &str) -> Result<Channel> {
        let scheme = if args.cacert.is_some() { "https" } else { "http" };
        let url = if url.contains("://") { url.to_owned() } else { format!("{scheme}://{url}") };
        ensure!(url.starts_with(&format!("{scheme}://")), "https needs --cacert, and --cacert needs https");
        let mut endpoint = Endpoint::from_shared(url)?.connect_timeout(CONNECT_WITHIN).timeout(ANSWER_WITHIN);
        if let Some(ca) = &args.cacert {
            let read = |path: &Path| std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
            let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(ca)?));
            if let Some((cert, key)) = args.cert.as_deref().zip(args.key.as_deref()) {
                tls = tls.identity(Identity::from_pem(read(cert)?, read(key)?));
            }
            endpoint = endpoint.tls_config(tls)?;
        }
        Ok(endpoint.connect().await?)
    }

    fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    async fn range(&self, keys: KeyRange, revision: i64, limit: usize) -> Result<pb::RangeResponse> {
        let limit = limit.try_into()?;
        let request =
            pb::RangeRequest { key: keys.start, range_end: keys.end, revision, limit, ..pb::RangeRequest::default() };
        let mut client = KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        Ok(client.range(self.request(request)).await.map_err(refused)?.into_inner())
    }

    /// The current revision, and the number of all keys.
    async fn head(&self) -> Result<(i64, u64)> {
        let first = self.range(KeyRange::ALL, 0, 1).await?;
        Ok((first.header.context("etcd's answer has no header")?.revision, first.count.cast_unsigned()))
    }

    /// Copies the keys of one revision, and the leases. Returns that revision, too. The copy has no history, and
    /// begins above all revisions that etcd has made by then.
    async fn copy(&self, mut import: Import<'_>, progress: &Progress) -> Result<(i64, Summary)> {
        let (revision, total) = self.head().await?;
        ensure!((1..1 << 60).contains(&revision), "etcd's revision, {revision}, makes no sense");
        let (mut copied, mut keys, mut limit) = (Summary::default(), KeyRange::ALL, PAGE_KEYS[0]);
        loop {
            progress.show("copying the keys", Amount::Keys { done: copied.keys, total });
            let page = self.range(keys.clone(), revision, limit).await?;
            let (more, count, mut bytes) = (page.more, page.kvs.len(), 1);
            for mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } in page.kvs {
                if key.len() > MAX_KEY_BYTES || value.len() > MAX_VALUE_BYTES {
                    let name = key[..key.len().min(100)].escape_ascii();
                    bail!(
                        "the key `{name}` cannot be imported: a key may have {MAX_KEY_BYTES} bytes, and a value {MAX_VALUE_BYTES}"
                    );
                }
                let item = KeyValue { key, value, create_revision, mod_revision, version, lease };
                import.add(&item).context("cannot write the backup")?;
                copied.add(&item);
                (keys, bytes) = (keys.after(&item.key), bytes + item.bytes());
            }
            if !more || count == 0 {
                break;
            }
            limit = (PAGE_BYTES * count / bytes).clamp(1, (4 * limit).min(PAGE_KEYS[1]));
        }
        ensure!(copied.keys == total, "etcd has sent {} keys, but counts {total}", copied.keys);
        let leases = self.leases().await?;
        copied.revision = self.head().await?.0.saturating_add(1);
        copied.leases = import.finish(copied.revision, &leases).context("cannot write the backup")?;
        Ok((revision, copied))
    }

    /// The time to live that each lease was granted.
    async fn leases(&self) -> Result<BTreeMap<i64, i64>> {
        let mut client = LeaseClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let mut leases = BTreeMap::new();
        for pb::LeaseStatus { id } in
            client.lease_leases(self.request(pb::LeaseLeasesRequest {})).await.map_err(refused)?.into_inner().leases
        {
            let request = self.request(pb::LeaseTimeToLiveRequest { id, keys: false });
            let lease = client.lease_time_to_live(request).await.map_err(refused)?.into_inner();
            leases.extend((lease.ttl >= 0).then_some((id, lease.granted_ttl)));
        }
        Ok(leases)
    }

    /// Fails if anything has happened since `revision`, except that leases have ended. They will in the copy, too.
    /// Returns the current revision.
    async fn check_unchanged(&self, revision: i64) -> Result<i64> {
        let (now, _) = self.head().await?;
        if now == revision {
            return Ok(now);
        }
        let leases = self.leases().await?;
        let KeyRange { start: key, end: range_end } = KeyRange::ALL;
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: revision + 1,
            prev_kv: true,
            ..Default::default()
        };
        let requests = stream::iter([pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }]);
        let mut client = WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let mut responses =
            client.watch(self.request(requests.chain(stream::pending()))).await.map_err(refused)?.into_inner();
        let is_expiry = |event: &mvccpb::Event| {
            event.r#type() == EventType::Delete
                && event.prev_kv.as_ref().is_some_and(|it| it.lease != 0 && !leases.contains_key(&it.lease))
        };
        while let Ok(Ok(Some(response))) = tokio::time::timeout(ANSWER_WITHIN, responses.message()).await
            && !response.canceled
            && response.events.iter().all(is_expiry)
        {
            if response.events.last().and_then(|event| event.kv.as_ref()).is_some_and(|item| item.mod_revision >= now) {
                return Ok(now);
            }
        }
        bail!(
            "etcd was written to during the import, from revision {revision} to {now}: stop its writers, or give --allow-writes"
        )
    }
}

/// Loads the copy into a store beside it, as a node would, and reads everything.
fn verify(backup: &NewBackup, file: &Path, total: u64, progress: &Progress) -> Result<Summary> {
    fn ask<T: DeserializeOwned>(store: &mut KvStore, query: &Query) -> Result<T> {
        let mut answer = BytesMut::new();
        store.query(&history::encode(query), &mut answer)?;
        Ok(history::decode::<Response<T>>(&answer)?.result?)
    }
    progress.show("verifying the copy", Amount::Keys { done: 0, total });
    let dir = Scratch::create(file.with_added_extension("verify"))?;
    let mut store =
        KvStore::open(&dir.0, &KvIdentity { cluster: "import".into(), node: NodeId(1) }, &KvOptions::default())?;
    let (meta, mut state) = backup.read()?;
    store.restore(&meta, &mut state)?;
    let mut found = Summary { leases: ask::<Vec<i64>>(&mut store, &Query::Leases)?.len(), ..Summary::default() };
    let mut keys = Some(KeyRange::ALL);
    while let Some(rest) = keys {
        let slice: Slice = ask(&mut store, &Query::Slice { range: Range::of(rest), continues: false })?;
        slice.items.iter().for_each(|item| found.add(item));
        (found.revision, keys) = (slice.revision, slice.next.map(|start| KeyRange { start, ..KeyRange::ALL }));
        progress.show("verifying the copy", Amount::Keys { done: found.keys, total });
    }
    Ok(found)
}

/// A folder that is removed when this is dropped.
struct Scratch(PathBuf);

impl Scratch {
    /// One that an interrupted import has left is replaced. It has a file that says so.
    fn create(dir: PathBuf) -> Result<Scratch> {
        const MARK: &str = "LOG.import";
        let create = || {
            if dir.join(MARK).exists() {
                std::fs::remove_dir_all(&dir)?;
            }
            std::fs::create_dir(&dir)?;
            std::fs::write(dir.join(MARK), "")
        };
        create().with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(Scratch(dir))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What stays is replaced the next time.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
