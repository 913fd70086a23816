//! What monitoring tells of a node's shards: a few sums, and the worst troubles. Its size has a limit.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use raft_node_api::ShardId;
use raft_node_runtime::cluster::trouble::{FailureKind, Trouble};

use super::text::one_line;

/// Most troubles that are named. The others are only counted.
const MOST_NAMED: usize = 20;
/// Most characters in the text of one trouble.
const LONGEST_TEXT: usize = 400;

/// The counter in a node's status that says how many troubles concern its own copies.
pub(super) const LOCAL_TROUBLES: &str = "shards.local_troubles";

/// The shards of a node, as its monitor sees them. The methods return at once, and wake no shard that sleeps.
pub trait Shards: Send + Sync {
    fn overview(&self) -> Overview;

    /// While the node is not fit, as with a full disk, its copies are to leave the leadership to others.
    fn set_fit_to_lead(&self, is_fit: bool);
}

/// The shards at one moment.
#[derive(Clone, Debug, Default)]
pub struct Overview {
    /// In the map.
    pub shards: usize,
    /// That run on this node.
    pub copies: usize,
    /// Of these, those that lead.
    pub leaders: usize,
    /// How many troubles there are of each of the [`Trouble::KINDS`].
    counts: [usize; Trouble::KINDS.len()],
    pub(super) local_troubles: usize,
    pub(super) worst: Vec<(ShardId, Trouble)>,
}

impl Overview {
    /// Has these `troubles`, and as yet no shards. Anybody may read an overview, so the kinds of the `failures` replace
    /// their texts.
    pub fn of(troubles: &[(ShardId, Trouble)], failures: &BTreeMap<ShardId, FailureKind>) -> Self {
        let mut overview = Overview::default();
        for (_, trouble) in troubles {
            overview.counts[trouble.rank()] += 1;
            overview.local_troubles += usize::from(trouble.is_local());
        }
        let mut worst: Vec<_> = troubles.iter().collect();
        worst.sort_by_key(|(shard, trouble)| (trouble.rank(), *shard));
        // A shard may have several older copies, and a metric must not be there twice.
        worst.dedup_by_key(|(shard, trouble)| (trouble.rank(), *shard));
        overview.worst = worst.into_iter().take(MOST_NAMED).cloned().collect();
        for (shard, trouble) in &mut overview.worst {
            if let Trouble::Failed(why) = trouble {
                let kind = failures.get(shard).map_or_default(|kind| format!("{kind}; "));
                *why = format!("{kind}the node's log and `raft-node shards troubles` have the details");
            }
        }
        overview
    }

    /// Says so if there are more troubles than are named.
    pub(super) fn rest(&self) -> Option<String> {
        let more = self.counts.iter().sum::<usize>() - self.worst.len();
        (more > 0).then(|| format!("Shards have {more} more troubles, none of them worse than those named."))
    }

    /// One line for each trouble that is named, and one for the rest. Empty if all shards are sound.
    pub(super) fn lines(&self) -> String {
        let named = self.worst.iter().map(|(shard, trouble)| sentence(*shard, trouble));
        named.chain(self.rest()).map(|line| line + "\n").collect()
    }
}

pub(super) fn sentence(shard: ShardId, trouble: &Trouble) -> String {
    let text: String = trouble.to_string().chars().take(LONGEST_TEXT).collect();
    format!("Shard {shard} {}.", one_line(&text))
}

impl Collector for Overview {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let gauge = |value: usize| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        for (name, help, value) in [
            ("shards", "Shards in the map", self.shards),
            ("shard_copies", "Copies of shards that run on this node", self.copies),
            ("shard_leaders", "Shards that this node leads", self.leaders),
        ] {
            gauge(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        let help = "Shards that have this kind of problem; alert if it stays above 0";
        let mut metric = encoder.encode_descriptor("shards_in_trouble", help, None, MetricType::Gauge)?;
        for (kind, count) in Trouble::KINDS.into_iter().zip(self.counts) {
            gauge(count).encode(metric.encode_family(&[("kind", kind)])?)?;
        }
        if !self.worst.is_empty() {
            let help = "1 for each of the 20 worst problems of shards";
            let mut metric = encoder.encode_descriptor("shard_trouble", help, None, MetricType::Gauge)?;
            for (shard, trouble) in &self.worst {
                let labels = [("shard", shard.to_string()), ("kind", trouble.kind().to_owned())];
                gauge(1).encode(metric.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;

    use super::*;

    #[test]
    fn only_the_worst_troubles_are_named_and_each_stays_on_a_short_line() {
        let mut troubles: Vec<_> = (0..1000).map(|id| (ShardId(id), Trouble::SetAside)).collect();
        troubles.push((ShardId(2000), Trouble::DamagedSnapshot("a\nb".repeat(9999))));
        let overview = Overview::of(&troubles, &BTreeMap::new());
        let lines = overview.lines();
        assert!(
            lines.starts_with("Shard 2000 has a damaged snapshot at this node: a\\nb") && lines.len() < 2500,
            "{lines}"
        );
        assert_eq!(lines.lines().nth(MOST_NAMED), overview.rest().as_deref());
        assert!(lines.contains("981 more"), "{lines}");

        let (mut registry, mut metrics) = (Registry::default(), String::new());
        registry.register_collector(Box::new(overview));
        prometheus_client::encoding::text::encode(&mut metrics, &registry).unwrap();
        assert_eq!(metrics.matches("\nshard_trouble{").count(), MOST_NAMED);
        assert!(metrics.contains("\nshards_in_trouble{kind=\"set_aside\"} 1000\n"), "{metrics}");
    }
}
