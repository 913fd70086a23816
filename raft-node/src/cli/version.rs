//! What `--version` prints.

use std::sync::LazyLock;

use raft_net::{ALPN_CLIENT, ALPN_FORWARD, ALPN_NODE};

/// Version and protocols. Nodes with the same protocols understand each other, even if their versions differ: see the
/// test `the_key_value_store_does_what_it_did`.
pub(super) static VERSION: LazyLock<String> = LazyLock::new(|| {
    let protocols = [ALPN_NODE, ALPN_CLIENT, ALPN_FORWARD].map(String::from_utf8_lossy).join(", ");
    // Set by `cargo xtask pgo`.
    let build = option_env!("RAFT_NODE_BUILD").map(|kind| format!(", {kind}")).unwrap_or_default();
    format!("{} (protocols {protocols}){build}", env!("CARGO_PKG_VERSION"))
});
