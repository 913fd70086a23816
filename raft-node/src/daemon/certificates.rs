//! Keeps a node's certificates valid: files that were replaced are read again without a restart, and the log warns
//! before a certificate expires.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail};
use raft_core::NodeId;
use raft_net::TlsIdentity;
use raft_net::hosts::{HostFiles, OtherCluster};
use raft_net::pki::RevocationList;
use raft_net::tcp::{ServerIdentity, ServerSettings};
use raft_node::config::drop_in::PeerTrust;
use raft_node::config::{NodeConfig, TlsFiles};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::schemes;

/// Interval at which the files are checked. New files are used only if they have not changed since the last check,
/// because they are replaced one after the other.
const LOOKS_EVERY: Duration = Duration::from_secs(2);
/// How long before the certificate expires the warnings begin.
const EXPIRES_SOON: Duration = Duration::from_hours(14 * 24);
/// Time between two such warnings.
const TOLD_EVERY: Duration = Duration::from_hours(24);

/// Contents of the files; `None` for one that cannot be read.
type FileContents = Vec<Option<Vec<u8>>>;

/// A certificate that is loaded: that of the node, or that of its port for etcd's API.
pub(super) trait LoadedCertificate: Clone {
    /// What the log calls it.
    const NAME: &str;
    /// What the log says of new files that cannot be used.
    const UNUSABLE: &str;

    fn expires(&self) -> SystemTime;

    fn authority_expires(&self) -> Option<SystemTime>;

    /// Whether those who dial this host accept the certificate.
    fn is_for(&self, host: &str) -> bool;

    fn with_crl(self, list: RevocationList) -> Self;

    /// Takes over what does not come from the files.
    fn in_place_of(self, _before: &Self) -> Self {
        self
    }
}

impl LoadedCertificate for TlsIdentity {
    const NAME: &str = "the certificate";
    const UNUSABLE: &str = "the certificate's files have changed, and cannot be used: the one before stays in use";

    fn expires(&self) -> SystemTime {
        self.valid_until()
    }

    fn authority_expires(&self) -> Option<SystemTime> {
        self.authority_valid_until()
    }

    /// Peers dial a node at only one host.
    fn is_for(&self, _host: &str) -> bool {
        self.names_own_host()
    }

    fn with_crl(self, list: RevocationList) -> Self {
        self.revoking(list)
    }

    fn in_place_of(self, before: &Self) -> Self {
        self.with_secret_peers(before.secret_peers().clone())
    }
}

impl LoadedCertificate for ServerIdentity {
    const NAME: &str = "the certificate of `[etcd]`";
    const UNUSABLE: &str = "the files of `[etcd]` have changed, and cannot be used: those before stay in use";

    fn expires(&self) -> SystemTime {
        self.valid_until()
    }

    fn authority_expires(&self) -> Option<SystemTime> {
        self.authority_valid_until()
    }

    fn is_for(&self, host: &str) -> bool {
        self.names(host)
    }

    fn with_crl(self, list: RevocationList) -> Self {
        self.revoking(list)
    }
}

/// Loads the files, and checks them.
type Load<T> = Box<dyn Fn() -> Result<T> + Send + Sync>;

/// The files of a certificate.
pub(super) struct Certificates<T> {
    /// The certificate comes first.
    files: Vec<PathBuf>,
    /// The one among them that has the CRLs.
    crl: Option<PathBuf>,
    load: Load<T>,
    /// The URLs or addresses that the node advertises for this certificate's port.
    advertised: Vec<String>,
    /// The files that are in use.
    used: FileContents,
    /// The files at the last check.
    seen: FileContents,
    /// Whether it has been logged that the files in `seen` cannot be used.
    is_told: bool,
    current: watch::Sender<T>,
    /// The URL at which clients are told to dial, if the certificate should name its host.
    pub(super) url: Option<String>,
}

impl Certificates<TlsIdentity> {
    /// Loads those of a node. `other_cluster` is for one in place of etcd.
    pub(super) fn load(config: &NodeConfig, other_cluster: Option<OtherCluster>) -> Result<Self> {
        let (cluster, id) = (config.cluster.clone(), config.id);
        let Some(drop_in) = &config.drop_in else { return Self::of_node(config.tls.clone(), cluster, id) };
        let (trust, mut holder) = (drop_in.peer_trust.clone(), drop_in.holder(&cluster, id, config.listen));
        holder.other_cluster = other_cluster;
        let (files, crl) = match trust.clone() {
            PeerTrust::Certificates(files) | PeerTrust::Both { files, .. } => {
                let HostFiles { ca, cert, key, client, restrictions, .. } = files;
                let client = client.into_iter().flat_map(<[_; 2]>::from);
                let crl = restrictions.revocation_list;
                ([cert, key, ca].into_iter().chain(client).chain(crl.clone()).collect(), crl)
            }
            PeerTrust::Secret(_) | PeerTrust::Nobody => (Vec::new(), None),
        };
        let used = contents(&files);
        let first = trust.identity(holder.clone(), &schemes::at_start(config, drop_in)?)?;
        if let PeerTrust::Both { has_tls: false, .. } = trust
            && let Err(error) = trust.load(holder.clone())
        {
            tracing::warn!(%error, "the files for peers cannot be used, so this member reaches only those with http://");
        }
        let advertised = vec![holder.address.clone()];
        Ok(Certificates { crl, advertised, ..Self::of(files, used, first, move || Ok(trust.load(holder.clone())?)) })
    }

    /// Changes the identity in use.
    pub(super) fn sender(&self) -> watch::Sender<TlsIdentity> {
        self.current.clone()
    }

    fn of_node(files: TlsFiles, cluster: String, id: NodeId) -> Result<Self> {
        let watched = [&files.cert, &files.key, &files.ca].into_iter().chain(&files.crl).cloned().collect();
        let crl = files.crl.clone();
        let loaded = Self::new(watched, move || {
            let tls = files.load()?;
            tls.expect_node(&cluster, id)?;
            Ok(tls)
        })?;
        // A node does not start with a revoked certificate. One that runs takes such a list, for its other entries.
        loaded.current.borrow().check_at(SystemTime::now())?;
        Ok(Certificates { crl, ..loaded })
    }
}

impl Certificates<ServerIdentity> {
    /// Loads those of etcd's API, which clients are told to dial at the `advertised` URLs.
    pub(super) fn load_for_port(settings: ServerSettings, advertised: Vec<String>) -> Result<Self> {
        let ServerSettings { ca, cert, key, restrictions, .. } = settings.clone();
        let crl = restrictions.revocation_list;
        let files = [cert, key].into_iter().chain(ca).chain(crl.clone()).collect();
        let loaded = Self::new(files, move || Ok(ServerIdentity::load_with(&settings)?))?;
        Ok(Certificates { crl, advertised, ..loaded })
    }
}

impl<T: LoadedCertificate> Certificates<T> {
    fn new(files: Vec<PathBuf>, load: impl Fn() -> Result<T> + Send + Sync + 'static) -> Result<Self> {
        // Read before they are loaded, so that a change in between is noticed at the next check.
        let used = contents(&files);
        Ok(Self::of(files, used, load()?, load))
    }

    /// The `first` certificate was loaded after the files had the contents `used`.
    fn of(
        files: Vec<PathBuf>,
        used: FileContents,
        first: T,
        load: impl Fn() -> Result<T> + Send + Sync + 'static,
    ) -> Self {
        let current = watch::Sender::new(first);
        Certificates {
            files,
            crl: None,
            load: Box::new(load),
            advertised: Vec::new(),
            seen: used.clone(),
            used,
            is_told: false,
            current,
            url: None,
        }
    }

    /// Empty for a certificate that comes from a secret.
    fn cert(&self) -> &Path {
        self.files.first().map_or(Path::new(""), |file| file)
    }

    /// The certificate in use, as it changes.
    pub(super) fn current(&self) -> watch::Receiver<T> {
        self.current.subscribe()
    }

    /// What keeps clients from accepting the certificate in use, or soon will. A start, `--check` and a reload all warn of
    /// these.
    pub(super) fn warnings(&self) -> Vec<String> {
        let (current, name, file) = (self.current.borrow(), T::NAME, self.cert().display());
        let mut warnings = Vec::new();
        if let Some(what) = nearing(current.expires()) {
            warnings.push(format!("{name} {what}: replace its files, {file} and its key; no restart is needed"));
        }
        if let Some(what) = current.authority_expires().and_then(nearing) {
            warnings.push(format!(
                "the authority of {name} {what}, and most TLS clients refuse an expired authority, as etcd's do: \
                 replace the authority, and {file}"
            ));
        }
        let Some(url) = &self.url else { return warnings };
        let host = host_of(url);
        if !current.is_for(host) {
            warnings.push(format!(
                "{name} lacks {host} as a subject alternative name, so most clients will refuse it at {url}. If that is \
                 the URL of another node, correct `etcd.advertise`. Otherwise `raft-node cert etcd --host {host}` makes \
                 a certificate that has it"
            ));
        }
        warnings
    }

    /// Checks the files as long as the node runs, and at once when it is told to `reload`.
    pub(super) async fn keep(mut self, reload: Arc<Notify>) {
        let mut told_at: Option<Instant> = None;
        loop {
            if self.look() {
                told_at = None;
            }
            if told_at.is_none_or(|told| told.elapsed() >= TOLD_EVERY) {
                for warning in self.warnings() {
                    tracing::warn!("{warning}");
                    told_at = Some(Instant::now());
                }
            }
            if tokio::time::timeout(LOOKS_EVERY, reload.notified()).await.is_ok() {
                // Whoever asks has finished writing them.
                (self.seen, self.is_told) = (contents(&self.files), false);
            }
        }
    }

    /// Checks the files. Returns whether there is a new certificate in use.
    fn look(&mut self) -> bool {
        let now = contents(&self.files);
        if now != self.seen {
            (self.seen, self.is_told) = (now, false);
            return false;
        }
        if self.seen == self.used {
            return false;
        }
        match self.load_replacement() {
            Ok(tls) => {
                tracing::info!(cert = %self.cert().display(), "{} was replaced", T::NAME);
                self.used.clone_from(&self.seen);
                self.current.send_modify(|current| *current = tls.in_place_of(current));
                true
            }
            Err(error) => {
                // The files are tried again at each check, since the certificate may become valid in a moment. The
                // error is logged once for each change of the files.
                if !std::mem::replace(&mut self.is_told, true) {
                    tracing::error!(%error, "{}", T::UNUSABLE);
                    self.reload_crl();
                }
                false
            }
        }
    }

    /// Refuses a certificate that would shut out callers who accept the one in use, as that of another machine does.
    fn load_replacement(&self) -> Result<T> {
        let new = (self.load)()?;
        let current = self.current.borrow();
        if let Some(host) = lost_host(&self.advertised, |host| current.is_for(host), |host| new.is_for(host)) {
            bail!(
                "{} lacks {host} as a subject alternative name, and the node advertises that host: is it another \
                 machine's certificate? To move the node to another host, change its settings and restart it",
                self.cert().display()
            );
        }
        Ok(new)
    }

    /// A revocation must not wait until somebody has fixed the other files.
    fn reload_crl(&mut self) {
        let Some(Ok(list)) = self.crl.as_deref().map(RevocationList::load) else { return };
        self.current.send_modify(|current| *current = current.clone().with_crl(list));
        // What is in use is now from two states of the files.
        self.used.clear();
    }
}

/// The host of a URL, or of `host:port`.
fn host_of(url: &str) -> &str {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// The first `advertised` host that the `old` certificate names, and the `new` one does not. A host that both lack is
/// not how callers reach the node, so it must not block a renewal.
fn lost_host(advertised: &[String], old: impl Fn(&str) -> bool, new: impl Fn(&str) -> bool) -> Option<&str> {
    advertised.iter().map(|url| host_of(url)).find(|host| old(host) && !new(host))
}

/// Says so if the `end` of a certificate is near, or has passed.
fn nearing(end: SystemTime) -> Option<String> {
    match end.duration_since(SystemTime::now()) {
        Ok(left) if left >= EXPIRES_SOON => None,
        Ok(left) => Some(format!("expires soon, in {} days", left.as_secs() / (24 * 3600))),
        Err(_) => Some("has expired".to_owned()),
    }
}

fn contents(files: &[PathBuf]) -> FileContents {
    files.iter().map(|file| fs::read(file).ok()).collect()
}

#[cfg(test)]
mod tests {
    use raft_net::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY};

    use super::*;

    #[test]
    fn files_that_were_replaced_are_read_once_they_are_whole_and_only_if_they_are_ours() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        let files = TlsFiles { ca: file("ca"), cert: file("cert"), key: file("key"), crl: None };
        let ca = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
        fs::write(&files.ca, &ca.credentials().cert_pem).unwrap();
        let issue = |id, days: u64| ca.issue_node("c", NodeId(id), Duration::from_hours(24 * days)).unwrap();
        let (put_cert, put_key) = (
            |own: &Credentials| fs::write(&files.cert, &own.cert_pem).unwrap(),
            |own: &Credentials| fs::write(&files.key, &own.key_pem).unwrap(),
        );
        let [first, second, other] = [issue(1, 1), issue(1, 2), issue(2, 3)];
        put_cert(&first);
        put_key(&first);
        let mut certificates = Certificates::of_node(files.clone(), "c".into(), NodeId(1)).unwrap();
        let current = certificates.current();
        let expires_in = || current.borrow().valid_until().duration_since(SystemTime::now()).unwrap().as_secs() / 3600;
        assert_eq!((certificates.look(), expires_in()), (false, 23), "nothing has changed");
        put_cert(&second);
        assert!(!certificates.look(), "the key is still the old one");
        put_key(&second);
        assert!(!certificates.look(), "it has just been written");
        assert_eq!((certificates.look(), expires_in()), (true, 47));
        put_cert(&other);
        put_key(&other);
        let looks: Vec<bool> = (0..3).map(|_| certificates.look()).collect();
        assert_eq!((looks, expires_in()), (vec![false; 3], 47), "it is another node's");
        assert!(certificates.is_told);
        // If the same unusable files come back after good ones, that is reported again.
        put_cert(&second);
        put_key(&second);
        assert!(!certificates.look() && !certificates.is_told);
    }

    #[test]
    fn a_renewal_must_keep_the_advertised_hosts_that_the_certificate_has() {
        let advertised = ["https://db-1:2379", "https://[::1]:2379", "all:2379"].map(str::to_owned);
        let cases = [
            ("db-1 all", "db-1 all", None),
            ("db-1 all", "db-2 all", Some("db-1")),
            ("db-1 all", "db-1", Some("all")),
            ("db-1 ::1", "db-1", Some("::1")),
            ("db-1 alias", "db-1", None),
            ("alias", "alias", None),
            ("db-2", "db-1", None),
        ];
        for (old, new, lost) in cases {
            let names = |names: &'static str| move |host: &str| names.split(' ').any(|name| name == host);
            assert_eq!(lost_host(&advertised, names(old), names(new)), lost, "from {old} to {new}");
        }
    }
}
