//! The status page: how the cluster is, as one node sees it. The node renders it, and it needs no script.

mod html;
mod problems;
mod recent;
mod survey;
#[cfg(test)]
mod tests;
mod words;

use std::time::{Instant, SystemTime};

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_node_api::protocol::NodeStatus;
use raft_node_runtime::{Metrics, Raft};

use self::html::Frame;
pub(super) use self::recent::RECORD_EVERY;
use self::recent::{Recent, Sample};
use self::survey::Surveyor;
use super::findings::MonitoredNode;
use super::shards::Overview;

/// The page's HTTP headers. The policy lets a browser load nothing and run nothing. The connection is closed, so that
/// open browsers do not take up those that probes need.
pub(super) const HEADERS: [(&str, &str); 3] = [
    ("content-security-policy", "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'"),
    ("cache-control", "no-store"),
    ("connection", "close"),
];

pub(super) struct Page {
    cluster: String,
    id: NodeId,
    surveyor: Surveyor,
    recent: Mutex<Recent>,
}

impl Page {
    pub(super) fn new(node: &MonitoredNode) -> Self {
        Page { cluster: node.cluster.clone(), id: node.id, surveyor: Surveyor::default(), recent: Mutex::default() }
    }

    /// Notes the counters for the charts. To be called every [`RECORD_EVERY`].
    pub(super) fn record(&self, metrics: &Metrics) {
        self.recent.lock().add(Sample::of(metrics, Instant::now()));
    }

    /// The page, from this node with its status, or the reason why there is no status. `query` is that of the request.
    pub(super) async fn render(
        &self,
        own: Result<(Raft, NodeStatus), String>,
        shards: Option<Overview>,
        query: Option<&str>,
    ) -> String {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        let frame = Frame { cluster: &self.cluster, id: self.id, now, is_paused: query == Some(html::PAUSED) };
        match own {
            Ok((raft, own)) => {
                let survey = self.surveyor.survey(raft, own, shards).await;
                frame.of_cluster(&survey, &self.recent.lock().charts(Instant::now()))
            }
            Err(why) => frame.without_status(&why),
        }
    }
}
