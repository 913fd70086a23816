//! What signals ask of the server.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use raft_node::service::catch_signals;
use tokio::sync::{Notify, oneshot};

/// What signals ask for.
pub(crate) struct Signals {
    /// An orderly end.
    pub(super) stop: oneshot::Receiver<()>,
    /// A look at the files of the certificate.
    pub(super) reload: Arc<Notify>,
}

impl Signals {
    /// Runs `work`, unless an orderly end is asked for first.
    pub(crate) async fn unless_stopped<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = &mut self.stop => None,
        }
    }
}

/// Handles signals from now on: see [`catch_signals`].
pub(crate) fn catch(last_words: impl FnOnce(&'static str) + Send + 'static) -> Result<Signals> {
    let reload = Arc::new(Notify::new());
    let stop = catch_signals(reload.clone(), last_words).context("cannot catch signals")?;
    Ok(Signals { stop, reload })
}
