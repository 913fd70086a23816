//! `--help` and `--version`.

use raft_node_etcd::VERSION;

use super::table::{self, Class, Flag};

/// The example in the help.
pub(crate) const EXAMPLE: &str = "raft-node etcd --name db-1 --data-dir /var/lib/etcd";

/// Scripts read the first line.
pub(crate) fn version(own: &str) -> String {
    format!("etcd Version: {VERSION}\nThis is raft-node {own}, which speaks the API of that version.")
}

pub(crate) fn help() -> String {
    let used = |flag: Flag| {
        let Class::Used(help) = flag.class else { return None };
        let default = if flag.default.is_empty() { String::new() } else { format!(" '{}'", flag.default) };
        Some(format!("  --{}{default}\n      {help}\n", flag.name))
    };
    let refused = |flag: Flag| {
        let Class::Refused(why) = flag.class else { return None };
        Some(format!("  --{}: {why}\n", flag.name))
    };
    let ignored = |flag: Flag| (flag.class == Class::Ignored).then(|| format!("  --{}\n", flag.name));
    format!(
        "This is raft-node in etcd mode. Peers speak QUIC at the peer port: over UDP, or else over TCP.\n\n\
         Usage: etcd [FLAGS], or raft-node etcd [FLAGS]\n\
         Example: {EXAMPLE}\n\n\
         --a-b is also the variable ETCD_A_B, and `experimental-` may stand before any name.\n\
         --help and --version print, and start nothing.\n\
         --check [SNAPSHOT] lists what a start with these flags would refuse. It changes nothing, so etcd may be running.\n\n\
         Used, with their defaults:\n{}\n\
         Refused, unless they are empty or have their defaults:\n{}\n\
         Ignored:\n{}",
        table::all().filter_map(used).collect::<String>(),
        table::all().filter_map(refused).collect::<String>(),
        table::all().filter_map(ignored).collect::<String>().trim_end(),
    )
}
