//! Clients of etcd's API.
