//! The loop of all measurements. What is compared takes turns, since a machine changes more from minute to minute than
//! within a second.

/// One measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Turn {
    /// Counted from 0.
    pub(crate) round: u32,
    /// Index of the load.
    pub(crate) load: usize,
    /// Index among the things that are compared under that load: clusters, or kinds of requests.
    pub(crate) side: usize,
}

/// Round after round, each load with all sides.
pub(crate) fn all(rounds: u32, loads: usize, sides: usize) -> impl Iterator<Item = Turn> {
    (0..rounds).flat_map(move |round| (0..loads).flat_map(move |load| of_load(round, load, sides)))
}

/// The turns of all sides in one round of one load.
///
/// Side 0 is in the middle, so that each of two others is measured right before or right after it, and the other way
/// round in the next round. More than two others take these places in turn.
pub(crate) fn of_load(round: u32, load: usize, sides: usize) -> impl Iterator<Item = Turn> {
    let mut order: Vec<usize> = (1..sides).collect();
    let others = order.len();
    order.rotate_left(round as usize % others.max(1));
    order.insert(if round.is_multiple_of(2) { others / 2 } else { others.div_ceil(2) }, 0);
    order.into_iter().map(move |side| Turn { round, load, side })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_has_each_load_with_all_sides() {
        let turns: Vec<String> =
            all(2, 2, 2).map(|Turn { round, load, side }| format!("{round}{load}{side}")).collect();
        assert_eq!(turns, ["000", "001", "010", "011", "101", "100", "111", "110"]);
    }

    #[test]
    fn each_pair_is_adjacent_in_both_orders() {
        let order = |sides, round| of_load(round, 0, sides).map(|turn| turn.side).collect::<Vec<_>>();
        assert_eq!(order(1, 3), [0]);
        for sides in 2..=4 {
            for other in 1..sides {
                let is_there = |pair: [usize; 2]| {
                    (0..6).filter(|round| order(sides, *round).windows(2).any(|two| two == pair)).count()
                };
                let (before, after) = (is_there([other, 0]), is_there([0, other]));
                assert_eq!(before, after, "{other} of {sides}");
                assert_eq!(before + after, if sides == 4 { 4 } else { 6 }, "{other} of {sides}");
            }
        }
    }
}
