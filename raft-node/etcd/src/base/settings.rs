//! The settings of the port. The server makes them from its configuration file, or from etcd's flags.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use raft_net::tcp::{CommonName, ServerSettings};

/// All that the port is told. `docs/reference/configuration.md` explains the limits, under `[etcd]`.
#[derive(Clone, Debug)]
pub struct PortSettings {
    /// The URL at which clients reach the port.
    pub advertise: String,
    pub public_member_list: bool,
    pub token_ttl: Duration,
    pub max_request_bytes: usize,
    pub max_txn_ops: usize,
    pub max_connections: usize,
    /// The port warns if the limit of open files allows fewer connections than this.
    pub expected_connections: usize,
    pub max_buffered_bytes: usize,
    pub progress_interval: Duration,
    pub options: PortOptions,
}

/// Where a socket listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl Address {
    pub fn tcp(&self) -> Option<SocketAddr> {
        match self {
            Address::Tcp(address) => Some(*address),
            Address::Unix(_) => None,
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => address.fmt(formatter),
            Address::Unix(path) => write!(formatter, "unix://{}", path.display()),
        }
    }
}

/// One URL to listen at, for clients or for metrics. It may overlap with others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    pub address: Address,
    /// Whether the address is `0.0.0.0` or `[::]`, and stands for all addresses of both IPv4 and IPv6.
    pub is_dual_stack: bool,
    pub has_tls: bool,
    pub serves_grpc: bool,
}

impl Listen {
    /// Whether a socket for this URL would get all connections for `other`.
    pub fn covers(&self, other: &Listen) -> bool {
        let Some((own, theirs)) = self.address.tcp().zip(other.address.tcp()) else {
            return self.address == other.address;
        };
        let has_family = own.is_ipv4() == theirs.is_ipv4() && !other.is_dual_stack;
        let has_host = own == theirs || own.ip().is_unspecified();
        own.port() == theirs.port() && (self.is_dual_stack || has_family && has_host)
    }
}

/// How etcd's API is served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortOptions {
    /// At least one.
    pub listeners: Vec<Listen>,
    /// For all listeners with TLS.
    pub tls: Option<ServerSettings>,
    /// Whether a client is the user that its certificate names.
    pub certificates_name_users: bool,
    pub common_name: CommonName,
    pub serves_gateway: bool,
    pub bcrypt_cost: u32,
    /// Without tokens no password opens anything, and only certificates name users.
    pub has_tokens: bool,
    /// Time after its login at which a token ends, however often it is used.
    pub token_lifetime: Option<Duration>,
    /// Most calls in progress on one connection, and on all connections to the gateway together.
    pub max_streams: Option<u32>,
    /// Most members that were added as learners and are not promoted yet.
    pub max_learners: Option<u32>,
    pub keep_alive: Option<KeepAlive>,
}

/// When the port pings a client of HTTP/2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeepAlive {
    /// The silence after which a ping is sent.
    pub interval: Duration,
    /// The connection is closed if the ping has no answer for so long.
    pub timeout: Duration,
}

impl KeepAlive {
    /// As in etcd, there are no pings if either time is zero, and at most one a second.
    pub fn new(interval: Duration, timeout: Duration) -> Option<Self> {
        // A deadline must not overflow.
        const LONGEST: Duration = Duration::from_hours(365 * 24);
        let is_on = !interval.is_zero() && !timeout.is_zero();
        is_on.then(|| KeepAlive {
            interval: interval.clamp(Duration::from_secs(1), LONGEST),
            timeout: timeout.min(LONGEST),
        })
    }
}

impl PortOptions {
    /// As the section `[etcd]` has them.
    pub fn new(address: SocketAddr, tls: Option<ServerSettings>) -> Self {
        PortOptions {
            listeners: vec![Listen {
                address: Address::Tcp(address),
                is_dual_stack: false,
                has_tls: tls.is_some(),
                serves_grpc: true,
            }],
            tls,
            certificates_name_users: true,
            common_name: CommonName::Only,
            serves_gateway: true,
            // That of etcd.
            bcrypt_cost: 10,
            has_tokens: true,
            token_lifetime: None,
            max_streams: None,
            max_learners: None,
            keep_alive: None,
        }
    }
}
