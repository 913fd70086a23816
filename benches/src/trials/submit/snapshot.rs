//! How long the commands of a lone caller wait while the leader makes a snapshot of a large state.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use raft_node::{App, Queries};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xtask_cluster::flags::SubmitArgs;

use super::{Cluster, PAYLOAD, Seen};

/// Values in each part of the state.
const PART_VALUES: usize = 1000;

/// Values that clones share until a command changes one of them.
#[derive(Clone)]
struct Part(Arc<Vec<String>>);

impl Serialize for Part {
    fn serialize<S: Serializer>(&self, encoder: S) -> Result<S::Ok, S::Error> {
        self.0.as_slice().serialize(encoder)
    }
}

impl<'de> Deserialize<'de> for Part {
    fn deserialize<D: Deserializer<'de>>(decoder: D) -> Result<Self, D::Error> {
        Vec::deserialize(decoder).map(|values| Part(Arc::new(values)))
    }
}

/// Each command replaces a value in the next part, so during a snapshot from a copy it has to clone that part.
#[derive(Clone, Serialize, Deserialize)]
struct Large<const HAS_COPY: bool> {
    parts: Vec<Part>,
    commands: usize,
}

impl<const HAS_COPY: bool> Large<HAS_COPY> {
    fn new(megabytes: u32) -> Self {
        let parts = (megabytes as usize * 1_000_000).div_ceil(PART_VALUES * PAYLOAD);
        let part = |_| Part(Arc::new(vec!["x".repeat(PAYLOAD); PART_VALUES]));
        Large { parts: (0..parts).map(part).collect(), commands: 0 }
    }
}

impl<const HAS_COPY: bool> App for Large<HAS_COPY> {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, value: String) {
        self.commands += 1;
        let part = self.commands % self.parts.len();
        Arc::make_mut(&mut self.parts[part].0)[self.commands % PART_VALUES] = value;
    }

    fn cheap_copy(&self) -> Option<Self> {
        HAS_COPY.then(|| self.clone())
    }
}

impl<const HAS_COPY: bool> Queries for Large<HAS_COPY> {
    type Query = ();
    type Answer = ();

    fn query(&self, (): ()) {}
}

async fn measure<A: App<Command = String>>(cluster: &Cluster<A>) -> Result<Seen> {
    let leader = cluster.nodes[0].ready().await?;
    let node = cluster.nodes.iter().find(|node| node.id() == leader).context("no leader")?;
    // Opens the session.
    node.submit("x".repeat(PAYLOAD)).await?;
    let raft = node.raft().clone();
    let snapshot = tokio::spawn(async move { raft.snapshot().await });
    let begin = Instant::now();
    let mut writes = 0_u32;
    let mut longest_wait = Duration::ZERO;
    while !snapshot.is_finished() {
        let sent = Instant::now();
        node.submit("x".repeat(PAYLOAD)).await?;
        writes += 1;
        longest_wait = longest_wait.max(sent.elapsed());
    }
    snapshot.await??;
    Ok(Seen { rate: f64::from(writes) / begin.elapsed().as_secs_f64(), longest_wait })
}

/// One measurement for each snapshot.
pub(super) async fn run<const HAS_COPY: bool>(args: &SubmitArgs) -> Result<Vec<Seen>> {
    let dir = args.stage.dir.join("snapshots");
    let cluster = Cluster::start(&dir, || Large::<HAS_COPY>::new(args.state_mb)).await?;
    let measured = async {
        let mut all = Vec::new();
        for _ in 0..args.repetitions {
            all.push(measure(&cluster).await?);
        }
        Ok(all)
    }
    .await;
    cluster.stop().await?;
    std::fs::remove_dir_all(dir)?;
    measured
}
