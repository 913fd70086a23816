use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use super::*;

const OLD: Cluster = 1;
const NEW: Cluster = 1000;

impl Judge {
    /// The three founders serve the cluster [`OLD`], whose revision is 13.
    fn of_running_cluster() -> Judge {
        let mut judge = Judge::default();
        for machine in ALL {
            judge.replace(machine);
        }
        judge.start(&FOUNDERS, &Start::Unit);
        for machine in FOUNDERS {
            judge.serve(machine, OLD, &FOUNDERS, 10 + machine as u64);
        }
        judge
    }

    fn start(&mut self, machines: &[Machine], how: &Start) {
        for &machine in machines {
            self.started(machine, how, Instant::now());
        }
    }

    fn stop(&mut self, machines: &[Machine]) {
        for &machine in machines {
            self.at_mut(machine).process = None;
        }
    }

    /// The node acknowledges a write, and has lost no key.
    fn serve(&mut self, machine: Machine, cluster: Cluster, members: &[Machine], revision: u64) {
        let now = Instant::now();
        let written = cluster + self.acknowledged.len() as u64;
        let write = Write { revision, began: now, ended: now };
        let members = members.iter().copied().collect();
        self.read(machine, Reading { cluster, written, write, from: written, keys: [written].into(), members }, now);
    }

    /// Node 1 is restored as the only member, and serves.
    fn restore_alone(&mut self) {
        self.replace(1);
        self.at_mut(1).is_restored = true;
        self.start(&[1], &Start::Unit);
        self.serve(1, NEW, &[1], 11);
    }

    fn fail(&mut self, machine: Machine) {
        self.exited(machine, &Exit { status: ExitStatus::from_raw(1 << 8), last_line: String::new() });
    }

    /// The rules that were broken since the last call.
    fn broken(&mut self) -> Vec<String> {
        self.violations.drain(..).map(|violation| violation.split(':').next().unwrap().to_owned()).collect()
    }
}

#[test]
fn founders_begin_a_cluster_only_if_all_are_empty_or_one_was_asked() {
    for (emptied, is_asked, expected) in
        [(&FOUNDERS[..], false, &[][..]), (&[1, 2], true, &[]), (&[1, 2], false, &["second cluster"])]
    {
        let mut judge = Judge::of_running_cluster();
        judge.stop(&FOUNDERS);
        for &machine in emptied {
            judge.replace(machine);
        }
        judge.start(emptied, &Start::Unit);
        judge.at_mut(2).is_asked = is_asked;
        judge.serve(1, NEW, &FOUNDERS, 2);
        assert_eq!(judge.broken(), expected, "{emptied:?}, {is_asked}");
    }
}

#[test]
fn a_recovered_node_goes_on_above_the_revisions_of_its_cluster() {
    for (revision, expected) in [(14, &[][..]), (12, &["revision twice"]), (5, &["revision goes back"])] {
        let mut judge = Judge::of_running_cluster();
        judge.stop(&FOUNDERS);
        judge.start(&[1], &Start::Force);
        judge.serve(1, NEW, &[1], revision);
        assert_eq!(judge.broken(), expected, "{revision}");
    }
}

#[test]
fn beside_a_majority_that_serves_only_the_restored_node_may_stop() {
    let mut judge = Judge::of_running_cluster();
    judge.restore_alone();
    judge.fail(1);
    assert_eq!(judge.broken(), [] as [String; 0]);
    judge.fail(2);
    assert_eq!(judge.broken(), ["member stops"]);
}

#[test]
fn after_a_restore_beside_a_stopped_majority_only_the_former_members_may_stop() {
    let mut judge = Judge::of_running_cluster();
    judge.stop(&FOUNDERS);
    judge.restore_alone();
    judge.start(&[2, 3], &Start::Unit);
    assert_eq!(judge.rivals(), [[1, 2], [1, 3]]);
    judge.fail(2);
    assert_eq!(judge.broken(), [] as [String; 0]);
    judge.fail(1);
    assert_eq!(judge.broken(), ["member stops"]);
}

#[test]
fn nobody_may_stop_for_a_recovered_copy_whose_address_is_added() {
    let mut judge = Judge::of_running_cluster();
    judge.copy(1, LONE);
    judge.start(&[LONE], &Start::Force);
    assert!(!judge.may_be_told_to_stop(2));
    judge.serve(LONE, NEW, &[LONE], 14);
    judge.changing(2, LONE, true);
    assert_eq!(judge.rivals(), [] as [[usize; 2]; 0]);
    for machine in [2, LONE] {
        judge.fail(machine);
        assert_eq!(judge.broken(), ["member stops"], "{machine}");
    }
}
