use std::num::NonZeroU64;

use super::*;

const A: FoundingId = FoundingId(NonZeroU64::MIN);
const B: FoundingId = FoundingId(NonZeroU64::MAX);

#[test]
fn a_start_keeps_the_binding_and_finishes_a_recovery() {
    let bound = Record { disk: DiskId(1), id: Some(A), ..Record::default() };
    let recovering = Record { next: Some(B), ..bound.clone() };
    let restoring = Record { id: None, ..recovering.clone() };
    let founder = Log { disk: DiskId(1), is_founder: true, id: Some(A), names_this_node: true };
    let emptied = Log { disk: DiskId(2), id: None, names_this_node: false, ..founder };
    let recovered = Log { id: Some(B), ..founder };
    for (case, stored, log, id, recovered_from) in [
        ("a restart", &bound, founder, Some(A), &[][..]),
        ("a repair", &bound, Log { is_founder: false, ..emptied }, Some(A), &[]),
        ("a founder with a new log", &bound, emptied, None, &[]),
        ("an id in the log is no binding yet", &Record::default(), founder, None, &[]),
        (
            "a joiner has replayed another id",
            &bound,
            Log { is_founder: false, names_this_node: false, ..recovered },
            Some(A),
            &[],
        ),
        ("an earlier version has dropped the id", &bound, Log { id: None, ..founder }, None, &[]),
        ("and the cluster has drawn another", &bound, recovered, None, &[]),
        ("a recovery that did not reach the log", &recovering, founder, Some(A), &[]),
        ("a recovery that did", &recovering, recovered, Some(B), &[A]),
        ("a restore", &restoring, recovered, Some(B), &[]),
    ] {
        let expected =
            Record { disk: log.disk, id, next: None, recovered_from: recovered_from.to_vec(), admitted: None };
        assert_eq!(at_start(stored.clone(), log), expected, "{case}");
    }
    let often = at_start(Record { recovered_from: vec![B; MOST_RECOVERIES], ..recovering }, recovered).recovered_from;
    assert_eq!((often.len(), often.last()), (MOST_RECOVERIES, Some(&A)));
}
