//! The certificates of the server, each with its [`Renewal`].

use anyhow::Result;
use raft_net::TlsIdentity;
use raft_net::hosts::{HostFiles, OtherCluster};
use raft_net::renewal::{Renewal, host_of};
use raft_net::tcp::{ServerIdentity, ServerSettings};
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::PeerTrust;

use super::schemes;

const OF_PORT: &str = "the certificate of `[etcd]`";

/// Loads that of the node. `other_cluster` is for a node in etcd mode.
pub(super) fn of_node(config: &NodeConfig, other_cluster: Option<OtherCluster>) -> Result<Renewal<TlsIdentity>> {
    let Some(drop_in) = &config.drop_in else { return Ok(config.certificate()?) };
    let trust = drop_in.peer_trust.clone();
    let mut holder = drop_in.holder(&config.cluster, config.id, config.listen);
    holder.other_cluster = other_cluster;
    let (files, crl) = match trust.clone() {
        PeerTrust::Certificates(files) | PeerTrust::Both { files, .. } => {
            let HostFiles { ca, cert, key, client, restrictions, .. } = files;
            let client = client.into_iter().flat_map(<[_; 2]>::from);
            ([cert, key, ca].into_iter().chain(client).collect(), restrictions.revocation_list)
        }
        PeerTrust::Secret(_) | PeerTrust::Nobody => (Vec::new(), None),
    };
    let load = {
        let (trust, holder) = (trust.clone(), holder.clone());
        move || trust.load(holder.clone())
    };
    let first = || anyhow::Ok(trust.identity(holder.clone(), &schemes::at_start(config, drop_in)?)?);
    let renewal = Renewal::new(files, crl, first, load.clone())?;
    if let PeerTrust::Both { has_tls: false, .. } = trust
        && let Err(error) = load()
    {
        tracing::warn!(%error, "the files for peers cannot be used, so this member reaches only those with http://");
    }
    Ok(renewal.advertised_at(vec![holder.address.clone()]))
}

/// Loads that of etcd's API, which clients are told to dial at the `advertised` URLs.
pub(super) fn of_port(settings: ServerSettings, advertised: Vec<String>) -> Result<Renewal<ServerIdentity>> {
    let ServerSettings { ca, cert, key, restrictions, .. } = settings.clone();
    let files = [cert, key].into_iter().chain(ca).collect();
    let load = move || ServerIdentity::load_with(&settings);
    let renewal = Renewal::new(files, restrictions.revocation_list, load.clone(), load)?;
    Ok(renewal.named(OF_PORT).advertised_at(advertised))
}

/// The warning for a certificate of etcd's API that lacks the host of `url`, which is `etcd.advertise`.
pub(super) fn lacks_host(certificate: &ServerIdentity, url: &str) -> Option<String> {
    let host = host_of(url);
    (!certificate.names(host)).then(|| {
        format!(
            "{OF_PORT} lacks {host} as a subject alternative name, so clients will refuse it; correct `etcd.advertise`, \
             or run `raft-node cert etcd --host {host}`"
        )
    })
}
