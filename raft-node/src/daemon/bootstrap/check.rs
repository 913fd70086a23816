//! A dry run of a start in place of etcd. It changes nothing and holds no lock, so etcd may be running.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use raft_node::config::NodeConfig;
use raft_node::config::drop_in::DropIn;
use raft_node_cluster::monitoring::text::size;
use raft_node_etcd::files::{Database, Directory, Error, FOLDER, Inspection, SNAP, WAL};
use raft_node_runtime::startup::{Force, Interrupted, LogState, Outcome, Refusal, Role, Setup, plan};

use super::found::{self, Found};
use super::{convert, data_dir};
use crate::daemon::certificates;
use crate::daemon::{services, start, writable};

/// What a dry run has found.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// Each of these would end the start.
    pub(crate) refusals: Vec<anyhow::Error>,
    pub(crate) warnings: Vec<String>,
    /// What the start would do, and with which data.
    pub(crate) notes: Vec<String>,
    /// The size of the keys and values in the largest database that was read.
    data_bytes: u64,
}

impl Report {
    pub(crate) fn take<T>(&mut self, outcome: Result<T>) -> Option<T> {
        outcome.map_err(|error| self.refusals.push(error)).ok()
    }

    /// Reads a whole snapshot of etcd.
    pub(crate) fn check_snapshot(&mut self, file: &Path) {
        let unusable = || format!("the snapshot {} cannot be converted", file.display());
        if let Some(database) = self.take(Database::of_snapshot(file).with_context(unusable)) {
            self.notes.push(format!("The snapshot has {}.", contents(&database)));
            self.data_bytes = self.data_bytes.max(database.data_bytes());
        }
    }

    /// Warns if the data that were read come near the `quota`. The store compresses them and adds records of its own, so
    /// its size is not known before the conversion.
    pub(crate) fn check_quota(&mut self, quota: Option<u64>) {
        let Some(quota) = quota.filter(|quota| self.data_bytes >= quota / 4 * 3) else { return };
        let when = if self.data_bytes >= quota { "at once" } else { "soon" };
        self.warnings.push(format!(
            "the keys and values have {}, and the quota is {}: unless they compress well, puts would be refused \
             {when} after the migration\n\
             raise --quota-backend-bytes",
            size(self.data_bytes),
            size(quota)
        ));
    }

    /// Checks the certificates and the data directory. `wal_dir` is where etcd has its log, if that is elsewhere.
    /// `has_snapshot`: a snapshot is checked too, and may take the place of the directory.
    pub(crate) fn check_start(&mut self, config: &NodeConfig, wal_dir: Option<&Path>, has_snapshot: bool) {
        let Some(drop_in) = &config.drop_in else { return };
        if let Some(for_peers) = self.take(certificates::of_node(config, None)) {
            self.warnings.extend(for_peers.warnings());
            if !for_peers.current().borrow().names_own_host() {
                let address = &drop_in.address;
                self.warnings
                    .push(format!("peers will refuse this member: its certificate lacks the host of {address}"));
            }
        }
        let warnings = self.take(services::check(config));
        self.warnings.extend(warnings.unwrap_or_default());

        self.take(writable::check(&data_dir::files_in(&config.data_dir), &[SNAP, WAL]));
        if self.check_directory(config, drop_in, wal_dir, has_snapshot) {
            self.take(drop_in.peer_trust.check().map_err(anyhow::Error::msg));
        }
    }

    /// Returns whether the member would have peers.
    fn check_directory(
        &mut self,
        config: &NodeConfig,
        drop_in: &DropIn,
        wal_dir: Option<&Path>,
        has_snapshot: bool,
    ) -> bool {
        let dir = &config.data_dir;
        let request = found::request(drop_in, false);
        if let Some(work) = found::interrupted(dir, &request) {
            let what = if work == Interrupted::Move { "the move of the files" } else { "or undo the conversion" };
            self.notes.push(format!("A start would first finish {what} in {}.", dir.display()));
            return false;
        }
        let Some(Found { mut stored, identity, .. }) = self.take(Found::read(dir)) else { return false };
        // Opening the log would change its files.
        if !stored.has_served && stored.log == LogState::Unread {
            stored.log = LogState::Blank(Role::InitialMember);
        }
        let planned = plan(&stored, &request);
        match (planned.outcome, planned.setup, identity) {
            (Outcome::Refuse(why), _, identity) if why != Refusal::Fault || identity.is_none() => {
                let mut config = config.clone();
                config.data_dir = data_dir::files_in(dir);
                self.refusals.push(start::refusal(&config, &stored, why));
                false
            }
            (_, Setup::Convert, _) => self.check_conversion(&dir.join(FOLDER), drop_in, wal_dir, has_snapshot),
            (_, _, None) => self.check_first_start(dir, drop_in, has_snapshot),
            (_, Setup::TakeFlags, Some(_)) => {
                self.notes.push(format!("The member in {} has not served yet.", dir.display()));
                let others = drop_in.initial_peers.as_ref().map_err(|why| anyhow!("{why}"));
                self.take(others).is_some_and(|others| !others.is_empty())
            }
            (_, _, Some(identity)) => {
                self.notes.push(format!("{} has data of raft-node, which were not read.", dir.display()));
                if planned.force == Force::Ignore {
                    self.notes.push("--force-new-cluster is used up, so a start would ignore it.".to_owned());
                }
                identity.peers.len() > 1 && planned.force != Force::Recover
            }
        }
    }

    /// Returns whether the member would have peers.
    fn check_first_start(&mut self, dir: &Path, drop_in: &DropIn, has_snapshot: bool) -> bool {
        let Some(others) = self.take(drop_in.initial_peers.as_ref().map_err(|why| anyhow!("{why}"))) else {
            return false;
        };
        if drop_in.joins && !has_snapshot {
            if others.is_empty() {
                self.refusals.push(anyhow!("--initial-cluster names no other member to join"));
            }
            self.notes.push(format!("{} has no data, so a start would join a running cluster.", dir.display()));
        } else {
            self.warnings
                .push(format!("{} has no data, so a start there would bootstrap an empty cluster", dir.display()));
        }
        !others.is_empty()
    }

    /// Returns whether the member would have peers.
    fn check_conversion(&mut self, folder: &Path, drop_in: &DropIn, wal: Option<&Path>, has_snapshot: bool) -> bool {
        let unusable = || format!("{} cannot be converted", folder.display());
        let inspected = Directory::inspect(folder, wal.unwrap_or(&folder.join(WAL)));
        let Some(Inspection { directory, is_running, v2_keys }) = self.take(inspected.with_context(unusable)) else {
            return drop_in.initial_peers.as_ref().is_ok_and(|others| !others.is_empty());
        };
        let has_peers = !convert::begins_alone(&directory, drop_in);
        if has_peers && drop_in.forces_new_cluster {
            self.warnings.push(convert::FLAG_HAS_NO_EFFECT.to_owned());
        }
        if has_snapshot && has_peers && !directory.is_fresh {
            self.notes.push(format!(
                "{} belongs to one of several members. Stop them all, and make each a new data directory from a last \
                 snapshot, with `etcdutl snapshot restore`.",
                folder.display()
            ));
            if v2_keys.is_some() {
                self.warnings.push("etcd has keys of the API v2, which no snapshot has".to_owned());
            }
            return true;
        }
        self.take(convert::check_renames(folder).with_context(unusable));
        self.take(convert::founders(&directory, drop_in).with_context(unusable));
        if let Some(error) = v2_keys.filter(|_| !drop_in.leaves_out_v2_keys) {
            self.refusals.push(anyhow::Error::new(error).context(unusable()));
        }
        if is_running {
            self.notes
                .push("etcd is running. Stop its writers, and then etcd with SIGTERM, before the start.".to_owned());
        }
        // The database of an etcd that runs changes while it is read.
        if !(is_running && has_snapshot) {
            let database = self.take(read(directory, is_running).with_context(unusable));
            self.data_bytes = self.data_bytes.max(database.as_ref().map_or(0, Database::data_bytes));
            let found =
                database.map(|it| format!("A start would convert {}, with {}.", folder.display(), contents(&it)));
            self.notes.extend(found);
        }
        has_peers
    }
}

fn read(directory: Directory, is_running: bool) -> Result<Database> {
    let read = directory.read();
    ensure!(
        !(is_running && matches!(read, Err(Error::Damaged(_) | Error::Cut))),
        "its database has changed while it was read, or is corrupt\ngive --check a file from `etcdctl snapshot save`"
    );
    Ok(read?.0)
}

fn contents(database: &Database) -> String {
    format!("{} keys at revision {}", database.keys(), database.revision())
}
