//! The agreed time is added to an application that runs already.

use std::time::Duration;

use raft_node::{App, NodeId, Replica, ReplicaBuilder, ReplicaError};
use serde::{Deserialize, Serialize};

use crate::groups::sleep::eventually;
use crate::replica::{Site, assert_refused};
use crate::replica_operations::get;

const VOTERS: [u64; 3] = [1, 2, 3];

/// Replies with the time.
#[derive(Default, Serialize, Deserialize)]
struct Watch<const USES_TIME: bool> {
    #[serde(skip)]
    now: Option<Duration>,
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Old,
    New,
}

impl<const USES_TIME: bool> App for Watch<USES_TIME> {
    type Command = Command;
    type Reply = Option<Duration>;
    const USES_TIME: bool = USES_TIME;

    fn needs_time(command: &Command) -> bool {
        *command == Command::New
    }

    fn apply(&mut self, _: Command) -> Option<Duration> {
        self.now
    }

    fn advance_time(&mut self, now: Duration) {
        self.now = Some(now);
    }
}

fn builder<const USES_TIME: bool>(site: &Site, id: u64) -> ReplicaBuilder<Watch<USES_TIME>> {
    site.builder(Watch::default(), id, if id <= 3 { &VOTERS } else { &[] }).timeout(Duration::from_mins(1))
}

/// Submits a command that needs the time until the error names the cause.
async fn assert_waits(node: &Replica<Watch<true>>, cause: &str) {
    let begin = std::time::Instant::now();
    loop {
        let error = node.submit(Command::New).await.unwrap_err();
        if matches!(&error, ReplicaError::Unavailable(why) if why.contains(cause)) {
            return;
        }
        assert!(!error.may_have_effect() && begin.elapsed() < Duration::from_mins(1), "{error}");
    }
}

#[tokio::test]
async fn the_time_waits_for_all_members_and_then_keeps_other_programs_out() {
    let site = Site::new(4);
    let impatient = builder::<true>(&site, 1).timeout(Duration::from_secs(1)).start().await.unwrap();
    let new = builder::<true>(&site, 2).start().await.unwrap();
    let old = builder::<false>(&site, 3).start().await.unwrap();
    while new.ready().await.unwrap() == old.id() {
        let _ = old.raft().transfer_leadership(Some(new.id())).await;
    }
    assert_waits(&impatient, "node 3 runs a program that does not use it").await;
    assert_eq!((new.submit(Command::Old).await, old.submit(Command::Old).await), (Ok(None), Ok(None)));

    old.shutdown().await.unwrap();
    assert_waits(&impatient, "node 3 does not answer").await;

    let last = builder::<true>(&site, 3).start().await.unwrap();
    assert!(new.submit(Command::New).await.unwrap().is_some());
    last.ready().await.unwrap();
    last.shutdown().await.unwrap();
    let refusal = builder::<false>(&site, 3).start().await.unwrap_err();
    assert!(refusal.to_string().contains("the cluster uses the agreed time"));

    let spare = builder::<false>(&site, 4).start().await.unwrap();
    assert_refused(new.add_learner(NodeId(4), site.address(4)).await, "does not use the agreed time");
    spare.shutdown().await.unwrap();

    let backup = site.dir.path().join("backup");
    new.back_up(&backup).await.unwrap();
    for node in [impatient, new] {
        node.shutdown().await.unwrap();
    }
    let (other, third) = (Site::new(1), Site::new(1));
    let refusal = other.builder(Watch::<false>::default(), 1, &[1]).restore(&backup).unwrap_err();
    assert!(refusal.to_string().contains("the backup uses the agreed time"), "{refusal}");
    let alone = || third.builder(Watch::<true>::default(), 1, &[1]);
    alone().restore(&backup).unwrap();
    let restored = alone().start().await.unwrap();
    assert!(restored.submit(Command::New).await.unwrap().is_some());
    restored.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_difference_between_the_agreed_time_and_the_clock_is_a_metric() {
    let site = Site::new(1);
    let builder = site.builder(Watch::<true>::default(), 1, &[1]).metrics("127.0.0.1:0".parse().unwrap());
    let node = builder.start().await.unwrap();
    let offset = async || {
        let metrics = get(node.metrics_address().unwrap(), "/metrics").await;
        metrics.lines().find_map(|line| line.strip_prefix("raft_agreed_time_offset_seconds ")?.parse::<f64>().ok())
    };
    let seconds = eventually("the metric is there", offset).await;
    assert!(seconds.abs() < 1.0, "{seconds}");
    node.shutdown().await.unwrap();
}
