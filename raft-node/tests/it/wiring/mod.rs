//! One quick test with real processes for each way in which the parts of the server are connected.

mod clients;
mod etcd;
mod server;
