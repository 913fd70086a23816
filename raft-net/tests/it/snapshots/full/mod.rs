//! Transfers that take seconds: over a narrow link, and at a low rate.

use std::sync::Arc;
use std::time::Duration;

use raft_net::snapshot::SnapshotHeader;
use raft_net::{Limits, Transport};
use testkit::{Relay, Site, eventually};

use super::{Receiver, Source, bytes, header, limited, outcome, plain, send};
use crate::support::{Node, SiteExt as _, connect_through};

/// The window grows by an eighth at a time, which here takes twice the time of a stall.
#[tokio::test]
async fn a_narrow_link_is_no_stall_and_is_sent_a_whole_window() {
    let site = Site::new();
    let [mut one, mut two] = [1, 2].map(|id| {
        let mut config = site.config(id);
        config.limits.snapshot_stall = Duration::from_secs(2);
        Node::start(config)
    });
    let relay = Relay::start(two.address, Duration::ZERO, Duration::from_micros(4)).await;
    connect_through(relay.address, &mut one, &mut two).await;
    let receiver = Receiver::default();
    two.transport.receive_snapshots(Arc::new(receiver.clone()));
    let data = bytes(10 << 20);
    let (sent, progress) = send(&mut one.transport, 2, header(1, data.len()), plain(&data));
    let passes_the_window = async || progress.get().0 >= (8 << 20) + (512 << 10);
    tokio::select! {
        ended = sent => panic!("{ended:?}"),
        () = eventually("more than a window is written", passes_the_window) => {}
    }
    assert!(receiver.parts.lock().unwrap()[&1].len() < 4 << 20, "it has waited for the receiver");
}

/// In large pieces, nothing would come for longer than the receiver waits, and each attempt would end after one piece.
#[tokio::test]
async fn a_low_rate_is_kept_in_small_pieces() {
    let data = bytes(100_000);
    let stall = Duration::from_millis(500);
    let limit = |_, limits: &mut Limits| (limits.snapshot_bytes_per_second, limits.snapshot_stall) = (50_000, stall);
    let mut nodes = limited(2, limit).await;
    let receiver = Receiver::default();
    nodes[1].transport.receive_snapshots(Arc::new(receiver.clone()));
    let (sent, _) = send(&mut nodes[0].transport, 2, header(1, data.len()), plain(&data));
    outcome(sent).await.unwrap();
    assert!(receiver.parts.lock().unwrap()[&1] == *data);
    // The time that it waits for its source is not made up for by sending faster.
    let (resume, pause) = std::sync::mpsc::channel();
    let growing = SnapshotHeader { is_growing: true, ..header(2, 0) };
    let (sent, _) = send(&mut nodes[0].transport, 2, growing, Source { pause: Some((0, pause)), ..plain(&data) });
    tokio::time::sleep(Duration::from_secs(2)).await;
    let begun = std::time::Instant::now();
    drop(resume);
    outcome(sent).await.unwrap();
    assert!(begun.elapsed() > Duration::from_secs(1), "100 kB at 50 kB a second: {:?}", begun.elapsed());
}
