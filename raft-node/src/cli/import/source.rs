//! What the import reads from etcd.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::stream::{self, StreamExt as _};
use raft_node::kv::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use raft_node_etcd_proto::etcdserverpb::kv_client::KvClient;
use raft_node_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use raft_node_etcd_proto::etcdserverpb::watch_client::WatchClient;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{self as pb};
use raft_node_etcd_proto::mvccpb::event::EventType;
use raft_node_etcd_proto::mvccpb::{self};
use raft_node_kv::Import;
use raft_node_kv::commands::{KeyRange, KeyValue};

use super::Summary;
use super::connection::{Connection, Member};
use crate::cli::progress::{Amount, Progress};

/// Bytes that a page of keys should have, and its keys at first and at most. etcd counts the rest of the keys for each.
const PAGE_BYTES: usize = 32 << 20;
const PAGE_KEYS: [usize; 2] = [64, 50_000];

pub(super) struct EtcdSource<'a>(pub(super) Connection<'a>);

impl EtcdSource<'_> {
    async fn range(&mut self, keys: KeyRange, revision: i64, limit: usize) -> Result<pb::RangeResponse> {
        let limit = limit.try_into()?;
        let request =
            pb::RangeRequest { key: keys.start, range_end: keys.end, revision, limit, ..pb::RangeRequest::default() };
        let range = async |member: &Member| {
            let mut client = KvClient::new(member.channel()).max_decoding_message_size(usize::MAX);
            client.range(member.request(request.clone())).await
        };
        self.0.call(range).await
    }

    /// The current revision, and the number of all keys.
    async fn head(&mut self) -> Result<(i64, u64)> {
        let first = self.range(KeyRange::ALL, 0, 1).await?;
        Ok((first.header.context("etcd's answer has no header")?.revision, first.count.cast_unsigned()))
    }

    /// Copies the keys of one revision, and the leases. Returns that revision, too. The copy has no history, and
    /// begins above all revisions that etcd has made by then.
    pub(super) async fn copy(&mut self, mut import: Import<'_>, progress: &Progress) -> Result<(i64, Summary)> {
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
    async fn leases(&mut self) -> Result<BTreeMap<i64, i64>> {
        let client = |member: &Member| LeaseClient::new(member.channel()).max_decoding_message_size(usize::MAX);
        let list = async |member: &Member| client(member).lease_leases(member.request(pb::LeaseLeasesRequest {})).await;
        let mut leases = BTreeMap::new();
        for pb::LeaseStatus { id } in self.0.call(list).await?.leases {
            let request = pb::LeaseTimeToLiveRequest { id, keys: false };
            let ask = async |member: &Member| client(member).lease_time_to_live(member.request(request)).await;
            let lease = self.0.call(ask).await?;
            leases.extend((lease.ttl >= 0).then_some((id, lease.granted_ttl)));
        }
        Ok(leases)
    }

    /// Fails if anything has happened since `revision`, except that leases have ended. They will in the copy, too.
    pub(super) async fn check_unchanged(&mut self, revision: i64) -> Result<()> {
        let (now, _) = self.head().await?;
        if now == revision {
            return Ok(());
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
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let watch = async |member: &Member| {
            let mut client = WatchClient::new(member.channel()).max_decoding_message_size(usize::MAX);
            client.watch(member.request(stream::iter([create.clone()]).chain(stream::pending()))).await
        };
        // A watch with a token that has expired gets no error, but is canceled.
        self.0.sign_in().await?;
        let mut responses = self.0.call(watch).await?;
        let is_expiry = |event: &mvccpb::Event| {
            event.r#type() == EventType::Delete
                && event.prev_kv.as_ref().is_some_and(|it| it.lease != 0 && !leases.contains_key(&it.lease))
        };
        while let Ok(Ok(Some(response))) = tokio::time::timeout(self.0.answer_timeout(), responses.message()).await
            && !response.canceled
            && response.events.iter().all(is_expiry)
        {
            if response.events.last().and_then(|event| event.kv.as_ref()).is_some_and(|item| item.mod_revision >= now) {
                return Ok(());
            }
        }
        bail!(
            "etcd was written to during the import, from revision {revision} to {now}\n\
             stop its writers, or give --allow-writes"
        )
    }
}
