//! Snapshots between nodes: whole, broken off and resumed, refused; and what a hostile sender can do.

mod full;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_core::{GroupId, LogId, LogIndex, Membership, NodeId, SnapshotMeta, Term};
use raft_net::memory::MemoryNetwork;
use raft_net::snapshot::{
    OutgoingSnapshot, ReceiveError, SNAPSHOT_CHUNK, SendError, SnapshotHeader, SnapshotProgress, SnapshotReceiver,
    SnapshotSink, SnapshotSource, encode_snapshot_header,
};
use raft_net::{ALPN_NODE, FrameSink, Incarnation, Limits, OwnIncarnation, Reject, Transport};
use testkit::{CLUSTER, Site, eventually, soon};
use tokio::sync::{mpsc, oneshot};

use crate::support::{Node, SiteExt as _, cluster, connect, heartbeat};

fn header(id: u64, size: usize) -> SnapshotHeader {
    let membership = Membership::of_voters([1, 2].map(NodeId));
    let meta = SnapshotMeta { last: LogId::new(Term(3), LogIndex(100)), membership };
    SnapshotHeader { group: GroupId(1), term: Term(4), epoch: 5, meta, id, size: size as u64, is_growing: false }
}

fn bytes(size: usize) -> Arc<Vec<u8>> {
    // Its length is a prime, so that a chunk at a wrong offset differs.
    let pattern: Vec<u8> = (0..65_521_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let mut bytes = pattern.repeat(size.div_ceil(pattern.len()));
    bytes.truncate(size);
    Arc::new(bytes)
}

/// Bytes to be sent. With a `pause`, reading waits for the test when it gets to that offset.
struct Source {
    bytes: Arc<Vec<u8>>,
    pause: Option<(u64, std::sync::mpsc::Receiver<()>)>,
    /// Offset from which on reading fails.
    fails_at: u64,
    spread: Duration,
    round_trips: Arc<Mutex<Vec<Duration>>>,
}

impl SnapshotSource for Source {
    fn read_at(&mut self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        if let Some((_, resume)) = self.pause.take_if(|(at, _)| offset >= *at) {
            // The test goes on, or is over.
            let _ = resume.recv();
        }
        if offset >= self.fails_at {
            return Err(io::Error::other("it could not be made"));
        }
        let rest = self.bytes.get(offset as usize..).unwrap_or_default();
        let n = rest.len().min(buf.len());
        buf[..n].copy_from_slice(&rest[..n]);
        Ok(n)
    }

    fn note_round_trip(&mut self, round_trip: Duration) {
        self.round_trips.lock().unwrap().push(round_trip);
    }

    fn spread(&self) -> Duration {
        self.spread
    }
}

/// Keeps what has arrived, by id.
#[derive(Clone, Debug, Default)]
struct Receiver {
    parts: Arc<Mutex<BTreeMap<u64, Vec<u8>>>>,
    done: Arc<Mutex<Vec<(NodeId, SnapshotHeader)>>>,
    offsets: Arc<Mutex<Vec<u64>>>,
    data_dirs: Arc<Mutex<Vec<u128>>>,
}

impl Receiver {
    /// How many bytes of this snapshot have arrived.
    fn arrived(&self, id: u64) -> usize {
        self.parts.lock().unwrap().get(&id).map_or(0, Vec::len)
    }
}

struct Sink {
    receiver: Receiver,
    from: NodeId,
    header: SnapshotHeader,
}

impl SnapshotReceiver for Receiver {
    fn begin(&self, from: NodeId, header: &SnapshotHeader) -> Result<(u64, Box<dyn SnapshotSink>), ReceiveError> {
        if header.id == 13 {
            return Err("thirteen is not wanted\x1b[2J".into());
        }
        let here = self.parts.lock().unwrap().entry(header.id).or_default().len() as u64;
        self.offsets.lock().unwrap().push(here);
        Ok((here, Box::new(Sink { receiver: self.clone(), from, header: header.clone() })))
    }

    fn begin_from(
        &self,
        from: NodeId,
        data_dir: u128,
        header: &SnapshotHeader,
    ) -> Result<(u64, Box<dyn SnapshotSink>), ReceiveError> {
        self.data_dirs.lock().unwrap().push(data_dir);
        self.begin(from, header)
    }
}

impl SnapshotSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> Result<(), ReceiveError> {
        if self.header.id == 14 {
            return Err("the disk is full".into());
        }
        self.receiver.parts.lock().unwrap().entry(self.header.id).or_default().extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<(), ReceiveError> {
        self.receiver.done.lock().unwrap().push((self.from, self.header));
        Ok(())
    }
}

type Sent = oneshot::Receiver<Result<(), SendError>>;

fn send(
    transport: &mut impl Transport,
    to: u64,
    header: SnapshotHeader,
    source: Source,
) -> (Sent, Arc<SnapshotProgress>) {
    let (sender, sent) = oneshot::channel();
    let progress = SnapshotProgress::of(header.size);
    let done = Box::new(|how| drop(sender.send(how)));
    let (source, ours) = (Box::new(source), progress.clone());
    transport.send_snapshot(OutgoingSnapshot { to: NodeId(to), header, source, progress: ours, done });
    (sent, progress)
}

async fn outcome(sent: Sent) -> Result<(), SendError> {
    soon("the transfer ends", sent).await.expect("it is told")
}

/// Connected nodes 1 to `n`, whose limits are changed by `limit`.
async fn limited(n: u64, limit: impl Fn(u64, &mut Limits)) -> Vec<Node> {
    let site = Site::new();
    let start = |id| {
        let mut config = site.config(id);
        limit(id, &mut config.limits);
        Node::start(config)
    };
    let mut nodes: Vec<Node> = (1..=n).map(start).collect();
    connect(&mut nodes).await;
    nodes
}

fn plain(bytes: &Arc<Vec<u8>>) -> Source {
    Source {
        bytes: bytes.clone(),
        pause: None,
        fails_at: u64::MAX,
        spread: Duration::ZERO,
        round_trips: Arc::default(),
    }
}

#[tokio::test]
async fn a_snapshot_arrives_whole_while_messages_go_ahead() {
    let mut nodes = cluster(&Site::new(), 2).await;
    let receiver = Receiver::default();
    let data = bytes(20 << 20);
    let (early, _) = send(&mut nodes[0].transport, 2, header(1, 5), plain(&data));
    assert!(matches!(outcome(early).await, Err(SendError::Refused(_))), "nobody takes snapshots yet");
    nodes[1].transport.receive_snapshots(Arc::new(receiver.clone()));
    let (sent, progress) = send(&mut nodes[0].transport, 2, header(1, data.len()), plain(&data));
    // Heartbeats do not wait for the snapshot.
    for n in 0..20 {
        nodes[0].send(heartbeat(1, 2, n));
        assert_eq!(nodes[1].messages(1).await, [heartbeat(1, 2, n)]);
    }
    outcome(sent).await.unwrap();
    assert_eq!(*receiver.done.lock().unwrap(), [(NodeId(1), header(1, data.len()))]);
    assert!(receiver.parts.lock().unwrap()[&1] == *data);
    assert_eq!(progress.get(), (data.len() as u64, data.len() as u64));
    // In the other direction, an empty one; and one to a node that is not a peer.
    nodes[0].transport.receive_snapshots(Arc::new(receiver.clone()));
    let (sent, _) = send(&mut nodes[1].transport, 1, header(2, 0), plain(&data));
    outcome(sent).await.unwrap();
    let (sent, _) = send(&mut nodes[1].transport, 9, header(2, 0), plain(&data));
    assert!(matches!(outcome(sent).await, Err(SendError::Lost(_))));
}

#[tokio::test]
async fn a_snapshot_comes_with_the_data_directory_of_its_sender() {
    let (site, receiver) = (Site::new(), Receiver::default());
    let mut nodes = [1, 2].map(|id| {
        let mut config = site.config(id);
        let own = move || Incarnation { data_dir: u128::from(id) * 11, belongs_to: Vec::new() };
        config.incarnation = OwnIncarnation(Arc::new(own));
        let mut node = Node::start(config);
        node.transport.receive_snapshots(Arc::new(receiver.clone()));
        node
    });
    connect(&mut nodes).await;
    for (node, to) in nodes.iter_mut().zip([2, 1]) {
        outcome(send(&mut node.transport, to, header(to, 5), plain(&bytes(5))).0).await.unwrap();
    }
    assert_eq!(*receiver.data_dirs.lock().unwrap(), [11, 22]);
}

#[tokio::test]
async fn a_refusal_comes_with_its_reason() {
    let mut nodes = cluster(&Site::new(), 2).await;
    nodes[1].transport.receive_snapshots(Arc::new(Receiver::default()));
    let data = bytes(3 << 20);
    for (id, reason) in [(13, r"thirteen is not wanted\u{1b}[2J"), (14, "the disk is full")] {
        let (sent, _) = send(&mut nodes[0].transport, 2, header(id, data.len()), plain(&data));
        match outcome(sent).await {
            Err(SendError::Refused(why)) => assert_eq!(why, reason),
            other => panic!("{other:?}"),
        }
    }
    // A source that has less than it says.
    let (sent, _) = send(&mut nodes[0].transport, 2, header(3, data.len() + 1), plain(&data));
    assert!(matches!(outcome(sent).await, Err(SendError::Source(_))));
    assert_eq!(nodes[1].stats().rejected.iter().sum::<u64>(), 0, "the connection is as good as before");
}

#[tokio::test]
async fn a_transfer_that_broke_off_goes_on_where_it_was() {
    let site = Site::new();
    let mut nodes = cluster(&site, 2).await;
    let receiver = Receiver::default();
    nodes[1].transport.receive_snapshots(Arc::new(receiver.clone()));
    let data = bytes(4 << 20);
    let (resume, pause) = std::sync::mpsc::channel();
    let source = Source { pause: Some((2 << 20, pause)), ..plain(&data) };
    let (sent, _) = send(&mut nodes[0].transport, 2, header(1, data.len()), source);
    eventually("half of it arrives", async || receiver.arrived(1) >= 1 << 20).await;
    // The receiver goes down.
    nodes.pop();
    drop(resume);
    assert!(matches!(outcome(sent).await, Err(SendError::Lost(_))));
    let here = receiver.parts.lock().unwrap()[&1].len() as u64;
    assert!((1 << 20..data.len() as u64).contains(&here));
    nodes.push(Node::start(site.config(2)));
    nodes[1].transport.receive_snapshots(Arc::new(receiver.clone()));
    let peers: BTreeMap<_, _> = nodes.iter().map(|node| (node.id, node.address.to_string())).collect();
    nodes.iter_mut().for_each(|node| node.transport.set_peers(&peers));
    nodes[1].link_reset(NodeId(1)).await;
    // Until the old connection has been lost, and there is a new one.
    eventually("they connect again", async || nodes[0].stats().peers_connected > 0 && nodes[0].stats().connects >= 2)
        .await;
    let (sent, _) = send(&mut nodes[0].transport, 2, header(1, data.len()), plain(&data));
    outcome(sent).await.unwrap();
    let offsets = receiver.offsets.lock().unwrap().clone();
    assert!(offsets[0] == 0 && offsets[1] >= here, "{offsets:?}, {here}");
    assert!(receiver.parts.lock().unwrap()[&1] == *data);
}

/// The size of such a snapshot is not known yet: it ends where its source does, and nowhere else.
#[tokio::test]
async fn a_snapshot_that_is_still_being_made_arrives_to_its_end() {
    let mut nodes = cluster(&Site::new(), 2).await;
    let receiver = Receiver::default();
    nodes[1].transport.receive_snapshots(Arc::new(receiver.clone()));
    let data = bytes((2 << 20) + 7);
    for (id, expected) in [(1, 0), (2, 1 << 20), (3, 1 << 30)] {
        let header = SnapshotHeader { is_growing: true, ..header(id, expected) };
        let (sent, progress) = send(&mut nodes[0].transport, 2, header, plain(&data));
        outcome(sent).await.unwrap();
        assert!(receiver.parts.lock().unwrap()[&id] == *data);
        assert!(progress.is_complete() && progress.get().0 == data.len() as u64);
    }
    assert_eq!(receiver.done.lock().unwrap().len(), 3);
    // The source fails: the receiver must not take what it has for the whole snapshot.
    let header = SnapshotHeader { is_growing: true, ..header(4, 0) };
    let (sent, progress) = send(&mut nodes[0].transport, 2, header, Source { fails_at: 1 << 20, ..plain(&data) });
    assert!(matches!(outcome(sent).await, Err(SendError::Source(_))) && !progress.is_complete());
    // The next snapshot goes through.
    let (sent, _) = send(&mut nodes[0].transport, 2, self::header(5, data.len()), plain(&data));
    outcome(sent).await.unwrap();
    assert_eq!(receiver.done.lock().unwrap().iter().map(|(_, header)| header.id).collect::<Vec<_>>(), [1, 2, 3, 5]);
}

#[tokio::test]
async fn only_so_many_at_a_time() {
    let mut nodes = cluster(&Site::new(), 2).await;
    let receiver = Receiver::default();
    nodes[1].transport.receive_snapshots(Arc::new(receiver.clone()));
    let data = bytes(1 << 20);
    let mut paused = Vec::new();
    for id in 1..=3 {
        let (resume, pause) = std::sync::mpsc::channel();
        let source = Source { pause: Some((0, pause)), ..plain(&data) };
        let (sent, progress) = send(&mut nodes[0].transport, 2, header(id, data.len()), source);
        paused.push((resume, sent, progress));
    }
    eventually("two are accepted", async || receiver.offsets.lock().unwrap().len() >= 2).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(receiver.offsets.lock().unwrap().len(), 2, "the third one waits");
    for (resume, sent, progress) in paused {
        drop(resume);
        outcome(sent).await.unwrap();
        assert_eq!(progress.get().0, data.len() as u64);
    }
}

#[tokio::test]
async fn a_slow_one_holds_up_no_others() {
    let data = bytes(32 << 20);
    let mut nodes = limited(3, |id, limits| {
        (limits.max_snapshots, limits.snapshot_turn) = (1, Duration::ZERO);
        // Node 1 would need half a minute.
        limits.snapshot_bytes_per_second = if id == 1 { 1 << 20 } else { 0 };
    })
    .await;
    let receiver = Receiver::default();
    nodes.iter_mut().for_each(|node| node.transport.receive_snapshots(Arc::new(receiver.clone())));
    let (mut slow, _) = send(&mut nodes[0].transport, 3, header(1, data.len()), plain(&data));
    eventually("it is under way", async || receiver.arrived(1) >= 1 << 20).await;
    for (from, to) in [(0, 2), (1, 3)] {
        let (sent, _) = send(&mut nodes[from].transport, to, header(2 + to, 1 << 10), plain(&data));
        outcome(sent).await.unwrap();
    }
    assert!(slow.try_recv().is_err(), "the slow one is still under way");
}

/// A state machine may take any time to make a snapshot. Other snapshots must get through meanwhile.
#[tokio::test]
async fn one_that_waits_for_whoever_makes_it_holds_up_no_others() {
    let data = bytes(1 << 10);
    let turn = Duration::from_millis(50);
    let mut nodes = limited(2, |_, limits| (limits.max_snapshots, limits.snapshot_turn) = (1, turn)).await;
    let receiver = Receiver::default();
    nodes[1].transport.receive_snapshots(Arc::new(receiver.clone()));
    let (resume, pause) = std::sync::mpsc::channel();
    let source = Source { pause: Some((0, pause)), ..plain(&data) };
    let growing = SnapshotHeader { is_growing: true, ..header(1, 0) };
    let (mut slow, _) = send(&mut nodes[0].transport, 2, growing, source);
    eventually("it is under way", async || !receiver.offsets.lock().unwrap().is_empty()).await;
    // The receiver refuses others until the first transfer has given up its place.
    let another = async || match outcome(send(&mut nodes[0].transport, 2, header(2, data.len()), plain(&data)).0).await
    {
        Err(SendError::Refused(_)) => None,
        other => Some(other),
    };
    eventually("another one gets through", another).await.unwrap();
    assert!(slow.try_recv().is_err(), "the first one still waits");
    drop(resume);
    outcome(slow).await.unwrap();
}

/// The end of such a turn is later than the clock can tell. The sending task panicked, and the node never heard how the
/// transfer had ended.
#[tokio::test]
async fn a_turn_may_last_for_ever() {
    let mut nodes = limited(2, |_, limits| limits.snapshot_turn = Duration::MAX).await;
    nodes[1].transport.receive_snapshots(Arc::new(Receiver::default()));
    let data = bytes(1 << 10);
    let (sent, _) = send(&mut nodes[0].transport, 2, header(1, data.len()), plain(&data));
    outcome(sent).await.unwrap();
}

#[tokio::test]
async fn chunks_are_spread_over_the_time_that_their_source_asks_for() {
    let mut nodes = cluster(&Site::new(), 2).await;
    let receiver = Receiver::default();
    nodes[1].transport.receive_snapshots(Arc::new(receiver.clone()));
    // Four whole chunks, and one that is too small to be spread.
    let data = bytes(4 * SNAPSHOT_CHUNK + 7);
    let source = Source { spread: Duration::from_millis(100), ..plain(&data) };
    let begun = std::time::Instant::now();
    let (sent, _) = send(&mut nodes[0].transport, 2, header(1, data.len()), source);
    outcome(sent).await.unwrap();
    assert!(begun.elapsed() > Duration::from_millis(4 * 98), "{:?}", begun.elapsed());
    assert!(receiver.parts.lock().unwrap()[&1] == *data);
}

#[tokio::test]
async fn the_source_is_told_the_present_round_trip_with_each_chunk() {
    let mut nodes = limited(2, |_, limits| limits.stream_receive_window = 2 * SNAPSHOT_CHUNK as u32).await;
    nodes[1].transport.receive_snapshots(Arc::new(Receiver::default()));
    // Many windows, so that acknowledgements must come in between.
    let data = bytes(32 * SNAPSHOT_CHUNK);
    let source = plain(&data);
    let told = source.round_trips.clone();
    let (sent, _) = send(&mut nodes[0].transport, 2, header(1, data.len()), source);
    outcome(sent).await.unwrap();
    let told = told.lock().unwrap();
    assert!(told.len() == 32 && told.iter().min() < told.iter().max(), "{told:?}");
}

/// A sync of a larger chunk would hold up the log's for longer.
#[tokio::test]
async fn the_receiver_does_not_wait_for_more_than_one_chunk_of_the_sender() {
    let mut nodes = cluster(&Site::new(), 2).await;
    let receiver = Receiver::default();
    nodes[1].transport.receive_snapshots(Arc::new(receiver.clone()));
    let data = bytes(8 * SNAPSHOT_CHUNK);
    let (resume, pause) = std::sync::mpsc::channel();
    let source = Source { pause: Some((2 * SNAPSHOT_CHUNK as u64, pause)), ..plain(&data) };
    let (sent, _) = send(&mut nodes[0].transport, 2, header(1, data.len()), source);
    eventually("a chunk is written", async || receiver.arrived(1) > 0).await;
    drop(resume);
    outcome(sent).await.unwrap();
    assert!(receiver.parts.lock().unwrap()[&1] == *data);
}

/// Starts node 2, and sends it `bytes` on a stream for snapshots, as node 1.
async fn offer(bytes: &[u8]) -> (Node, Receiver, quinn::Connection) {
    let site = Site::new();
    let mut config = site.config(2);
    config.limits.snapshot_stall = Duration::from_millis(300);
    config.peers.insert(NodeId(1), "127.0.0.1:1".to_owned());
    let mut victim = Node::start(config);
    let receiver = Receiver::default();
    victim.transport.receive_snapshots(Arc::new(receiver.clone()));
    let own = site.node(CLUSTER, 1);
    let connection = site.dial(Some(&own), ALPN_NODE, victim.address, 2).await.unwrap();
    // Snapshots are taken only from a node that has sent its preface.
    let preface = raft_net::Preface {
        channel: raft_net::Channel::Control,
        from: NodeId(1),
        to: NodeId(2),
        incarnation: raft_net::Incarnation::default(),
        about: bytes::Bytes::new(),
    };
    let (mut sink, mut chunks) = (FrameSink::new(), Vec::new());
    raft_net::encode_preface(&preface, &mut sink);
    sink.take_into(&mut chunks);
    let mut control = connection.open_uni().await.unwrap();
    control.write_all(&chunks.concat()).await.unwrap();
    std::mem::forget(control);
    let (mut stream, reply) = soon("a stream", connection.open_bi()).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    // Not dropped, which would finish the stream: the end must not come.
    std::mem::forget((stream, reply));
    (victim, receiver, connection)
}

fn head(from: u64, to: u64, header: &SnapshotHeader) -> Vec<u8> {
    let (mut sink, mut chunks) = (FrameSink::new(), Vec::new());
    assert!(encode_snapshot_header(NodeId(from), NodeId(to), header, &mut sink));
    sink.take_into(&mut chunks);
    chunks.concat()
}

#[tokio::test]
async fn who_does_not_keep_to_the_rules_is_cut_off() {
    let good = head(1, 2, &header(1, 10));
    let mut damaged = good.clone();
    damaged[4] = 77;
    for bytes in [
        damaged,
        head(3, 2, &header(1, 10)),
        head(1, 3, &header(1, 10)),
        vec![255; 100],
        [&good[..], &[0; 11]].concat(),
        [&9u32.to_le_bytes()[..], &good[4..13]].concat(),
    ] {
        let (victim, receiver, connection) = offer(&bytes).await;
        soon("cut off", connection.closed()).await;
        assert_eq!(victim.stats().rejected(Reject::Malformed), 1);
        assert!(receiver.done.lock().unwrap().is_empty());
    }
}

#[tokio::test]
async fn who_never_ends_is_not_waited_for_and_another_may_come() {
    // A header that breaks off, and data that stop too early.
    let good = head(1, 2, &header(1, 1 << 20));
    for bytes in [&good[..20], &[&good[..], &[7; 1000]].concat()] {
        let (victim, receiver, connection) = offer(bytes).await;
        for n in 0..3 {
            let (mut stream, mut reply) = soon("a stream", connection.open_bi()).await.unwrap();
            stream.write_all(&head(1, 2, &header(100 + n, 4))).await.unwrap();
            stream.write_all(b"four").await.unwrap();
            stream.finish().unwrap();
            let answer = soon("an answer", reply.read_to_end(100)).await.unwrap();
            assert_eq!(answer, [0; 10], "from the first byte on, and done");
        }
        assert_eq!(receiver.done.lock().unwrap().len(), 3);
        assert_eq!(victim.stats().rejected.iter().sum::<u64>(), 0);
    }
}

#[tokio::test]
async fn in_memory_it_is_the_same() {
    let network = MemoryNetwork::new();
    let (sender, _inbox) = mpsc::channel(16);
    let (mut one, mut two) = (network.endpoint(NodeId(1), sender.clone()), network.endpoint(NodeId(2), sender));
    let (data, receiver) = (bytes(1 << 20), Receiver::default());
    let (sent, _) = send(&mut one, 2, header(1, data.len()), plain(&data));
    assert!(matches!(outcome(sent).await, Err(SendError::Refused(_))));
    two.receive_snapshots(Arc::new(receiver.clone()));
    let (resume, pause) = std::sync::mpsc::channel();
    let source = Source { pause: Some((512 << 10, pause)), ..plain(&data) };
    let (sent, _) = send(&mut one, 2, header(1, data.len()), source);
    eventually("half of it arrives", async || receiver.arrived(1) >= 512 << 10).await;
    network.cut(NodeId(1), NodeId(2));
    drop(resume);
    assert!(matches!(outcome(sent).await, Err(SendError::Lost(_))));
    network.heal_all();
    let (sent, _) = send(&mut one, 2, header(1, data.len()), plain(&data));
    outcome(sent).await.unwrap();
    assert!(receiver.parts.lock().unwrap()[&1] == *data);
    assert!(receiver.offsets.lock().unwrap()[1] >= 512 << 10);
}
