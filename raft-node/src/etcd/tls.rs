//! The port's certificate, which is read again when its files change.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use raft_net::TlsError;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::metrics::Metrics;
use crate::config::TlsFiles;

/// Time between two looks at the files. They are replaced one after the other, so new ones are used only if they have not
/// changed since the last look.
const INTERVAL: Duration = Duration::from_secs(2);

fn load(files: &TlsFiles) -> Result<(TlsAcceptor, SystemTime), TlsError> {
    let (mut config, expires) = raft_net::tcp::server_config(&files.ca, &files.cert, &files.key)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok((Arc::new(config).into(), expires))
}

/// Checks that the files can be used.
pub fn check(files: &TlsFiles) -> Result<(), TlsError> {
    load(files).map(drop)
}

/// Loads the files. Returns the certificate in use, and the task that keeps it up to date.
pub(super) fn keep(
    files: TlsFiles,
    metrics: Arc<Metrics>,
) -> Result<(watch::Receiver<TlsAcceptor>, impl Future<Output = ()>), TlsError> {
    let contents = |files: &TlsFiles| [&files.ca, &files.cert, &files.key].map(|file| std::fs::read(file).ok());
    let load = move |files: &TlsFiles| {
        let (acceptor, expires) = load(files)?;
        metrics.expires.set(expires.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed());
        if expires <= SystemTime::now() {
            tracing::error!(cert = %files.cert.display(), "the certificate of `[etcd]` has expired: replace its files");
        }
        Ok::<_, TlsError>(acceptor)
    };
    let mut tried = contents(&files);
    let (sender, current) = watch::channel(load(&files)?);
    let task = async move {
        let mut seen = tried.clone();
        loop {
            tokio::time::sleep(INTERVAL).await;
            if std::mem::replace(&mut seen, contents(&files)) != seen || seen == tried {
                continue;
            }
            tried.clone_from(&seen);
            match load(&files) {
                Ok(acceptor) => {
                    sender.send_replace(acceptor);
                    tracing::info!(cert = %files.cert.display(), "the certificate of `[etcd]` was replaced");
                }
                Err(error) => {
                    tracing::error!(%error, "the files of `[etcd]` have changed, and cannot be used: those before stay in use");
                }
            }
        }
    };
    Ok((current, task))
}
