//! What a start does: one table from what is [stored](Stored) and what is [requested](Request).
//!
//! The first row that applies gives the outcome.
//!
//! | stored | mode | outcome |
//! |---|---|---|
//! | `CONVERTING` or `MOVING` | etcd | finish that |
//! | the data of a `Replica`, of etcd or of etcd mode | native | refuse |
//! | `OTHER_CLUSTER` | etcd, native | refuse |
//! | `DAMAGED` or `DIVERGED` | any | refuse |
//! | etcd's data | etcd | convert them, and resume |
//! | a log, and `--force-new-cluster` is armed | etcd | recover, and resume |
//! | `RECOVERING`, and the node is the only member | any | finish the recovery |
//! | entries | any | resume |
//! | a role in the log | any | keep it; but `NEW_CLUSTER` makes a blank joiner an initial member |
//! | nothing | any | bootstrap or join, as the settings say |
//!
//! A start has up to three stages, and each plans with its own [`Mode`] and with what the earlier ones have left: etcd
//! mode prepares the directory, the server checks it, and the node opens the log.

use crate::base::files::marker::Marker;
use crate::base::files::stored::{EtcdFolder, LogState, Role, Stored};

/// What the settings ask of a start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Request {
    /// Who starts.
    pub mode: Mode,
    /// Whether a node without data waits to be added, and bootstraps no cluster.
    pub joins: bool,
}

impl Request {
    /// A request with these fields.
    pub fn new(mode: Mode, joins: bool) -> Self {
        Request { mode, joins }
    }
}

/// The kind of a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// A node of the library, or the node within the server.
    Node,
    /// The server. By default it joins, unless its directory has `NEW_CLUSTER`.
    Native {
        /// Whether the command line has `--join`, which withdraws any request for a cluster.
        has_join_flag: bool,
    },
    /// The server with etcd's flags. It joins if `--initial-cluster-state` is `existing`.
    Etcd(EtcdFlags),
}

/// What else etcd mode asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EtcdFlags {
    /// Whether `--force-new-cluster` is given.
    pub forces_new_cluster: bool,
    /// Whether `--initial-cluster` is given. As in etcd, later starts may leave it out.
    pub lists_members: bool,
    /// Whether the process has started itself again, with flags that it has acted on already.
    pub is_restart: bool,
}

/// What a start does, in the order of the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Start {
    /// Markers to delete, since a later start must not act on them. A refused start deletes only `FORCED`.
    pub obsolete: Vec<Marker>,
    /// How a node in etcd mode gets its identity.
    pub setup: Setup,
    /// What `--force-new-cluster` does.
    pub force: Force,
    /// What the node does then.
    pub outcome: Outcome,
}

/// How a node in etcd mode finds out which member of which cluster it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Setup {
    /// It knows.
    None,
    /// From etcd's data, which it converts.
    Convert,
    /// From the flags. That is repeated until the node has promised something, so wrong flags can be corrected.
    TakeFlags,
}

/// What a start does about `--force-new-cluster`.
///
/// The flag acts once. It is *armed* until a start with it has succeeded, and *spent* from then on, as `FORCED` says. A
/// flag that stays in a unit would otherwise recover the member after each power failure, without the writes that only
/// the others have. Any start without the flag arms it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Force {
    /// The flag is not given.
    None,
    /// The flag is spent.
    Ignore,
    /// There is nothing to recover, and the flag is spent all the same.
    Spend,
    /// The node becomes the only member, if the [survey](super::survey) allows that. Then the flag is spent.
    Recover,
}

/// How a start ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The node does not run.
    Refuse(Refusal),
    /// The start finishes this work, and plans again.
    Finish(Interrupted),
    /// The node is an initial member without an entry.
    Bootstrap {
        /// Whether the operator has asked for the cluster, so that it may do without initial members that are silent.
        is_requested: bool,
    },
    /// The node waits to be added.
    Join,
    /// The node continues with its log.
    Resume,
}

/// Why a start is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The directory is that of a `Replica` or of `Shards`.
    Replica,
    /// The directory is that of a node in etcd mode. A node in native mode would begin empty beside those data.
    EtcdMember,
    /// The same for the data of etcd itself.
    EtcdData,
    /// Another cluster has this node as a member. Each start would serve the wrong data for a moment.
    OtherCluster,
    /// Corruption or a divergence is on record. A repair may follow.
    Fault,
    /// The same, but no repair may follow: `--force-new-cluster` is armed, and would act on the repaired member.
    ForcedWithFault,
}

/// Work that a crash has interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Interrupted {
    /// The conversion of etcd's data. It is undone if etcd's files are still in place.
    Conversion,
    /// The move of the files into the folder `member`.
    Move,
    /// A recovery. It is repeated without a survey, since a node that served before the numbers are raised would give
    /// out some that its clients have seen. If the log is unread, the start first reads it and plans again.
    Recovery,
}

/// Decides what a start does.
pub fn plan(stored: &Stored, request: &Request) -> Start {
    let mut obsolete = Vec::new();
    if matches!(request.mode, Mode::Etcd(flags) if !flags.forces_new_cluster) {
        obsolete.push(Marker::Forced);
    }
    let mut start = if let Some(outcome) = obstacle(stored, request.mode) {
        Start { obsolete, setup: Setup::None, force: Force::None, outcome }
    } else {
        obsolete.extend(outdated(stored, request.mode));
        let (setup, force) = match request.mode {
            Mode::Etcd(flags) => (setup(stored, flags), force(stored, flags)),
            Mode::Node | Mode::Native { .. } => (Setup::None, Force::None),
        };
        let gets_entries = setup == Setup::Convert || force == Force::Recover;
        let outcome = if gets_entries { Outcome::Resume } else { outcome(stored, request, setup) };
        Start { obsolete, setup, force, outcome }
    };
    start.obsolete.retain(|marker| stored.has(*marker));
    start
}

/// What keeps a start from using the directory as it is.
fn obstacle(stored: &Stored, mode: Mode) -> Option<Outcome> {
    let has_fault = stored.has(Marker::Damaged) || stored.has(Marker::Diverged);
    let is_armed = |flags| matches!(force(stored, flags), Force::Spend | Force::Recover);
    let refusal = match mode {
        Mode::Etcd(_) if stored.has(Marker::Converting) => return Some(Outcome::Finish(Interrupted::Conversion)),
        Mode::Etcd(_) if stored.has(Marker::Moving) => return Some(Outcome::Finish(Interrupted::Move)),
        Mode::Native { .. } if stored.is_replica => Refusal::Replica,
        Mode::Native { .. } if stored.etcd == EtcdFolder::Member => Refusal::EtcdMember,
        Mode::Native { .. } if stored.etcd == EtcdFolder::Data => Refusal::EtcdData,
        Mode::Native { .. } | Mode::Etcd(_) if stored.has(Marker::OtherCluster) => Refusal::OtherCluster,
        Mode::Etcd(flags) if has_fault && is_armed(flags) => Refusal::ForcedWithFault,
        _ if has_fault => Refusal::Fault,
        _ => return None,
    };
    Some(Outcome::Refuse(refusal))
}

/// The markers that the log or the command line has overtaken.
fn outdated(stored: &Stored, mode: Mode) -> Vec<Marker> {
    let mut markers = Vec::new();
    if matches!(stored.log, LogState::Entries { .. }) || mode == (Mode::Native { has_join_flag: true }) {
        markers.extend([Marker::NewCluster, Marker::FirstStart]);
    }
    if !may_be_recovered(stored.log) {
        markers.push(Marker::Recovering);
    }
    markers
}

/// Whether a recovery may have taken effect. Its first write makes the node the only member.
fn may_be_recovered(log: LogState) -> bool {
    matches!(log, LogState::Unread | LogState::Entries { is_alone: true })
}

/// Whether a node in etcd mode has never had an entry or voted.
fn is_blank(stored: &Stored) -> bool {
    !stored.has_served && matches!(stored.log, LogState::Missing | LogState::Blank(_))
}

fn setup(stored: &Stored, flags: EtcdFlags) -> Setup {
    match stored.etcd {
        EtcdFolder::Nothing => Setup::TakeFlags,
        EtcdFolder::Data => Setup::Convert,
        // The default of `--initial-cluster` would bootstrap a cluster of one.
        EtcdFolder::Member if is_blank(stored) && flags.lists_members && !flags.is_restart => Setup::TakeFlags,
        EtcdFolder::Member => Setup::None,
    }
}

fn force(stored: &Stored, flags: EtcdFlags) -> Force {
    let has_own_log = stored.etcd == EtcdFolder::Member && stored.log != LogState::Missing && !is_blank(stored);
    if !flags.forces_new_cluster || flags.is_restart {
        Force::None
    } else if stored.has(Marker::Forced) {
        Force::Ignore
    } else if has_own_log {
        Force::Recover
    } else {
        Force::Spend
    }
}

/// For a node that starts with the log that it has.
fn outcome(stored: &Stored, request: &Request, setup: Setup) -> Outcome {
    if stored.has(Marker::Recovering) && may_be_recovered(stored.log) {
        return Outcome::Finish(Interrupted::Recovery);
    }
    // Some start scripts say `existing` from the second start on, also to an initial member that still waits.
    let takes_role = setup == Setup::TakeFlags && stored.log != LogState::Blank(Role::InitialMember);
    let log = if takes_role { LogState::Missing } else { stored.log };
    let joins = match request.mode {
        Mode::Etcd(_) if !takes_role => !stored.asks_to_bootstrap(),
        Mode::Native { has_join_flag: true } => true,
        _ => request.joins,
    };
    let is_requested = stored.has(Marker::NewCluster) && !joins;
    let bootstrap = Outcome::Bootstrap { is_requested };
    match log {
        LogState::Entries { .. } => Outcome::Resume,
        LogState::Unread | LogState::Blank(Role::Joiner) if is_requested => bootstrap,
        LogState::Unread => Outcome::Resume,
        LogState::Blank(Role::InitialMember) | LogState::Voted(Role::InitialMember) => bootstrap,
        LogState::Blank(Role::Joiner) | LogState::Voted(Role::Joiner) => Outcome::Join,
        LogState::Missing if joins => Outcome::Join,
        LogState::Missing => bootstrap,
    }
}

#[cfg(test)]
mod tests;
