//! Many groups on each node under random faults, with more seeds.

#[test]
fn budgets_hold_their_invariants_and_every_member_catches_up() {
    crate::sharing::faults::run_first(25);
}
