//! Keeps a certificate valid: files that were replaced are read again without a restart, and the log warns before the
//! certificate expires.
//!
//! [`TlsFiles::watch`](crate::TlsFiles::watch) does this for the usual files of a node or a client. A [`Renewal`] is for
//! other files, and for a program that reloads on a signal.

use std::error::Error;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::tls::identity::TlsIdentity;
use crate::tls::revocation::RevocationList;
use crate::tls::tcp::ServerIdentity;

/// Interval at which the files are checked. New files are used only if they have not changed since the last check,
/// because they are replaced one after the other.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long before the certificate expires the warnings begin.
const EXPIRES_SOON: Duration = Duration::from_hours(14 * 24);
/// Time between two such warnings.
const WARNING_INTERVAL: Duration = Duration::from_hours(24);

/// Contents of the files; `None` for one that cannot be read.
type FileContents = Vec<Option<Vec<u8>>>;

/// Why new files cannot be used.
type Unusable = Box<dyn Error + Send + Sync>;

/// A certificate with its key that a [`Renewal`] can replace: a [`TlsIdentity`] or a [`ServerIdentity`].
pub trait Renewable: Clone {
    /// When the certificate expires.
    fn expires(&self) -> SystemTime;

    /// When its CA expires.
    fn authority_expires(&self) -> Option<SystemTime>;

    /// Whether those who dial this host accept the certificate.
    fn is_for(&self, host: &str) -> bool;

    /// The same certificate, with another CRL.
    #[must_use]
    fn with_crl(self, list: RevocationList) -> Self;

    /// Takes over what does not come from the files.
    #[must_use]
    fn in_place_of(self, _before: &Self) -> Self {
        self
    }
}

impl Renewable for TlsIdentity {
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

impl Renewable for ServerIdentity {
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

/// A certificate that is in use, and the files from which it is renewed.
pub struct Renewal<T> {
    /// What the log calls the certificate.
    name: &'static str,
    /// The certificate comes first.
    files: Vec<PathBuf>,
    /// The file with the CRLs, which is also among the `files`.
    crl: Option<PathBuf>,
    load: Box<dyn Fn() -> Result<T, Unusable> + Send + Sync>,
    /// The URLs or addresses at which others are told to dial this certificate's port.
    advertised: Vec<String>,
    more_warnings: Option<WarningOf<T>>,
    /// The files that are in use.
    used: FileContents,
    /// The files at the last check.
    seen: FileContents,
    /// Whether it has been logged that the files in `seen` cannot be used.
    is_told: bool,
    current: watch::Sender<T>,
}

type WarningOf<T> = Box<dyn Fn(&T) -> Option<String> + Send + Sync>;

impl<T: Renewable> Renewal<T> {
    /// Begins with what `first` loads. Whenever the `files`, of which the certificate is the first, or the `crl` have changed,
    /// `load` reads them again.
    ///
    /// # Errors
    /// That of `first`.
    pub fn new<First, Later: Into<Unusable>>(
        mut files: Vec<PathBuf>,
        crl: Option<PathBuf>,
        first: impl FnOnce() -> Result<T, First>,
        load: impl Fn() -> Result<T, Later> + Send + Sync + 'static,
    ) -> Result<Self, First> {
        files.extend(crl.clone());
        // Read before they are loaded, so that a change in between is noticed at the next check.
        let used = contents(&files);
        Ok(Renewal {
            name: "the certificate",
            files,
            crl,
            load: Box::new(move || load().map_err(Into::into)),
            advertised: Vec::new(),
            more_warnings: None,
            seen: used.clone(),
            used,
            is_told: false,
            current: watch::Sender::new(first()?),
        })
    }

    /// What the log calls the certificate, if not "the certificate".
    #[must_use]
    pub fn named(self, name: &'static str) -> Self {
        Renewal { name, ..self }
    }

    /// Refuses a new certificate that lacks the host of one of these URLs or addresses, if the one in use has that host.
    #[must_use]
    pub fn advertised_at(self, advertised: Vec<String>) -> Self {
        Renewal { advertised, ..self }
    }

    /// Adds what `warning` says of the certificate in use to the [`warnings`](Self::warnings).
    #[must_use]
    pub fn warn_also(self, warning: impl Fn(&T) -> Option<String> + Send + Sync + 'static) -> Self {
        Renewal { more_warnings: Some(Box::new(warning)), ..self }
    }

    /// The certificate in use, as it changes.
    pub fn current(&self) -> watch::Receiver<T> {
        self.current.subscribe()
    }

    /// Changes the certificate in use.
    pub fn sender(&self) -> watch::Sender<T> {
        self.current.clone()
    }

    /// Empty for a certificate that comes from no file.
    fn cert(&self) -> &Path {
        self.files.first().map_or(Path::new(""), |file| file)
    }

    /// What keeps others from accepting the certificate in use, or soon will.
    pub fn warnings(&self) -> Vec<String> {
        let (current, name, file) = (self.current.borrow(), self.name, self.cert().display());
        let mut warnings = Vec::new();
        if let Some(what) = nearing(current.expires()) {
            warnings.push(format!("{name} {what}: replace its files, {file} and its key; no restart is needed"));
        }
        if let Some(what) = current.authority_expires().and_then(nearing) {
            warnings.push(format!(
                "the CA of {name} {what}; etcd's clients and most others refuse an expired CA, so replace the CA and \
                 {file}"
            ));
        }
        warnings.extend(self.more_warnings.as_ref().and_then(|warning| warning(&current)));
        warnings
    }

    /// Checks the files every 2 s, and at once when it is told to `reload`. Logs the warnings once a day. It never returns.
    pub async fn keep(mut self, reload: Arc<Notify>) {
        let mut told_at: Option<Instant> = None;
        loop {
            if self.look() {
                told_at = None;
            }
            if told_at.is_none_or(|told| told.elapsed() >= WARNING_INTERVAL) {
                for warning in self.warnings() {
                    tracing::warn!("{warning}");
                    told_at = Some(Instant::now());
                }
            }
            if tokio::time::timeout(CHECK_INTERVAL, reload.notified()).await.is_ok() {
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
                tracing::info!(cert = %self.cert().display(), "{} was replaced", self.name);
                self.used.clone_from(&self.seen);
                self.current.send_modify(|current| *current = tls.in_place_of(current));
                true
            }
            Err(error) => {
                // The files are tried again at each check, since the certificate may become valid in a moment. The
                // error is logged once for each change of the files.
                if !std::mem::replace(&mut self.is_told, true) {
                    let name = self.name;
                    tracing::error!(%error, "the files of {name} have changed, and cannot be used: the previous ones \
                        stay in use");
                    self.reload_crl();
                }
                false
            }
        }
    }

    /// Refuses a certificate that would shut out callers who accept the one in use, as that of another machine does.
    fn load_replacement(&self) -> Result<T, Unusable> {
        let new = (self.load)()?;
        let current = self.current.borrow();
        if let Some(host) = lost_host(&self.advertised, |host| current.is_for(host), |host| new.is_for(host)) {
            let cert = self.cert().display();
            return Err(format!(
                "{cert} lacks {host} as a subject alternative name, but the node advertises it: is it another \
                 machine's? To move the node, change its settings and restart it"
            )
            .into());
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

impl<T> fmt::Debug for Renewal<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewal").field("files", &self.files).finish_non_exhaustive()
    }
}

/// The host of a URL, or of `host:port`.
pub fn host_of(url: &str) -> &str {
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
    use raft_core::NodeId;

    use super::*;
    use crate::tls::files::TlsFiles;
    use crate::tls::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY};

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
        let mut certificates = files.renewal().unwrap();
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
