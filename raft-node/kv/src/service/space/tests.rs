use super::Purpose::{Delete, EndOfLease, Store};
use super::Shortage::{Lasting, Passing};
use super::*;

struct Disks {
    space: Arc<Space>,
    progress: watch::Sender<Progress>,
}

fn disk(spare: u64) -> FreeSpace {
    FreeSpace { free: spare + 100, spare, is_flushed: true }
}

fn writes(written: u64) -> Cost {
    Cost { written, ..Cost::default() }
}

impl Disks {
    fn with(spare: u64) -> Disks {
        let progress = watch::Sender::new(Progress { index: 1, revision: 1, ..Progress::default() });
        let disks = Disks { space: Space::new(progress.subscribe()), progress };
        disks.measure(spare, &[], 0);
        disks
    }

    /// The others are given as their applied indexes and their spare bytes.
    fn measure(&self, own: u64, others: &[(u64, u64)], expendable: usize) {
        let others: Vec<_> = others.iter().map(|&(applied, spare)| Report { applied, disk: disk(spare) }).collect();
        let before = *self.progress.borrow();
        self.space.update(before, disk(own), &others, expendable, true);
    }

    fn apply(&self, written: u64) {
        self.progress.send_modify(|progress| {
            progress.index += 1;
            progress.revision += 1;
            progress.written += written;
        });
    }

    fn shortage(&self, written: u64, purpose: Purpose) -> Option<Shortage> {
        self.space.reserve(writes(written), purpose).err()
    }
}

#[test]
fn a_command_counts_from_its_admission_until_the_disk_is_measured_again() {
    let disks = Disks::with(1000);
    let first = disks.space.reserve(writes(600), Store).unwrap();
    assert_eq!([400, 401, 1001].map(|bytes| disks.shortage(bytes, Store)), [None, Some(Passing), Some(Lasting)]);
    disks.apply(600);
    drop(first);
    assert_eq!(disks.shortage(401, Store), Some(Passing));
    disks.measure(900, &[], 0);
    assert_eq!(disks.shortage(900, Store), None);
}

#[test]
fn a_report_does_not_include_what_its_sender_has_yet_to_apply() {
    let disks = Disks::with(1000);
    disks.apply(600);
    disks.measure(1000, &[(1, 1000)], 0);
    assert_eq!([400, 401].map(|bytes| disks.shortage(bytes, Delete)), [None, Some(Passing)]);
    disks.measure(1000, &[(2, 1000)], 0);
    assert_eq!(disks.shortage(1000, Delete), None);
}

#[test]
fn only_expendable_nodes_may_run_out_of_space() {
    let disks = Disks::with(0);
    for (own, expendable, most) in [(1000, 0, 10), (1000, 1, 500), (300, 1, 300)] {
        disks.measure(own, &[(1, 10), (1, 500)], expendable);
        assert_eq!([most, most + 1].map(|bytes| disks.shortage(bytes, Store)), [None, Some(Lasting)]);
    }
}

#[test]
fn deletes_wait_for_a_minority_only_while_that_may_be_freeing_space() {
    let plenty = 100 * LITTLE;
    let disks = Disks::with(plenty);
    disks.space.reserve(writes(2 * LITTLE), Delete).unwrap();
    disks.apply(2 * LITTLE);
    for update in 1..=RECENT_SAMPLES {
        disks.measure(plenty, &[(2, 10), (2, plenty)], 1);
        let expected = (update < RECENT_SAMPLES).then_some(Passing);
        assert_eq!([Store, Delete].map(|purpose| disks.shortage(11, purpose)), [None, expected], "{update}");
    }
    let _put = disks.space.reserve(writes(2 * LITTLE), Store).unwrap();
    assert_eq!(disks.shortage(11, Delete), None);
}

#[test]
fn puts_leave_the_space_for_the_ends_of_leases() {
    let disks = Disks::with(1000);
    disks.progress.send_modify(|progress| progress.lease_reserve = 700);
    assert_eq!([Store, Delete].map(|purpose| disks.shortage(700, purpose)), [Some(Lasting), None]);
    assert!(disks.space.reserve(Cost { leased: 200, ..writes(200) }, Store).is_err());
    assert_eq!([150, 151].map(|bytes| disks.space.reserve_worst(writes(bytes)).is_some()), [true, false]);
}

#[test]
fn puts_in_progress_cannot_overfill_a_lease_together() {
    let disks = Disks::with(u64::MAX / 2);
    let last = Cost { written: 10, leased: 10, largest_lease: MAX_LEASE_BYTES };
    let _first = disks.space.reserve(last, Store).unwrap();
    assert!(disks.space.reserve_worst(last).is_none());
    assert_eq!(disks.space.reserve(last, Store).err(), Some(Passing));
}

#[test]
fn without_spare_bytes_deletes_go_one_by_one_after_compactions() {
    let disks = Disks::with(0);
    let compact = || disks.progress.send_modify(|progress| progress.compacted = progress.revision);
    assert_eq!(disks.shortage(20, Delete), Some(Lasting));
    compact();
    assert_eq!([disks.shortage(20, Store), disks.shortage(26, Delete)], [Some(Lasting); 2]);
    let first = disks.space.reserve(writes(20), Delete).unwrap();
    assert_eq!(disks.shortage(20, Delete), Some(Passing));
    disks.apply(20);
    drop(first);
    compact();
    assert_eq!(disks.shortage(20, Delete), Some(Passing));
    disks.measure(0, &[], 0);
    assert_eq!(disks.shortage(20, Delete), None);
}

#[test]
fn small_leases_end_without_spare_bytes_until_they_have_taken_a_quarter_of_the_rest() {
    let disks = Disks::with(0);
    let ends = || (0..100).take_while(|_| disks.shortage(5, EndOfLease).is_none()).count();
    assert_eq!(ends(), 5);
    disks.measure(0, &[], 0);
    assert_eq!(ends(), 0);
    disks.apply(25);
    disks.progress.send_modify(|progress| progress.compacted = 1);
    disks.measure(0, &[], 0);
    assert_eq!(ends(), 5);
}
