//! Applications for a `Replica` and for `Shards`.
