//! etcd's services, one in each file. They translate requests for the store, and make responses of its replies.

// Each module imports only those above it.
pub(crate) mod auth;
mod backup;
pub(crate) mod cluster;
pub(crate) mod health;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod watch;

pub(crate) mod lock;
pub(crate) mod maintenance;
