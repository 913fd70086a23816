//! The files of a node's or a client's certificate.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use serde::Deserialize;
use tokio::sync::watch;

use crate::tls::identity::{TlsError, TlsIdentity};
use crate::tls::renewal::Renewal;
use crate::tls::revocation::RevocationList;

/// Paths of the certificates and the key.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// The certificates of the trusted CAs, in PEM.
    pub ca: PathBuf,
    /// The holder's certificate, with any intermediate ones, in PEM.
    pub cert: PathBuf,
    /// The private key of `cert`, in PEM.
    pub key: PathBuf,
    /// One or more CRLs, in PEM or DER, as `raft-node cert revoke` writes them.
    pub crl: Option<PathBuf>,
}

impl TlsFiles {
    /// Loads the files.
    ///
    /// # Errors
    /// A file is missing, or is not valid.
    pub fn load(&self) -> Result<TlsIdentity, TlsError> {
        let revoked = self.crl.as_deref().map(RevocationList::load).transpose()?;
        Ok(TlsIdentity::load(&self.ca, &self.cert, &self.key)?.revoking(revoked.unwrap_or_default()))
    }

    /// Loads the files, and loads them again within seconds whenever they are replaced. Give the channel to `renewed_tls` of a
    /// node's builder, or of a client's options.
    ///
    /// New files that cannot be used, or that are for another name, are logged and ignored. The log also warns in the last
    /// two weeks of the certificate. The task for this runs on the calling Tokio runtime until all receivers are dropped.
    ///
    /// # Errors
    /// As for [`renewal`](Self::renewal).
    pub fn watch(&self) -> Result<watch::Receiver<TlsIdentity>, TlsError> {
        let renewal = self.renewal()?;
        let current = renewal.current();
        tokio::spawn(keep_while_used(renewal));
        Ok(current)
    }

    /// Like [`watch`](Self::watch), but the caller runs the renewal.
    ///
    /// # Errors
    /// A file is missing, or is not valid, or the certificate is revoked.
    pub fn renewal(&self) -> Result<Renewal<TlsIdentity>, TlsError> {
        let name = self.load()?.name().clone();
        let files = self.clone();
        let load = move || {
            let tls = files.load()?;
            if *tls.name() != name {
                return Err(TlsError::NotOurs { expected: name.to_string(), actual: tls.name().clone() });
            }
            Ok(tls)
        };
        // Nobody starts with a revoked certificate. Whoever runs takes such a list, for its other entries.
        let first = || load().and_then(|tls| tls.check_at(SystemTime::now()).map(|()| tls));
        let watched = vec![self.cert.clone(), self.key.clone(), self.ca.clone()];
        Renewal::new(watched, self.crl.clone(), first, load.clone())
    }
}

async fn keep_while_used(renewal: Renewal<TlsIdentity>) {
    let sender = renewal.sender();
    tokio::select! {
        () = renewal.keep(Arc::default()) => {}
        () = sender.closed() => {}
    }
}
