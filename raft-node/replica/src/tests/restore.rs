//! What a reader can see during a restore.

use parking_lot::RwLock;

use crate::application::app::App;
use crate::application::replicated::Application;
use crate::tests::Alarms;

#[test]
fn the_index_of_a_restored_state_is_set_before_a_reader_sees_that_state() {
    let mut snapshot = Vec::new();
    App::snapshot(&<Alarms>::default()).write_to(&mut snapshot).unwrap();
    let state = RwLock::new(None);
    let mut was_locked = false;
    <Alarms as Application>::restore(&state, &mut &snapshot[..], &[], || was_locked = state.is_locked_exclusive())
        .unwrap();
    assert!(was_locked);
}
