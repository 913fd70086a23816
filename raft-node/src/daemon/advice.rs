//! The commands that the node's messages advise. They depend on the way in which the program was started.

use std::fmt::Display;

use raft_core::NodeId;
use raft_node::config::NodeConfig;
use raft_node_runtime::Advice;

use super::member_names;

/// For a node that `raft-node serve` has started.
const NATIVE: &dyn Advice = &Native;
/// For a node that is started in place of etcd.
pub(super) const AS_ETCD: &dyn Advice = &AsEtcd;

/// The advice for the node with these settings.
pub(super) fn of(config: &NodeConfig) -> &'static dyn Advice {
    if config.drop_in.is_some() { AS_ETCD } else { NATIVE }
}

struct Native;

impl Advice for Native {
    fn add_member(&self, id: &dyn Display) -> String {
        format!("`raft-node member add {id} ADDRESS`")
    }

    fn join(&self, id: NodeId) -> String {
        format!("move its data directory aside, start it with `join = true`, and run {}", self.add_member(&id))
    }

    fn remove_member(&self, id: NodeId) -> String {
        format!("`raft-node member remove {id}`")
    }

    fn replace(&self, id: NodeId) -> String {
        format!("move its data directory aside, {}", self.fill_empty(id))
    }

    fn take_over(&self, id: NodeId) -> String {
        format!("run `raft-node member replace {id}`")
    }

    fn if_disk_is_lost(&self, id: NodeId) -> String {
        format!("If its disk is lost, give it a new one and {}.", self.take_over(id))
    }

    fn fill_empty(&self, id: NodeId) -> String {
        format!("start it, and {}", self.take_over(id))
    }

    fn ask_for_cluster(&self) -> &'static str {
        "run `raft-node new-cluster --without ID`"
    }

    /// Joining is the default here, so the operator may have meant to begin a cluster.
    fn awaits_cluster(&self, id: NodeId) -> String {
        format!(
            "it belongs to no cluster yet (disk not mounted?); add it with {}, or bootstrap a new cluster with \
             `raft-node new-cluster`",
            self.add_member(&id)
        )
    }

    fn recover(&self) -> &'static str {
        "`raft-node recover`"
    }

    fn assume_lost(&self) -> &'static str {
        "add --assume-lost"
    }

    fn verify(&self) -> &'static str {
        "`raft-node verify`"
    }

    fn renew_certificate(&self, id: NodeId) -> String {
        renew_with(&format!("raft-node cert node --ca DIR --id {id} --out new"))
    }

    fn renew_port_certificate(&self, _id: NodeId) -> String {
        renew_with("raft-node cert etcd --ca DIR --host HOST --out new")
    }
}

fn renew_with(command: &str) -> String {
    format!("Make a new one with `{command}`, and replace its two files. It needs no restart.")
}

struct AsEtcd;

impl Advice for AsEtcd {
    fn name(&self, id: NodeId) -> String {
        format!("member {}", member_names::called(id))
    }

    fn add_member(&self, _id: &dyn Display) -> String {
        "`etcdctl member add`".to_owned()
    }

    fn has_hashed_ids(&self) -> bool {
        true
    }

    fn keeps_ids(&self) -> bool {
        false
    }

    fn join(&self, _id: NodeId) -> String {
        "move its data directory aside, and run `etcdctl member add`".to_owned()
    }

    fn remove_member(&self, id: NodeId) -> String {
        format!("`etcdctl member remove {:x}`", id.0)
    }

    fn ask_for_cluster(&self) -> &'static str {
        "run `raft-node new-cluster --data-dir DIR`"
    }

    fn recover(&self) -> &'static str {
        "`--force-new-cluster`"
    }

    fn assume_lost(&self) -> &'static str {
        "set RAFT_NODE_ASSUME_LOST=true for this start"
    }

    fn start_unrecovered(&self) -> &'static str {
        "start this member without --force-new-cluster"
    }

    fn verify(&self) -> &'static str {
        "`etcdctl endpoint hashkv --cluster`"
    }

    fn renew_certificate(&self, _id: NodeId) -> String {
        "Have its CA issue a new one, and replace its two files. It needs no restart.".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_only_the_commands_of_its_own_start_and_never_an_emptied_directory() {
        let id = NodeId(26);
        for (advice, own, other) in [(NATIVE, "raft-node ", "etcdctl "), (AS_ETCD, "etcdctl ", "raft-node ")] {
            let all = [
                advice.replace(id),
                advice.if_disk_is_lost(id),
                advice.awaits_cluster(id),
                advice.recover().into(),
                advice.verify().into(),
                advice.renew_port_certificate(id),
            ]
            .join(" ");
            assert!(all.contains(own) && !all.contains(other), "{all}");
            assert!(
                !["Raft::", "Builder::", "renewed_tls", "join(true)"].iter().any(|call| all.contains(call)),
                "{all}"
            );
            assert!(all.contains("move its data directory aside") && !all.contains("empty"), "{all}");
        }
        assert_eq!(AS_ETCD.remove_member(id), "`etcdctl member remove 1a`");
        for remedy in [NATIVE.replace(id), NATIVE.take_over(id), NATIVE.if_disk_is_lost(id), NATIVE.fill_empty(id)] {
            assert!(remedy.contains("`raft-node member replace 26`") && !remedy.contains("member remove"), "{remedy}");
        }
        assert!(![NATIVE.join(id), NATIVE.replace(id), NATIVE.awaits_cluster(id)].concat().contains("--join"));
        assert!(NATIVE.awaits_cluster(id).contains("`raft-node new-cluster"));
        assert!(NATIVE.renew_certificate(id).contains("--id 26"));
        assert!(NATIVE.renew_port_certificate(id).contains("cert etcd"));
    }
}
