//! The manifests in `xtask/dist`: their commands, variables and probes, with processes on loopback in place of containers.

mod kubelet;

mod compose;
mod kubernetes;
