//! Other systems that are measured beside ours. Each offers the few operations that [`Target`](crate::target::Target)
//! needs.

pub(crate) mod etcd;
pub(crate) mod grpc;
pub(crate) mod members;
mod messages;
