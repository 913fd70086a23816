//! Deals the rounds of a run.
//!
//! A round begins when all five nodes run and all copies are where the map says. So its faults are the only ones, and it
//! can choose them such that no shard of the load loses its majority for good.

use std::cell::RefCell;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use raft_core::sim::schedule::Dice;

use super::losses::{self, Fate};
use super::moves::{self, Deed, Fault};
use super::nodes::Nodes;
use super::operator::converge;
use super::remedies::Facts;
use super::{flood, links};
use crate::arena::Notes;
use crate::deck::Deck;
use crate::journal::Journal;

/// A run proves nothing unless each of these has happened. No name is the beginning of another.
pub(crate) const REQUIRED: [&str; 18] = [
    moves::MOVED,
    moves::RETURNED,
    moves::DRAINED,
    moves::WIPED,
    moves::KILLED,
    moves::MOVER_KILLED,
    moves::CUT,
    moves::LINKS_CUT,
    links::REFUSED,
    losses::MAJORITY_RETURNED,
    losses::MAJORITY_LOST,
    losses::BEST_COPY,
    losses::RESTORED,
    losses::BEGUN_EMPTY,
    losses::OTHERS_BACKED_UP,
    losses::BACK_RESTARTED,
    losses::BACK_NEVER_STOPPED,
    flood::OVERWRITTEN,
];

/// A run goes on beyond its length until it has had all that is required, but for no more than this many rounds.
const MOST_ROUNDS_OVERTIME: usize = 24;

const CARDS: [Card; 10] = [
    Card::Move(Deed::Moves),
    Card::Move(Deed::Returns),
    Card::Move(Deed::Drain),
    Card::Move(Deed::Wipe),
    Card::NeedlessRecovery,
    Card::Loss(Fate::Return),
    Card::Loss(Fate::Wiped),
    Card::Loss(Fate::RemovedAndRestarted),
    Card::Loss(Fate::RemovedWhileRunning),
    Card::Flood,
];
const FAULTS: [Fault; 5] = [Fault::KillMover, Fault::Kill, Fault::Cut, Fault::CutOneWay, Fault::CutLinks];

/// A kind of round.
#[derive(Clone, Copy, Debug)]
enum Card {
    Move(Deed),
    NeedlessRecovery,
    Loss(Fate),
    Flood,
}

/// What every round works with.
#[derive(Clone, Copy)]
pub(super) struct Stage<'a> {
    pub(super) nodes: &'a Nodes<'a>,
    pub(super) journal: &'a Journal,
    pub(super) notes: &'a RefCell<Notes>,
    /// The run's directory, which is on no node's disk.
    pub(super) dir: &'a Path,
}

impl Stage<'_> {
    pub(super) fn say(self, text: &str) {
        self.journal.say(text);
    }

    /// Counts a deed that has succeeded.
    pub(super) fn deed(self, kind: &str) {
        self.notes.borrow_mut().deed(kind);
    }

    /// Counts a fault that has struck.
    pub(super) fn fault(self, kind: &str) {
        self.notes.borrow_mut().count(kind);
    }

    /// Whether one of these `kinds` is possible here, and has not happened yet.
    fn lacks(self, kinds: &[&str]) -> bool {
        let Notes { faults, deeds, skipped, .. } = &*self.notes.borrow();
        kinds
            .iter()
            .any(|kind| !faults.contains_key(*kind) && !deeds.contains_key(*kind) && !skipped.contains_key(*kind))
    }
}

impl Card {
    /// What only this card can add to a run.
    fn yields(self) -> &'static [&'static str] {
        match self {
            Card::Move(Deed::Moves) => &[moves::MOVED],
            Card::Move(Deed::Returns) => &[moves::RETURNED],
            Card::Move(Deed::Drain) => &[moves::DRAINED],
            Card::Move(Deed::Wipe) => &[moves::WIPED],
            Card::NeedlessRecovery => &[links::REFUSED],
            Card::Loss(Fate::Return) => &[losses::MAJORITY_RETURNED],
            Card::Loss(Fate::Wiped) => &[losses::MAJORITY_LOST],
            Card::Loss(Fate::RemovedAndRestarted) => &[losses::BACK_RESTARTED],
            Card::Loss(Fate::RemovedWhileRunning) => &[losses::BACK_NEVER_STOPPED],
            Card::Flood => &[flood::OVERWRITTEN],
        }
    }
}

/// The fault that a run still needs in a round with moves.
fn lacking_fault(stage: Stage<'_>) -> Option<Fault> {
    let yields =
        [(Fault::KillMover, moves::MOVER_KILLED), (Fault::Cut, moves::CUT), (Fault::CutLinks, moves::LINKS_CUT)];
    yields.into_iter().find(|(_, kind)| stage.lacks(&[kind])).map(|(fault, _)| fault)
}

/// Plays rounds for `length` and at least one of each kind, and then those that the run still lacks. Afterwards the
/// cluster has converged.
pub(super) async fn play(stage: Stage<'_>, seed: u64, length: Duration) -> Result<()> {
    let mut cards = Deck::new(&CARDS);
    let mut faults = Deck::new(&FAULTS);
    let mut dice = Dice::new(seed, 2);
    let mut map = converge(stage, &Facts::default()).await?;
    let begin = Instant::now();
    let mut rounds_overtime = 0;
    for number in 0.. {
        let is_overtime = begin.elapsed() >= length && number as usize >= CARDS.len();
        if is_overtime && (!stage.lacks(&REQUIRED) || rounds_overtime == MOST_ROUNDS_OVERTIME) {
            break;
        }
        rounds_overtime += usize::from(is_overtime);
        let wanted_fault = lacking_fault(stage).filter(|_| is_overtime);
        let is_useful = |card: &Card| {
            !is_overtime || stage.lacks(card.yields()) || matches!(card, Card::Move(_)) && wanted_fault.is_some()
        };
        // So many cards include a whole deck, however many are left of this one.
        let Some(card) = (0..2 * CARDS.len()).map(|_| cards.deal(&mut dice)).find(is_useful) else { break };
        stage.say(&format!("round {number}: {card:?}"));
        let round_dice = Dice::new(dice.number(), 0);
        match card {
            Card::Move(deed) => {
                let fault = wanted_fault.unwrap_or_else(|| faults.deal(&mut dice));
                moves::play(stage, deed, fault, &map, round_dice).await?;
            }
            Card::NeedlessRecovery => links::play(stage, &map, round_dice).await?,
            Card::Loss(fate) => losses::play(stage, number, fate, &map, round_dice).await?,
            Card::Flood => flood::play(stage, &map, round_dice).await?,
        }
        map = converge(stage, &Facts::default()).await?;
    }
    Ok(())
}

/// `count` different ones of the `candidates`, of which there must be enough.
pub(super) fn choose<T>(candidates: impl IntoIterator<Item = T>, count: usize, dice: &mut Dice) -> Vec<T> {
    let mut left: Vec<T> = candidates.into_iter().collect();
    (0..count).map(|_| left.swap_remove(dice.pick(left.len()))).collect()
}
