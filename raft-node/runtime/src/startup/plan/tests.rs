//! The table of starts, row by row.

use super::*;
use Marker::{Converting, Damaged, Diverged, FirstStart, Forced, Moving, NewCluster, OtherCluster, Recovering};

const ALONE: LogState = LogState::Entries { is_alone: true };
const AMONG_OTHERS: LogState = LogState::Entries { is_alone: false };
const WAITING: LogState = LogState::Blank(Role::InitialMember);
const JOINING: LogState = LogState::Blank(Role::Joiner);

const NATIVE: Mode = Mode::Native { has_join_flag: false };
const PLAIN: EtcdFlags = EtcdFlags { forces_new_cluster: false, lists_members: true, is_restart: false };
const FORCING: EtcdFlags = EtcdFlags { forces_new_cluster: true, ..PLAIN };

const BOOTSTRAP: Outcome = Outcome::Bootstrap { is_requested: false };
const REQUESTED: Outcome = Outcome::Bootstrap { is_requested: true };

fn stored(log: LogState, markers: &[Marker]) -> Stored {
    markers.iter().copied().fold(Stored { log, ..Stored::default() }, Stored::with)
}

/// The directory of a node in etcd mode.
fn member(log: LogState, markers: &[Marker]) -> Stored {
    Stored { etcd: EtcdFolder::Member, ..stored(log, markers) }
}

fn of_etcd() -> Stored {
    Stored { etcd: EtcdFolder::Data, ..Stored::default() }
}

fn in_etcd_mode(stored: &Stored, flags: EtcdFlags) -> Start {
    plan(stored, &Request::new(Mode::Etcd(flags), false))
}

#[test]
fn the_log_decides_the_role_and_only_without_one_do_the_settings() {
    for (case, log, markers, joins, expected) in [
        ("a first start", LogState::Missing, &[][..], false, BOOTSTRAP),
        ("a first start on request", LogState::Missing, &[NewCluster], false, REQUESTED),
        ("a new member", LogState::Missing, &[], true, Outcome::Join),
        ("a request to a node that joins", LogState::Missing, &[NewCluster], true, Outcome::Join),
        ("an initial member is told to join", WAITING, &[NewCluster], true, BOOTSTRAP),
        ("a first start has failed", WAITING, &[NewCluster], false, REQUESTED),
        ("a joiner is not told to join", JOINING, &[], false, Outcome::Join),
        ("a joiner gets a request", JOINING, &[NewCluster], false, REQUESTED),
        ("it has heard from a cluster", LogState::Voted(Role::Joiner), &[NewCluster], false, Outcome::Join),
        ("a restart", AMONG_OTHERS, &[], false, Outcome::Resume),
        ("a request was left behind", ALONE, &[NewCluster], false, Outcome::Resume),
        ("a dry run", LogState::Unread, &[], true, Outcome::Resume),
        ("a dry run with a request", LogState::Unread, &[NewCluster], false, REQUESTED),
    ] {
        for mode in [Mode::Node, NATIVE] {
            assert_eq!(plan(&stored(log, markers), &Request::new(mode, joins)).outcome, expected, "{case}");
        }
    }
}

#[test]
fn a_request_for_a_cluster_ends_with_the_first_entry_or_the_join_flag() {
    let both = [NewCluster, FirstStart];
    for (case, log, mode, expected) in [
        ("it still waits", WAITING, Mode::Node, &[][..]),
        ("nobody has looked", LogState::Unread, NATIVE, &[]),
        ("it has an entry", ALONE, Mode::Node, &both),
        ("--join", LogState::Missing, Mode::Native { has_join_flag: true }, &both),
    ] {
        assert_eq!(plan(&stored(log, &both), &Request::new(mode, true)).obsolete, expected, "{case}");
    }
}

#[test]
fn a_refused_start_changes_nothing() {
    let join = Mode::Native { has_join_flag: true };
    let asked = |marker| stored(ALONE, &[NewCluster, Recovering, marker]);
    let of_member = |marker| Stored { etcd: EtcdFolder::Member, ..asked(marker) };
    for (stored, mode, expected) in [
        (Stored { is_replica: true, ..asked(NewCluster) }, join, Refusal::Replica),
        (of_member(NewCluster), join, Refusal::EtcdMember),
        (of_etcd(), NATIVE, Refusal::EtcdData),
        (asked(OtherCluster), join, Refusal::OtherCluster),
        (of_member(OtherCluster), Mode::Etcd(FORCING), Refusal::OtherCluster),
        (asked(Damaged), Mode::Node, Refusal::Fault),
        (asked(Diverged), join, Refusal::Fault),
        (of_member(Damaged), Mode::Etcd(PLAIN), Refusal::Fault),
        (of_member(Damaged).with(Forced), Mode::Etcd(FORCING), Refusal::Fault),
        (of_member(Damaged), Mode::Etcd(FORCING), Refusal::ForcedWithFault),
        (member(LogState::Missing, &[Damaged]), Mode::Etcd(FORCING), Refusal::ForcedWithFault),
    ] {
        let refused =
            Start { obsolete: Vec::new(), setup: Setup::None, force: Force::None, outcome: Outcome::Refuse(expected) };
        assert_eq!(plan(&stored, &Request::new(mode, false)), refused, "{stored:?}");
    }
}

#[test]
fn an_interrupted_recovery_is_finished_in_every_mode_if_it_has_taken_effect() {
    let finish = Outcome::Finish(Interrupted::Recovery);
    for mode in [Mode::Node, NATIVE, Mode::Etcd(PLAIN)] {
        for (log, outcome, obsolete) in
            [(ALONE, finish, &[][..]), (LogState::Unread, finish, &[]), (AMONG_OTHERS, Outcome::Resume, &[Recovering])]
        {
            let found = if matches!(mode, Mode::Etcd(_)) { member } else { stored };
            let start = plan(&found(log, &[Recovering]), &Request::new(mode, true));
            assert_eq!((start.outcome, &start.obsolete[..]), (outcome, obsolete), "{mode:?}, {log:?}");
        }
    }
}

#[test]
fn etcd_mode_finishes_a_conversion_or_a_move_before_it_looks_at_anything_else() {
    for (marker, expected) in [(Converting, Interrupted::Conversion), (Moving, Interrupted::Move)] {
        let start = in_etcd_mode(&of_etcd().with(marker).with(Damaged), FORCING);
        assert_eq!((start.setup, start.force, start.outcome), (Setup::None, Force::None, Outcome::Finish(expected)));
    }
}

#[test]
fn etcd_mode_takes_the_flags_until_the_member_has_promised_something() {
    let unlisted = EtcdFlags { lists_members: false, ..PLAIN };
    let restart = EtcdFlags { is_restart: true, ..PLAIN };
    let repairing = Stored { has_served: true, ..member(LogState::Missing, &[]) };
    let voted = member(LogState::Voted(Role::InitialMember), &[]);
    for (case, stored, flags, joins, expected) in [
        ("the state is new", Stored::default(), unlisted, false, (Setup::TakeFlags, BOOTSTRAP)),
        ("the state is existing", Stored::default(), PLAIN, true, (Setup::TakeFlags, Outcome::Join)),
        ("etcd's data", of_etcd(), PLAIN, true, (Setup::Convert, Outcome::Resume)),
        ("the state is corrected", member(JOINING, &[]), PLAIN, false, (Setup::TakeFlags, BOOTSTRAP)),
        ("a script says existing", member(WAITING, &[NewCluster]), PLAIN, true, (Setup::TakeFlags, REQUESTED)),
        ("the list is left out", member(WAITING, &[]), unlisted, false, (Setup::None, BOOTSTRAP)),
        ("a restart for a request", member(WAITING, &[NewCluster]), restart, false, (Setup::None, REQUESTED)),
        ("it has voted", voted, PLAIN, false, (Setup::None, BOOTSTRAP)),
        ("it repairs itself", repairing, PLAIN, false, (Setup::None, Outcome::Join)),
        ("it has entries", member(AMONG_OTHERS, &[]), PLAIN, false, (Setup::None, Outcome::Resume)),
    ] {
        let start = plan(&stored, &Request::new(Mode::Etcd(flags), joins));
        assert_eq!((start.setup, start.outcome), expected, "{case}");
    }
}

#[test]
fn the_force_flag_recovers_a_member_only_while_it_is_armed() {
    let restart = EtcdFlags { is_restart: true, ..FORCING };
    for (case, stored, flags, expected) in [
        ("the operator has just added it", member(AMONG_OTHERS, &[]), FORCING, Force::Recover),
        ("a lone member may be an old copy", member(ALONE, &[]), FORCING, Force::Recover),
        ("it has stayed in the unit", member(AMONG_OTHERS, &[Forced]), FORCING, Force::Ignore),
        ("it is in the unit from the first start on", Stored::default(), FORCING, Force::Spend),
        ("the member is blank", member(WAITING, &[]), FORCING, Force::Spend),
        ("etcd's data are converted", of_etcd(), FORCING, Force::Spend),
        ("the first start is repeated", member(WAITING, &[Forced]), FORCING, Force::Ignore),
        ("the process starts itself again", member(AMONG_OTHERS, &[]), restart, Force::None),
    ] {
        let start = in_etcd_mode(&stored, flags);
        assert_eq!((start.force, start.obsolete), (expected, Vec::new()), "{case}");
    }
    for markers in [&[Forced][..], &[Forced, Diverged]] {
        assert_eq!(in_etcd_mode(&member(ALONE, markers), PLAIN).obsolete, [Forced], "any start without it arms it");
    }
}
