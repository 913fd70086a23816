//! A model test of a node's life: three to five nodes in virtual time, under an operator who wipes, copies, restores,
//! forces and revokes, leaves flags in place, and starts nodes in any order.
//!
//! The decisions are the real ones: the core, the lifecycle, the admission of peers, the plan of a start and the survey.
//! Disks, connections, the wiring and the order of a recovery's steps are models, and each node has only its home group.
//! A run is a function of its seed, and checks these rules:
//!
//! | rule | where |
//! |---|---|
//! | No data pass between clusters, and the nodes of one cluster apply the same commands. | `checks.rs` |
//! | No term and no index goes back after a recovery or a restore. | `checks.rs` |
//! | No node that knows more and answers is overridden. | `disaster.rs` |
//! | A flag that stays recovers no node a second time. | `operator.rs` |
//! | No empty majority bootstraps a cluster while an initial member has data, unless the operator asks for that. | `world.rs` |
//! | In the end a cluster with a sound majority serves, or else the one that has taken its place, but never both. | `finale.rs` |
//!
//! Each exception in these files is one of the manual's "Known gaps". `RAFT_MODEL_SEEDS=7..8` runs other seeds.

mod situation;

mod disk;
mod process;

mod checks;
mod world;

mod disaster;
mod operator;

mod finale;

use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use raft_core::Instant;

use self::operator::Operator;
use self::situation::Situation;
use self::world::World;

/// The operations in one run.
const OPERATIONS: usize = 16;

/// All hosts have the right time. The run begins in 2027.
fn wall_clock(now: Instant) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_hours(500_000) + now.since(Instant(0))
}

/// Returns what the run has reached, or its story if it has broken a rule. The panic has named the rule.
fn run(seed: u64) -> Result<BTreeSet<Situation>, String> {
    let mut operator = Operator::deploy(World::new(seed));
    let played = catch_unwind(AssertUnwindSafe(|| {
        operator.warm_up();
        for _ in 0..OPERATIONS {
            operator.operate();
        }
        finale::run(&mut operator);
    }));
    let World { checks, story, .. } = operator.world;
    played.map(|()| checks.reached).map_err(|_| story.join("\n"))
}

/// Runs the seeds on all processors. Returns what they have reached.
fn run_all(seeds: Range<u64>) -> BTreeSet<Situation> {
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let mut reached = BTreeSet::new();
        let taken = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in taken.take_while(|seed| *seed < seeds.end) {
            match run(seed) {
                Ok(situations) => reached.extend(situations),
                Err(story) => {
                    next.store(seeds.end, Ordering::Relaxed);
                    panic!("{story}\nseed {seed} breaks a rule: repeat it with RAFT_MODEL_SEEDS={seed}..{}", seed + 1);
                }
            }
        }
        reached
    };
    thread::scope(|scope| {
        let threads = 0..thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = threads.map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("all rules hold")).collect()
    })
}

#[test]
fn the_rules_hold_under_a_few_operators() {
    let parse =
        |text: &str| text.split_once("..").and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));
    run_all(std::env::var("RAFT_MODEL_SEEDS").map_or(0..100, |text| parse(&text).expect("a range, such as 7..8")));
}

mod full {
    use super::{Situation, run_all};

    #[test]
    fn the_rules_hold_under_a_thousand_operators() {
        let reached = run_all(0..1000);
        assert_eq!(reached.len(), Situation::COUNT, "only these were reached: {reached:?}");
    }
}
