//! A network of independent messages: each may be lost, delivered twice, held up and overtaken, and every directed link may be
//! cut, slow or narrow.

use std::time::Duration;

use super::mix::Quality;
use super::sometimes::{Counts, Situation};
use crate::sim::schedule::Dice;
use crate::types::Instant;

/// Links between servers, which are numbered from 0.
#[derive(Debug)]
pub(super) struct SwarmNetwork {
    servers: usize,
    dice: Dice,
    quality: Quality,
    /// Number of the newest storm.
    storms: u32,
    ordered: bool,
    links: Vec<Link>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Link {
    /// How many faults cut it.
    cuts: u32,
    /// What the newest slowdown adds to each delay; zero when that is over.
    extra: Duration,
    /// Number of the newest slowdown.
    slowdowns: u32,
    /// When the latest message arrives.
    latest: Instant,
    /// How long each byte of entries takes while the link is narrow; zero otherwise.
    per_byte: Duration,
    /// When the latest append arrives that was sent while the link was narrow.
    latest_append: Instant,
}

impl SwarmNetwork {
    pub(super) fn new(servers: usize, quality: Quality, ordered: bool, dice: Dice) -> Self {
        SwarmNetwork { servers, dice, quality, storms: 0, ordered, links: vec![Link::default(); servers * servers] }
    }

    fn link(&mut self, from: usize, to: usize) -> &mut Link {
        &mut self.links[from * self.servers + to]
    }

    /// One more fault cuts the link from `from` to `to`.
    pub(super) fn cut(&mut self, from: usize, to: usize) {
        self.link(from, to).cuts += 1;
    }

    /// One fault less cuts the link from `from` to `to`.
    pub(super) fn mend(&mut self, from: usize, to: usize) {
        let link = self.link(from, to);
        link.cuts = link.cuts.saturating_sub(1);
    }

    /// Adds `extra` to each delay of a link. Returns the number of this slowdown, for [`hasten`](Self::hasten).
    pub(super) fn slow_down(&mut self, from: usize, to: usize, extra: Duration) -> u32 {
        let link = self.link(from, to);
        link.extra = extra;
        link.per_byte = Duration::ZERO;
        link.slowdowns += 1;
        link.slowdowns
    }

    /// A slowdown in which appends queue, and take `per_byte` of their entries. Other messages overtake them.
    pub(super) fn narrow(&mut self, from: usize, to: usize, per_byte: Duration) -> u32 {
        let slowdown = self.slow_down(from, to, Duration::ZERO);
        self.link(from, to).per_byte = per_byte;
        slowdown
    }

    /// When an append with `bytes` of entries arrives, which on a wide link would arrive `at` this time.
    pub(super) fn queue_append(&mut self, from: usize, to: usize, bytes: usize, at: Instant) -> Instant {
        let link = self.link(from, to);
        if link.per_byte.is_zero() {
            return at;
        }
        // Later than the one before, even without entries.
        link.latest_append = link.latest_append.max(at) + link.per_byte * (bytes as u32 + 1);
        link.latest_append
    }

    /// Ends a slowdown of a link, unless a newer one has replaced it.
    pub(super) fn hasten(&mut self, from: usize, to: usize, slowdown: u32) {
        let link = self.link(from, to);
        if slowdown == link.slowdowns {
            (link.extra, link.per_byte) = (Duration::ZERO, Duration::ZERO);
        }
    }

    /// Changes how all links behave. Returns the number of this storm, for [`calm`](Self::calm).
    pub(super) fn storm(&mut self, quality: Quality) -> u32 {
        self.quality = quality;
        self.storms += 1;
        self.storms
    }

    /// Ends a storm, unless a newer one has replaced it: from now on, all links have their `usual` quality.
    pub(super) fn calm(&mut self, storm: u32, usual: Quality) {
        if storm == self.storms {
            self.quality = usual;
        }
    }

    /// Ends every fault.
    pub(super) fn heal(&mut self) {
        self.quality = Quality::GOOD;
        for link in &mut self.links {
            (link.cuts, link.extra, link.per_byte) = (0, Duration::ZERO, Duration::ZERO);
        }
    }

    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.links[from * self.servers + to].cuts > 0
    }

    /// When a message that is sent now arrives: never, once, or twice.
    pub(super) fn send(&mut self, from: usize, to: usize, now: Instant, counts: &mut Counts) -> [Option<Instant>; 2] {
        let quality = self.quality;
        if self.is_cut(from, to) || (quality.loss > 0 && self.dice.chance(quality.loss, 1000)) {
            counts.saw(Situation::Lost);
            return [None, None];
        }
        let first = self.arrival(from, to, now, counts);
        let twice = quality.duplication > 0 && self.dice.chance(quality.duplication, 1000);
        let second = twice.then(|| {
            counts.saw(Situation::Duplicated);
            self.arrival(from, to, now, counts)
        });
        [Some(first), second]
    }

    fn arrival(&mut self, from: usize, to: usize, now: Instant, counts: &mut Counts) -> Instant {
        let quality = self.quality;
        let mut delay = self.dice.time(quality.delay.0, quality.delay.1);
        if quality.straggling > 0 && self.dice.chance(quality.straggling, 1000) {
            delay += self.dice.time(Duration::ZERO, quality.straggle);
        }
        let ordered = self.ordered;
        let link = self.link(from, to);
        let mut at = now + delay + link.extra;
        if at < link.latest {
            if ordered {
                at = link.latest;
            } else {
                counts.saw(Situation::Overtaken);
            }
        }
        link.latest = link.latest.max(at);
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(ordered: bool) -> SwarmNetwork {
        let delay = (Duration::from_millis(1), Duration::from_millis(9));
        let quality =
            Quality { loss: 100, duplication: 200, delay, straggling: 50, straggle: Duration::from_millis(100) };
        SwarmNetwork::new(2, quality, ordered, Dice::new(1, 1))
    }

    fn send_all(network: &mut SwarmNetwork) -> (Vec<Instant>, Counts) {
        let mut counts = Counts::default();
        let sent = (0..10_000).flat_map(|i| network.send(0, 1, Instant::from_millis(i), &mut counts));
        let arrived = sent.collect::<Vec<_>>().into_iter().flatten().collect();
        (arrived, counts)
    }

    #[test]
    fn messages_are_lost_repeated_and_overtaken() {
        let (arrived, counts) = send_all(&mut network(false));
        assert!((900..1100).contains(&counts.of(Situation::Lost)));
        assert!((1600..2000).contains(&counts.of(Situation::Duplicated)));
        assert!(!arrived.is_sorted() && counts.of(Situation::Overtaken) > 1000);
    }

    #[test]
    fn an_ordered_link_keeps_the_order() {
        let (arrived, counts) = send_all(&mut network(true));
        assert!(arrived.is_sorted() && counts.of(Situation::Overtaken) == 0);
    }

    #[test]
    fn a_link_that_two_faults_cut_works_when_both_are_over() {
        let (mut network, mut counts) = (network(false), Counts::default());
        network.quality = Quality::GOOD;
        network.cut(0, 1);
        network.cut(0, 1);
        network.mend(0, 1);
        assert_eq!(network.send(0, 1, Instant(0), &mut counts), [None, None]);
        assert!(network.send(1, 0, Instant(0), &mut counts)[0].is_some(), "the other direction works");
        network.mend(0, 1);
        assert!(network.send(0, 1, Instant(0), &mut counts)[0].is_some());
    }

    /// Otherwise the end of the first fault would cut the second one short.
    #[test]
    fn a_storm_or_a_slowdown_that_was_replaced_does_not_end_the_newer_one() {
        let mut network = network(false);
        let (usual, bad) = (network.quality, Quality { loss: 500, ..Quality::GOOD });
        let storms = [network.storm(Quality::GOOD), network.storm(bad)];
        let extra = Duration::from_secs(1);
        let slowdowns = [network.slow_down(0, 1, extra / 2), network.slow_down(0, 1, extra)];
        network.calm(storms[0], usual);
        network.hasten(0, 1, slowdowns[0]);
        assert_eq!((network.quality, network.link(0, 1).extra), (bad, extra));
        network.calm(storms[1], usual);
        network.hasten(0, 1, slowdowns[1]);
        assert_eq!((network.quality, network.link(0, 1).extra), (usual, Duration::ZERO));
    }
}
