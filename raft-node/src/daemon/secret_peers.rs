//! Follows the committed peer URLs of the members, and tells the node's identity who may show the secret.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use raft_core::{NodeId, Status};
use raft_net::TlsIdentity;
use raft_net::hosts::SecretPeers;
use raft_node::MemberInfo;
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::{DropIn, PEER_SECRET, PeerSchemes, PeerTrust};
use raft_node::config::flags::is_same_address;
use raft_node_etcd::url::{address_of, has_https};
use raft_node_kv::commands::Members;
use raft_node_kv::service::{Error, KvService, until_answered};
use tokio::sync::watch;
use tokio::time::sleep;

use super::application::KvApplication;
use super::errors::told;
use super::schemes;

const INTERVAL: Duration = Duration::from_millis(100);

type PeerAddresses = BTreeMap<NodeId, String>;

/// Runs until the node stops. It also runs without a secret or an authority, since the next start may have both.
pub(super) async fn follow(config: NodeConfig, application: Arc<KvApplication>, identity: watch::Sender<TlsIdentity>) {
    let Some(drop_in) = &config.drop_in else { return };
    let kv_service = &application.kv_service;
    let mut follower = Follower {
        config: &config,
        drop_in,
        application: &application,
        identity,
        logged: None,
        stored: None,
        has_warned: false,
    };
    tokio::select! {
        biased;
        _ = kv_service.raft().stopped() => {}
        Err(error) = follower.run(kv_service) => {
            // The node could not tell when a member changes to https.
            follower.publish(&PeerSchemes { has_https: true, ..PeerSchemes::default() });
            if error.downcast_ref() != Some(&Error::Stopped) {
                tracing::error!(error = told(&error), "cannot follow the peer URLs of the members: restart this node");
            }
        }
    }
}

struct Follower<'a> {
    config: &'a NodeConfig,
    drop_in: &'a DropIn,
    application: &'a KvApplication,
    identity: watch::Sender<TlsIdentity>,
    /// What the log was last told of.
    logged: Option<PeerSchemes>,
    /// What the file has.
    stored: Option<PeerSchemes>,
    /// Whether the log says that the file cannot be written.
    has_warned: bool,
}

impl Follower<'_> {
    async fn run(&mut self, kv_service: &KvService) -> Result<()> {
        let (raft, own) = (kv_service.raft(), self.config.id);
        let records = || until_answered(|| kv_service.member_records());
        self.stored = schemes::read(self.config)?;
        let mut known = if let Some(stored) = self.stored.clone() {
            stored
        } else {
            // The data are from an earlier version.
            let members = raft.addresses().borrow().clone();
            let flags =
                PeerSchemes { own_urls: self.drop_in.peer_urls.clone(), ..self.drop_in.initial_schemes.clone() };
            let known = judge(own, &members, &records().await?, &flags);
            self.publish(&known);
            self.store(&known).await;
            known
        };
        // Until this read is answered, the store may be older than the file.
        until_answered(|| kv_service.state()).await?;
        let mut committed = None;
        let mut changes = kv_service.changes();
        loop {
            let status = raft.status().await.map_err(|_| Error::Stopped)?;
            if status.membership_index <= status.commit_index {
                committed = Some(addresses(&status, &raft.addresses().borrow()));
            }
            if let Some(members) = &committed {
                known = judge(own, members, &records().await?, &known);
                self.log(&known);
            }
            self.publish(&known);
            self.store(&known).await;
            if self.stored.as_ref() == Some(&known) {
                changes.next(INTERVAL).await;
            } else {
                sleep(INTERVAL).await;
            }
        }
    }

    fn publish(&self, known: &PeerSchemes) {
        let has_only_https = known.http.is_empty() && begins_with_https(&known.own_urls);
        self.application.has_only_https_peers.store(has_only_https, Ordering::Relaxed);
        self.allow(self.drop_in.peer_trust.secret_peers(known));
    }

    fn allow(&self, peers: SecretPeers) {
        if *self.identity.borrow().secret_peers() != peers {
            self.identity.send_modify(|tls| *tls = tls.clone().with_secret_peers(peers));
        }
    }

    /// Says for whom the secret counts, at the start and after each change.
    fn log(&mut self, known: &PeerSchemes) {
        if self.logged.as_ref() == Some(known) {
            return;
        }
        self.logged = Some(known.clone());
        let trust = &self.drop_in.peer_trust;
        match trust.secret_peers(known) {
            SecretPeers::At(addresses) if addresses.is_empty() => {
                tracing::info!("{PEER_SECRET} is accepted from nobody");
            }
            SecretPeers::At(addresses) => tracing::warn!(
                ?addresses,
                "{PEER_SECRET} is accepted in place of a certificate from these members, whose peer URLs have http://"
            ),
            _ => {}
        }
        let listens_at_https = matches!(trust, PeerTrust::Certificates(_) | PeerTrust::Both { has_tls: true, .. });
        if listens_at_https && !begins_with_https(&known.own_urls) {
            tracing::warn!(
                "this member listens at https://, but is listed with http://, so the secret can replace its \
                 certificate; run `etcdctl member update {:x} --peer-urls https://{}`",
                self.config.id.0,
                self.drop_in.address
            );
        }
    }

    async fn store(&mut self, known: &PeerSchemes) {
        if self.stored.as_ref() == Some(known) {
            return;
        }
        let (config, schemes) = (self.config.clone(), known.clone());
        match tokio::task::spawn_blocking(move || schemes::write(&config, &schemes)).await {
            Ok(Ok(())) => (self.stored, self.has_warned) = (Some(known.clone()), false),
            Ok(Err(error)) if !self.has_warned => {
                self.has_warned = true;
                tracing::warn!(error = told(&error), "the members' peer URLs are not stored yet; will keep trying");
            }
            _ => {}
        }
    }
}

/// The members' addresses. `dialled` has those of founders, which the log may lack.
fn addresses(status: &Status, dialled: &PeerAddresses) -> PeerAddresses {
    let address = |id: NodeId| {
        let logged = MemberInfo::decode(&status.membership.info(id)).map(|info| info.address);
        let address = logged.filter(|address| !address.is_empty()).or_else(|| dialled.get(&id).cloned());
        (id, address.unwrap_or_default())
    };
    status.membership.members().into_iter().map(address).collect()
}

/// The schemes of the `members`, by their `records`. A member keeps the scheme that it had `before` if it has no record,
/// like a founder that has not run yet, or if its record has http at another address, as after a move that has failed.
fn judge(own: NodeId, members: &PeerAddresses, records: &Members, before: &PeerSchemes) -> PeerSchemes {
    let mut known = PeerSchemes { own_urls: before.own_urls.clone(), ..PeerSchemes::default() };
    for (id, address) in members {
        let urls = records.get(&id.0).map_or(&[][..], |record| &record.peer_urls);
        let is_current = urls.first().is_some_and(|url| address_of(url).is_ok_and(|it| is_same_address(&it, address)));
        let was_https = if *id == own && !before.own_urls.is_empty() {
            begins_with_https(&before.own_urls)
        } else {
            before.has_https && !before.http.iter().any(|known| is_same_address(known, address))
        };
        if begins_with_https(urls) || (was_https && !is_current) {
            known.has_https = true;
        } else if *id != own {
            known.http.insert(address.clone());
        }
        if *id == own && is_current {
            known.own_urls = urls.to_vec();
        }
    }
    known
}

fn begins_with_https(urls: &[String]) -> bool {
    urls.first().is_some_and(|url| has_https(url))
}

#[cfg(test)]
mod tests {
    use raft_node_kv::commands::Member;

    use super::*;

    fn schemes(http: &[&str], has_https: bool) -> PeerSchemes {
        PeerSchemes {
            http: http.iter().map(|address| (*address).to_owned()).collect(),
            has_https,
            own_urls: Vec::new(),
        }
    }

    /// As node 1 of the members 1 to 3, which are at `a:1`, `b:1` and `c:1`.
    fn judged(urls: &[(u64, &str)], before: &PeerSchemes) -> PeerSchemes {
        let members = [(1, "a:1"), (2, "b:1"), (3, "c:1")].map(|(id, address)| (NodeId(id), address.to_owned()));
        let record =
            |(id, url): &(u64, &str)| (*id, Member { peer_urls: vec![(*url).to_owned()], ..Member::default() });
        let known = judge(NodeId(1), &members.into(), &urls.iter().map(record).collect(), before);
        PeerSchemes { own_urls: Vec::new(), ..known }
    }

    #[test]
    fn only_other_members_with_http_may_show_the_secret() {
        let (plain, one) = (schemes(&["b:1", "c:1"], false), (1, "http://a:1"));
        assert_eq!(judged(&[one, (2, "http://b:1"), (3, "http://c:1")], &schemes(&[], true)), plain);
        assert_eq!(judged(&[one, (2, "http://b:1"), (3, "https://c:1")], &plain), schemes(&["b:1"], true));
        assert_eq!(judged(&[one, (4, "http://removed:1")], &plain), plain);
        assert_eq!(judged(&[one, (2, "http://d:1"), (3, "https://e:1")], &plain), schemes(&["b:1"], true));
        assert_eq!(judged(&[one, (2, "http://c:1"), (3, "https://c:1")], &plain), schemes(&["b:1"], true));
    }

    #[test]
    fn a_record_with_http_at_another_address_opens_neither_address() {
        let closed = schemes(&[], true);
        assert_eq!(judged(&[1, 2, 3].map(|id| (id, "http://localhost:2380")), &closed), closed);
    }

    #[test]
    fn a_founder_without_a_record_keeps_its_scheme() {
        for before in [schemes(&["b:1", "c:1"], false), schemes(&["b:1"], true), schemes(&[], true)] {
            assert_eq!(judged(&[], &before), before);
        }
    }
}
