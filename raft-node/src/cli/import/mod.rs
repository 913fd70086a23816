//! `raft-node import`: makes a backup of the keys and leases of a running etcd, for `raft-node restore`.

mod access;
mod connection;
mod endpoint;
mod source;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::BytesMut;
use clap::Args;
use raft_core::NodeId;
use raft_node::StateMachine as _;
use raft_node::kv::{KvIdentity, KvOptions, KvStore};
use raft_node_kv::commands::{KeyRange, KeyValue, Query, Range, Request, Response, Slice, request};
use raft_node_kv::{Import, commands};
use raft_node_runtime::NewBackup;
use serde_json::json;

use self::access::{Access, AccessArgs};
use self::connection::Connection;
use self::source::EtcdSource;
use super::progress::{Amount, Progress};
use super::scratch::Scratch;
use super::{Done, limits, offline, output};

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    #[command(flatten)]
    etcd: AccessArgs,
    /// Take the keys as they were when the import began, even if etcd is written to meanwhile: for a rehearsal
    #[arg(long)]
    allow_writes: bool,
    /// Import even if etcd has authentication on. Users and roles stay behind, so every client may then use all keys
    #[arg(long)]
    without_users: bool,
    /// Print JSON, errors too
    #[arg(long)]
    pub(super) json: bool,
    /// The new regular file; its disk needs free space for twice the size of the data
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
    let backup = NewBackup::create(&args.file)?;
    let access = Access::new(&args.etcd)?;
    let mut source = EtcdSource(runtime.block_on(Connection::open(&access))?);
    if !args.without_users {
        let has_authentication = runtime.block_on(source.0.has_authentication());
        ensure!(
            !has_authentication
                .context("cannot tell whether etcd has authentication on; --without-users does not ask")?,
            "etcd has authentication on, but an import drops users and roles, so any client could use all keys\n\
             to keep them, `raft-node restore` a file from `etcdctl snapshot save`; else add --without-users"
        );
    }
    let progress = Progress::new(args.json);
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
        runtime.block_on(source.check_unchanged(read_at))?;
    }
    let bytes = backup.finish().with_context(|| format!("cannot write {}", args.file.display()))?;
    drop(progress);
    let Summary { revision, keys, leases, .. } = copied;
    if args.json {
        output::json(&json!({ "keys": keys, "leases": leases, "revision": revision, "bytes": bytes }))?;
    } else {
        output::text(&format!(
            "{}: {bytes} bytes, {keys} keys and {leases} leases, verified; the revision is {revision}\n\
             etcd's users and roles stay behind: authentication is off in the new cluster\n\
             to bootstrap a cluster from it, run `raft-node restore` for a node with an empty data directory",
            args.file.display()
        ))?;
    }
    Ok(Done::Ok)
}

/// Loads the copy into a store beside it, as a node would, and reads everything.
fn verify(backup: &NewBackup, file: &Path, total: u64, progress: &Progress) -> Result<Summary> {
    fn ask<R: Request<Message = Query>>(store: &mut KvStore, query: R) -> Result<R::Reply> {
        let query = &query.into_message();
        let mut answer = BytesMut::new();
        store.query(&commands::encode(query), &mut answer)?;
        Ok(commands::decode::<Response<R::Reply>>(&answer)?.result?)
    }
    progress.show("verifying the copy", Amount::Keys { done: 0, total });
    let dir = Scratch::create(file.with_added_extension("verify"))?;
    let mut store =
        KvStore::open(dir.path(), &KvIdentity { cluster: "import".into(), node: NodeId(1) }, &KvOptions::default())?;
    let (meta, mut state) = backup.read()?;
    store.restore(&meta, &mut state)?;
    let mut found = Summary { leases: ask(&mut store, request::Leases)?.len(), ..Summary::default() };
    let mut keys = Some(KeyRange::ALL);
    while let Some(rest) = keys {
        let slice: Slice = ask(&mut store, request::Slice { range: Range::of(rest), continues: false })?;
        slice.items.iter().for_each(|item| found.add(item));
        (found.revision, keys) = (slice.revision, slice.next.map(|start| KeyRange { start, ..KeyRange::ALL }));
        progress.show("verifying the copy", Amount::Keys { done: found.keys, total });
    }
    Ok(found)
}
