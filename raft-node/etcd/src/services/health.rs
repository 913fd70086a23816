//! The service `grpc.health.v1.Health`. As in etcd, it knows only the server as a whole, which has the empty name, and
//! needs no majority. A node that cannot serve closes its port, and so fails these calls.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _};
use raft_node_cluster::monitoring::{Cause, Unhealthy};
use raft_node_etcd_proto::health::health_check_response::ServingStatus;
use raft_node_etcd_proto::health::{HealthCheckRequest, HealthCheckResponse};
use serde_json::json;
use tonic::Code;

use crate::api::{Client, Messages};
use crate::base::errors::Status;

pub(crate) async fn check(_: Arc<Client>, request: HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::new(Code::NotFound, "unknown service"));
    }
    Ok(HealthCheckResponse { status: ServingStatus::Serving.into() })
}

#[expect(clippy::needless_pass_by_value, reason = "every handler of a stream has this signature")]
pub(crate) fn watch(_: Arc<Client>, request: HealthCheckRequest) -> Messages<HealthCheckResponse> {
    let status = if request.service.is_empty() { ServingStatus::Serving } else { ServingStatus::ServiceUnknown };
    stream::iter([Ok(HealthCheckResponse { status: status.into() })]).chain(stream::pending()).boxed()
}

/// The body of `/health` over HTTP, in etcd's form.
pub(crate) fn health_document(found: &Result<(), Unhealthy>) -> String {
    let Err(unhealthy) = found else { return json!({ "health": "true", "reason": "" }).to_string() };
    let reason = match unhealthy.cause {
        Cause::Alarm => "ALARM NOSPACE",
        Cause::NoLeader => "RAFT NO LEADER",
        Cause::Other => &unhealthy.why,
    };
    json!({ "health": "false", "reason": reason }).to_string()
}
