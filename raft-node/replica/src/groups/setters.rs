//! The setters of [`ReplicaBuilder`](crate::ReplicaBuilder), for a builder that wraps one.

pub use raft_core::{Config, NodeId};
pub use raft_net::{CongestionControl, Limits, TlsIdentity};
pub use raft_node_runtime::SnapshotPolicy;
pub use raft_storage::StoreOptions;
pub use tokio::sync::watch::Receiver;

/// Gives a builder the setters of the [`ReplicaBuilder`](crate::ReplicaBuilder) in its field `$inner`.
#[doc(hidden)]
#[macro_export]
macro_rules! builder_setters {
    ($inner:ident) => {
        $crate::groups::setters::builder_setters! { $inner:
            tls(tls: $crate::groups::setters::TlsIdentity);
            data_dir(dir: impl Into<std::path::PathBuf>);
            peers(peers: impl IntoIterator<Item = ($crate::groups::setters::NodeId, impl Into<String>)>);
            listen(address: std::net::SocketAddr);
            join(join: bool);
            force(force: bool);
            timeout(timeout: std::time::Duration);
            keep_changes(bytes: usize);
            tune(tune: impl FnOnce(&mut $crate::groups::setters::Config) + Send + 'static);
            snapshot_policy(policy: $crate::groups::setters::SnapshotPolicy);
            max_log_bytes(bytes: u64);
            scrub(bytes_per_second: u64, pause: std::time::Duration);
            storage_options(options: $crate::groups::setters::StoreOptions);
            congestion_control(algorithm: $crate::groups::setters::CongestionControl);
            tcp(listens: bool);
            tcp_at_once(at_once: bool);
            net_limits(limits: $crate::groups::setters::Limits);
            renewed_tls(renewed: $crate::groups::setters::Receiver<$crate::groups::setters::TlsIdentity>);
        }
    };
    ($inner:ident: $($name:ident($($argument:ident: $kind:ty),*);)*) => {
        $(
            #[doc = concat!(
                "See [`ReplicaBuilder::", stringify!($name), "`](raft_node_replica::ReplicaBuilder::", stringify!($name), ")."
            )]
            pub fn $name(mut self, $($argument: $kind),*) -> Self {
                self.$inner = self.$inner.$name($($argument),*);
                self
            }
        )*
    };
}
pub use builder_setters;
