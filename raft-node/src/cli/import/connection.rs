//! Calls to etcd that outlast a token, an election and a member. They only read, so each may be repeated.

use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use hyper_util::rt::TokioIo;
use raft_net::tcp_client;
use raft_node_etcd_proto::etcdserverpb::{
    AuthStatusRequest, AuthenticateRequest, RangeRequest, auth_client::AuthClient, kv_client::KvClient,
};
use tokio::io::AsyncReadExt as _;
use tokio::time::{sleep, timeout};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{self, Channel};
use tonic::{Code, Request, Response, Status};

use super::access::Access;
use super::endpoint::Endpoint;
use crate::cli::told;

/// Time after which the next endpoint is tried, beside those that have not answered yet.
const HEAD_START: Duration = Duration::from_millis(500);
/// How long a member may take for its first answer, once it is connected. Without a leader it says so within 7 s.
const FIRST_ANSWER: Duration = Duration::from_secs(20);
/// How often one call is made at most.
const ATTEMPTS: u32 = 5;
/// Time between two pings; etcd refuses more than one in 5 s. The answer may be queued behind keys on a slow link.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_mins(1);
/// How long an alert of TLS is waited for, after a handshake.
const ALERT_WITHIN: Duration = Duration::from_secs(2);

// etcd tells these errors apart only by their texts.
const AUTH_IS_OFF: &str = "etcdserver: authentication is not enabled";
const WRONG_PASSWORD: &str = "etcdserver: authentication failed, invalid user ID or password";
const NO_USER: &str = "etcdserver: user name is empty";
const OLD_TOKEN: &str = "etcdserver: revision of auth store is old";

/// A connection to one member.
pub(super) struct Member {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
    cluster: u64,
}

/// A connection to a cluster.
pub(super) struct Connection<'a> {
    access: &'a Access,
    member: Member,
}

impl<'a> Connection<'a> {
    pub(super) async fn open(access: &'a Access) -> Result<Self> {
        Ok(Connection { access, member: Member::first(access, None).await? })
    }

    pub(super) fn answer_timeout(&self) -> Duration {
        self.access.answer_timeout
    }

    /// Gets a new token.
    pub(super) async fn sign_in(&mut self) -> Result<()> {
        self.member.sign_in(self.access).await.map_err(failure)
    }

    /// Whether etcd limits its clients by users and roles.
    pub(super) async fn has_authentication(&mut self) -> Result<bool> {
        self.call(async |member: &Member| member.has_authentication().await.map(Response::new)).await
    }

    pub(super) async fn call<T>(&mut self, call: impl AsyncFn(&Member) -> Result<Response<T>, Status>) -> Result<T> {
        let mut attempts = 1;
        loop {
            let status = match call(&self.member).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if attempts == ATTEMPTS => return Err(failure(status)),
                Err(status) => status,
            };
            attempts += 1;
            let needs_token =
                status.code() == Code::Unauthenticated || [NO_USER, OLD_TOKEN].contains(&status.message());
            if needs_token && self.access.user.is_some() {
                self.sign_in().await?;
            } else if status.code() == Code::Unavailable || is_lost(&status) {
                let next = Member::first(self.access, Some(self.member.cluster)).await;
                self.member = next.with_context(|| told(&failure(status)))?;
            } else {
                return Err(failure(status));
            }
        }
    }
}

impl Member {
    pub(super) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// The first that answers a linearizable read, of this `cluster` if one is given.
    async fn first(access: &Access, cluster: Option<u64>) -> Result<Member> {
        let attempt = async |(endpoint, place): (&Endpoint, u32)| {
            sleep(HEAD_START * place).await;
            let patience = access.dial_timeout + FIRST_ANSWER;
            let error = match timeout(patience, Member::connect(access, endpoint)).await {
                Ok(Ok(member)) if cluster.is_none_or(|cluster| cluster == member.cluster) => return Ok(member),
                Ok(Ok(_)) => anyhow!("it belongs to another cluster"),
                Ok(Err(status)) if is_lost(&status) => diagnose(access, endpoint, status).await,
                Ok(Err(status)) => failure(status),
                Err(_) => anyhow!("it does not answer within {} s", patience.as_secs()),
            };
            Err(format!("at {}: {}", endpoint.text, told(&error)))
        };
        let mut attempts: FuturesUnordered<_> = access.endpoints.iter().zip(0..).map(attempt).collect();
        let mut failures = Vec::new();
        while let Some(outcome) = attempts.next().await {
            match outcome {
                Ok(member) => return Ok(member),
                Err(why) => failures.push(why),
            }
        }
        bail!("cannot connect to etcd {}", failures.join("\n"))
    }

    async fn connect(access: &Access, endpoint: &Endpoint) -> Result<Member, Status> {
        let origin = endpoint.origin().parse().map_err(|error| Status::from_error(Box::new(error)))?;
        let (endpoint, tls) = (endpoint.clone(), access.tls.clone());
        let connector = tower::service_fn(move |_| {
            let (endpoint, tls) = (endpoint.clone(), tls.clone());
            async move { endpoint.dial(tls).await.map(TokioIo::new) }
        });
        // The connector has the address, and does the TLS.
        let channel = transport::Endpoint::from_static("http://etcd")
            .origin(origin)
            .connect_timeout(access.dial_timeout)
            .timeout(access.answer_timeout)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .connect_with_connector_lazy(connector);
        let mut member = Member { channel, token: None, cluster: 0 };
        member.sign_in(access).await?;
        let read = RangeRequest { key: vec![0].into(), count_only: true, ..RangeRequest::default() };
        let answer = KvClient::new(member.channel()).range(member.request(read)).await?;
        member.cluster = answer.into_inner().header.unwrap_or_default().cluster_id;
        Ok(member)
    }

    async fn has_authentication(&self) -> Result<bool, Status> {
        let mut client = AuthClient::new(self.channel());
        match client.auth_status(self.request(AuthStatusRequest {})).await {
            Ok(answer) => return Ok(answer.into_inner().enabled),
            // While authentication is on, etcd 3.5 tells only root.
            Err(status) if status.code() == Code::PermissionDenied => return Ok(true),
            Err(status) if status.code() != Code::Unimplemented => return Err(status),
            Err(_) => {}
        }
        // etcd 3.4 lacks that call, but its answer to a login tells.
        if self.token.is_some() {
            return Ok(true);
        }
        match client.authenticate(AuthenticateRequest::default()).await {
            Err(status) if status.message() == AUTH_IS_OFF || status.code() == Code::Unimplemented => Ok(false),
            Err(status) if status.message() != WRONG_PASSWORD => Err(status),
            _ => Ok(true),
        }
    }

    async fn sign_in(&mut self, access: &Access) -> Result<(), Status> {
        let Some(user) = access.user.clone() else { return Ok(()) };
        self.token = match AuthClient::new(self.channel()).authenticate(user).await {
            Ok(answer) => {
                Some(answer.into_inner().token.parse().map_err(|_| Status::internal("a token that is no text"))?)
            }
            Err(status) if status.message() == AUTH_IS_OFF => None,
            Err(status) => return Err(status),
        };
        Ok(())
    }
}

/// Whether the connection has failed. Otherwise the status is an answer.
fn is_lost(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

fn failure(status: Status) -> anyhow::Error {
    if is_lost(&status) {
        return anyhow!("the connection has failed: {}", anyhow::Error::new(status).root_cause());
    }
    let remedy = match status.code() {
        Code::PermissionDenied => "; the user must be allowed to read all keys",
        _ if status.message() == NO_USER => "; give --user",
        _ => "",
    };
    anyhow!("etcd answers: {} ({}){remedy}", status.message(), status.code())
}

/// Finds out why a connection has failed, by making another. A server refuses a client's certificate only after the
/// handshake, and HTTP/2 then reports no more than a closed connection.
async fn diagnose(access: &Access, endpoint: &Endpoint, status: Status) -> anyhow::Error {
    let dial = async {
        let mut stream = endpoint.dial(access.tls.clone()).await?;
        match timeout(ALERT_WITHIN, stream.read(&mut [0])).await {
            Ok(Err(error)) if endpoint.has_tls => Err(error),
            _ => Ok(()),
        }
    };
    let error = match timeout(access.dial_timeout, dial).await {
        Ok(Ok(())) if endpoint.has_tls => return failure(status),
        Ok(Ok(())) => return anyhow!("{}; if it speaks TLS, write https:// and give --cacert", failure(status)),
        Ok(Err(error)) => error,
        Err(_) => return anyhow!("it accepts no connection within {} s", access.dial_timeout.as_secs()),
    };
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(cause @ rustls::Error::InvalidCertificate(_)) if access.skips_verification => {
            anyhow!(
                "{}. The certificate is verified in spite of --insecure-skip-tls-verify",
                tcp_client::explain(cause)
            )
        }
        Some(cause) => anyhow!(tcp_client::explain(cause)),
        None if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
            anyhow!("it closes the connection; if it does not speak TLS, write http:// before its address")
        }
        None => error.into(),
    }
}
