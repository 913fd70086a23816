//! The address from which a member dials, if it listens at several. Its peers may check that it is its host's.

use std::net::SocketAddr;
use std::time::Duration;

use raft_node::config::drop_in::DropIn;
use tokio::net::lookup_host;
use tokio::time::timeout;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The listener for the member's peer URL. `None` if that cannot be told.
pub(super) async fn advertised_listener(drop_in: &DropIn) -> Option<SocketAddr> {
    let listeners = &drop_in.peer_listeners;
    if let Ok(own) = drop_in.address.parse::<SocketAddr>() {
        return listeners.iter().copied().find(|listen| *listen == own);
    }
    // To its own machine, the name of a host often means loopback.
    let mut public: Vec<_> = listeners.iter().copied().filter(|listen| !listen.ip().is_loopback()).collect();
    if public.len() > 1 {
        let found: Vec<_> = timeout(LOOKUP_TIMEOUT, lookup_host(&drop_in.address)).await.ok()?.ok()?.collect();
        public.retain(|listen| found.contains(listen));
    }
    public.first().copied()
}
