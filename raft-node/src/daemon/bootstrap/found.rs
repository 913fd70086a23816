//! What the [plan] needs to know of a start in etcd mode. Nothing here changes a file.

use std::path::Path;

use anyhow::Result;
use raft_node::config::drop_in::DropIn;
use raft_node_etcd::files::FOLDER;
use raft_node_runtime::founding;
use raft_node_runtime::startup::{EtcdFlags, EtcdFolder, Interrupted, Marker, Mode, Outcome, Request, Stored, plan};

use super::data_dir::{self, DataDir};
use super::identity::Identity;
use super::refusal;

pub(super) fn request(drop_in: &DropIn, is_restart: bool) -> Request {
    let mut flags = EtcdFlags::default();
    flags.forces_new_cluster = drop_in.forces_new_cluster;
    flags.lists_members = !drop_in.initial_names.is_empty();
    flags.is_restart = is_restart;
    Request::new(Mode::Etcd(flags), drop_in.joins)
}

/// The conversion or the move that has to be finished before the data directory `dir` can be [read](Found::read).
pub(super) fn interrupted(dir: &Path, request: &Request) -> Option<Interrupted> {
    let mut stored = Stored::read(&dir.join(FOLDER));
    // Version 0.2.0 has converted in the data directory itself.
    if Stored::read(dir).has(Marker::Converting) {
        stored = stored.with(Marker::Converting);
    }
    match plan(&stored, request).outcome {
        Outcome::Finish(work @ (Interrupted::Conversion | Interrupted::Move)) => Some(work),
        _ => None,
    }
}

/// A data directory that a start can use.
pub(super) struct Found {
    /// What the folder with the node's files holds.
    pub(super) stored: Stored,
    /// Which member this is, if an earlier start has decided that.
    pub(super) identity: Option<Identity>,
    /// See [`DataDir::OfMember`].
    pub(super) lacks_database: bool,
}

impl Found {
    pub(super) fn read(dir: &Path) -> Result<Self> {
        let (etcd, identity, lacks_database) = match data_dir::classify(dir)? {
            DataDir::Empty => (EtcdFolder::Nothing, None, false),
            DataDir::OfMember { identity, lacks_database } => (EtcdFolder::Member, Some(identity), lacks_database),
            DataDir::OfEtcd => (EtcdFolder::Data, None, false),
            DataDir::Unusable(why) => return Err(refusal::of(&why, dir)),
        };
        let files = data_dir::files_in(dir);
        let mut stored = Stored::read(&files);
        stored.etcd = etcd;
        stored.has_served |= !founding::stored(&files).is_ok_and(|stated| stated.id().is_none());
        Ok(Found { stored, identity, lacks_database })
    }
}
